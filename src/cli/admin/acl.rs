//! `quorumlog acl`: lists and changes the policies of users, and imports RocketMQ 4's accounts.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::broker::{Broker, Common};
use super::{output, user};
use crate::cli::CliError;
use quorumlog::access::Pattern;
use quorumlog::access::plain::{self, Account};
use quorumlog::access::wire::{self, AclInfo, EntryInfo, PolicyInfo, UserInfo};
use quorumlog::client::Request;
use quorumlog::protocol::body;
use quorumlog::protocol::codes::request as code;

const COLUMNS: [&str; 6] = [
    "user", "policy", "resource", "decision", "actions", "sources",
];

#[derive(clap::Subcommand, Debug)]
pub(in crate::cli) enum AclCommand {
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
        common: Common,
    },
    /// Create the users and policies of a RocketMQ 4 plain_acl.yml. No right is widened
    Import {
        /// The plain_acl.yml
        file: PathBuf,
        /// Print the result without connecting to a broker
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct EntryArgs {
    /// The user's name
    user: String,
    /// Pub, Sub, Create, Update, Delete, Get, List or All, separated by commas
    actions: String,
    /// Resources such as Topic:orders, Group:billing-* or Cluster:*
    #[arg(required = true)]
    resources: Vec<String>,
    /// Apply the entries only to clients at these addresses or networks
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    from: Vec<String>,
    #[command(flatten)]
    common: Common,
}

pub(in crate::cli) fn run(command: AclCommand) -> Result<(), CliError> {
    match command {
        AclCommand::List { user, common } => list(&common.connect()?, user.as_deref()),
        AclCommand::Allow(args) => put(&args, "Allow"),
        AclCommand::Deny(args) => put(&args, "Deny"),
        AclCommand::Remove {
            user,
            resource,
            common,
        } => remove(&common.connect()?, &user, &resource.to_string()),
        AclCommand::Import {
            file,
            dry_run,
            common,
        } => import(&file, dry_run, &common),
    }
}

/// Returns one row for each entry.
fn rows(acls: &[AclInfo]) -> Vec<Value> {
    let mut rows = Vec::new();
    for acl in acls {
        for policy in &acl.policies {
            rows.extend(policy.entries.iter().map(|entry| {
                json!({
                    "user": wire::user_of(&acl.subject).ok(),
                    "policy": policy.policy_type,
                    "resource": entry.resource,
                    "decision": entry.decision,
                    "actions": entry.actions,
                    "sources": entry.source_ips,
                })
            }));
        }
    }
    rows
}

fn entries(broker: &Broker, name: Option<&str>) -> Result<Vec<Value>, CliError> {
    let Some(name) = name else {
        let all: Option<Vec<_>> = user::fetch(broker, &Request::new(code::AUTH_LIST_ACL))?;
        return Ok(rows(&all.unwrap_or_default()));
    };
    user::require(broker, name)?;
    let request = Request::new(code::AUTH_GET_ACL).with("subject", wire::subject(name));
    Ok(rows(user::fetch(broker, &request)?.as_slice()))
}

fn list(broker: &Broker, name: Option<&str>) -> Result<(), CliError> {
    let rows = entries(broker, name)?;
    broker.print(
        &json!(rows),
        &output::table(&COLUMNS, &rows, "no policy entries"),
    )
}

fn add(broker: &Broker, acl: &AclInfo) -> Result<(), CliError> {
    let request = Request::new(code::AUTH_UPDATE_ACL).with("subject", &acl.subject);
    user::change(broker, &request.with_body(body::json(acl)))
}

fn put(args: &EntryArgs, decision: &str) -> Result<(), CliError> {
    let entry = |resource: &String| EntryInfo {
        resource: resource.clone(),
        actions: args.actions.split(',').map(String::from).collect(),
        source_ips: Some(args.from.clone()),
        decision: decision.to_string(),
    };
    let acl = AclInfo {
        subject: wire::subject(&args.user),
        policies: vec![PolicyInfo {
            policy_type: None,
            entries: args.resources.iter().map(entry).collect(),
        }],
    };
    let broker = args.common.connect()?;
    add(&broker, &acl)?;
    list(&broker, Some(&args.user))
}

fn remove(broker: &Broker, name: &str, resource: &str) -> Result<(), CliError> {
    let mut found = entries(broker, Some(name))?;
    found.retain(|row| row["resource"] == resource);
    if found.is_empty() {
        return Err(CliError::new(format!(
            "{name} has no entry for {resource}. See `quorumlog acl list {name}`"
        )));
    }
    for row in found {
        let request = Request::new(code::AUTH_DELETE_ACL)
            .with("subject", wire::subject(name))
            .with("policyType", output::cell(&row["policy"]))
            .with("resource", resource);
        user::change(broker, &request)?;
    }
    list(broker, Some(name))
}

fn import(file: &Path, dry_run: bool, common: &Common) -> Result<(), CliError> {
    let failed =
        |why: String| CliError::new(format!("{}: {why}. Nothing was imported", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
    let converted = plain::convert(&text).map_err(|error| failed(error.to_string()))?;
    for warning in &converted.warnings {
        eprintln!("warning: {warning}");
    }
    let accounts = &converted.accounts;
    let acls = Vec::from_iter(
        accounts
            .iter()
            .map(|it| AclInfo::of(&it.name, &it.policies, "")),
    );
    if !dry_run {
        let broker = common.connect()?;
        for (account, acl) in accounts.iter().zip(&acls) {
            create(&broker, account, acl).map_err(|error| {
                CliError::new(format!("{}: {error}. Then repeat the import", account.name))
            })?;
        }
    }
    let (rows, supers) = (rows(&acls), accounts.iter().filter(|it| it.is_super));
    let supers = json!(Vec::from_iter(supers.map(|it| &it.name)));
    let text = format!(
        "{}{} {}; Super users: {}",
        output::table(&COLUMNS, &rows, "no policy entries"),
        if dry_run { "would import" } else { "imported" },
        output::counted(accounts.len() as i64, "user"),
        output::cell(&supers),
    );
    output::print(
        common.json,
        &json!({"entries": rows, "super_users": supers}),
        &text,
    )
}

fn create(broker: &Broker, account: &Account, acl: &AclInfo) -> Result<(), CliError> {
    let info = UserInfo {
        password: Some(account.password.clone()),
        user_type: account.is_super.then(|| "Super".into()),
        ..UserInfo::default()
    };
    user::change(
        broker,
        &user::request(code::AUTH_CREATE_USER, &account.name, &info),
    )?;
    // The entries of an earlier import may allow more than the file does now.
    user::change(
        broker,
        &Request::new(code::AUTH_DELETE_ACL).with("subject", &acl.subject),
    )?;
    if acl.policies.is_empty() {
        Ok(())
    } else {
        add(broker, acl)
    }
}
