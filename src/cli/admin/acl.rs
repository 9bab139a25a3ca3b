//! `quorumlog acl`: lists and changes the policies of users, and imports RocketMQ 4's accounts.

pub(crate) mod user;

use std::path::{Path, PathBuf};

use quorumlog_client::admin;
use quorumlog_protocol::access::plain::{self, Account};
use quorumlog_protocol::access::wire::{self, AclInfo, EntryInfo, PolicyInfo};
use quorumlog_protocol::access::{Pattern, password};
use serde::Serialize;
use serde_json::json;

use super::broker::Broker;
use super::cluster::{Cluster, Common};
use super::output;
use crate::CliError;
use crate::args::Confirm;

const COLUMNS: [&str; 7] = [
    "broker", "user", "policy", "resource", "decision", "actions", "sources",
];

#[derive(clap::Subcommand, Debug)]
pub(crate) enum AclCommand {
    /// List the policy entries
    List {
        /// Show only the entries of this user
        user: Option<String>,
        #[command(flatten)]
        common: Common,
    },
    /// Allow actions on resources. This replaces the user's entries for these resources
    Allow(EntryArgs),
    /// Deny actions on resources. This replaces the user's entries for these resources
    Deny(EntryArgs),
    /// Remove the entries of a user for a resource
    Remove {
        /// The user's name
        user: String,
        /// The resource, as `quorumlog acl list` shows it
        resource: Pattern,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
    /// Create the users and policies of a RocketMQ 4 plain_acl.yml. No right is widened
    Import {
        /// The plain_acl.yml
        file: PathBuf,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct EntryArgs {
    /// The user's name
    user: String,
    /// Pub, Sub, Create, Update, Delete, Get, List or All, separated by commas
    actions: String,
    /// Resources such as Topic:orders, Group:billing-* or Cluster:*
    #[arg(required = true)]
    resources: Vec<String>,
    /// Apply the entries only to clients at these addresses or networks
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    source_ip: Vec<String>,
    #[command(flatten)]
    common: Common,
}

pub(crate) fn run(command: AclCommand) -> Result<(), CliError> {
    match command {
        AclCommand::List { user, common } => common.run(|cluster| list(cluster, user.as_deref())),
        AclCommand::Allow(args) => put(&args, "Allow"),
        AclCommand::Deny(args) => put(&args, "Deny"),
        AclCommand::Remove {
            user,
            resource,
            confirm,
            common,
        } => common.change(|cluster| remove(cluster, &user, &resource.to_string(), confirm)),
        AclCommand::Import {
            file,
            confirm,
            common,
        } => import(&file, confirm, &common),
    }
}

/// One entry of a policy.
#[derive(Serialize)]
struct EntryRow {
    user: Option<String>,
    policy: Option<String>,
    resource: String,
    decision: String,
    actions: Vec<String>,
    sources: Option<Vec<String>>,
}

/// Returns one row for each entry.
fn rows(acls: &[AclInfo]) -> Vec<EntryRow> {
    let mut rows = Vec::new();
    for acl in acls {
        for policy in &acl.policies {
            rows.extend(policy.entries.iter().map(|entry| EntryRow {
                user: wire::user_of(&acl.subject).ok().map(String::from),
                policy: policy.policy_type.clone(),
                resource: entry.resource.clone(),
                decision: entry.decision.clone(),
                actions: entry.actions.clone(),
                sources: entry.source_ips.clone(),
            }));
        }
    }
    rows
}

fn entries(broker: &Broker, name: Option<&str>) -> Result<Vec<EntryRow>, CliError> {
    let Some(name) = name else {
        return Ok(rows(&broker.submit(&admin::acls())?));
    };
    Ok(rows(broker.submit(&admin::acl(name))?.as_slice()))
}

fn list(cluster: &Cluster, name: Option<&str>) -> Result<(), CliError> {
    name.map(|name| user::find(cluster, name)).transpose()?;
    print_entries(cluster, name)
}

fn print_entries(cluster: &Cluster, name: Option<&str>) -> Result<(), CliError> {
    let mut rows = Vec::new();
    for (broker, own) in cluster.apply(|broker| entries(broker, name))? {
        rows.extend(own.into_iter().map(|row| cluster.row(broker, row)));
    }
    cluster.print(&rows, &cluster.table(&COLUMNS, &rows, "no policy entries"))
}

fn put(args: &EntryArgs, decision: &str) -> Result<(), CliError> {
    let entry = |resource: &String| EntryInfo {
        resource: resource.clone(),
        actions: args.actions.split(',').map(String::from).collect(),
        source_ips: Some(args.source_ip.clone()),
        decision: decision.to_string(),
    };
    let acl = AclInfo {
        subject: wire::subject(&args.user),
        policies: vec![PolicyInfo {
            policy_type: None,
            entries: args.resources.iter().map(entry).collect(),
        }],
    };
    args.common.change(|cluster| {
        cluster.apply(|broker| broker.submit(&admin::update_acl(&acl)))?;
        print_entries(cluster, Some(&args.user))
    })
}

fn remove(cluster: &Cluster, name: &str, resource: &str, confirm: Confirm) -> Result<(), CliError> {
    user::find(cluster, name)?;
    let matching = |broker: &Broker| {
        let mut rows = entries(broker, Some(name))?;
        rows.retain(|row| row.resource == resource);
        Ok(Some(rows).filter(|rows| !rows.is_empty()))
    };
    let absent = format!("{name} has no entry for {resource}. See `quorumlog acl list {name}`");
    let mut found = cluster.find(matching, absent)?;
    let plan = json!({"user": name, "resource": resource});
    let action = format!("remove the entries of {name} for {resource}");
    if !cluster.confirm(confirm, &found, &plan, &action)? {
        return Ok(());
    }
    cluster.apply_to(&mut found, |broker, rows| {
        rows.iter().try_for_each(|row| {
            let policy = output::cell(&json!(row.policy));
            broker.submit(&admin::delete_acl_entry(name, &policy, resource))
        })
    })?;
    print_entries(cluster, Some(name))
}

fn import(file: &Path, confirm: Confirm, common: &Common) -> Result<(), CliError> {
    let failed =
        |why: String| CliError::new(format!("{}: {why}. Nothing was imported", file.display()));
    let text =
        quorumlog_runtime::input::read_text(file).map_err(|error| failed(error.to_string()))?;
    let converted = plain::convert(&text).map_err(|error| failed(error.to_string()))?;
    for warning in &converted.warnings {
        note!("warning: {warning}");
    }
    let accounts = &converted.accounts;
    for Account { name, password, .. } in accounts {
        if let Err(weakness) = password::check_strength(name, password) {
            let fix = format!("Replace it with `quorumlog user update {name} --new-password`");
            note!("warning: {name}: {weakness}. {fix}");
        }
    }
    let acls = Vec::from_iter(
        accounts
            .iter()
            .map(|user| AclInfo::of(&user.name, &user.policies, "")),
    );
    let (dry_run, users) = (
        confirm.dry_run,
        output::counted(accounts.len() as i64, "user"),
    );
    let action = format!("import {users}, and replace all policies that they already have");
    // A dry run prints the entries, and needs no broker.
    if !dry_run && confirm.ask(common.json, &(), &action)? {
        let create_all = |broker: &Broker| {
            accounts.iter().zip(&acls).try_for_each(|(account, acl)| {
                create(broker, account, acl).map_err(|error| {
                    error.reworded(|why| format!("{}: {why}. Then repeat the import", account.name))
                })
            })
        };
        common.change(|cluster| cluster.apply(create_all).map(drop))?;
    }
    let (rows, supers) = (rows(&acls), accounts.iter().filter(|user| user.is_super));
    let supers = json!(Vec::from_iter(supers.map(|user| &user.name)));
    let text = format!(
        "{}{} {users}; Super users: {}",
        output::table(&COLUMNS[1..], &rows, "no policy entries"),
        if dry_run { "would import" } else { "imported" },
        output::cell(&supers),
    );
    output::print(
        common.json,
        &json!({"entries": rows, "super_users": supers, "dry_run": dry_run}),
        &text,
    )
}

fn create(broker: &Broker, account: &Account, acl: &AclInfo) -> Result<(), CliError> {
    // The request succeeds if an identical user exists, and never changes a user.
    broker.submit(&admin::create_user(&account.name, &account.info(), true))?;
    // The entries of an earlier import may allow more than the file does now.
    broker.submit(&admin::delete_acl(&account.name))?;
    if acl.policies.is_empty() {
        Ok(())
    } else {
        broker.submit(&admin::update_acl(acl))
    }
}
