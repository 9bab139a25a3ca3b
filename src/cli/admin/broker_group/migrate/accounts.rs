//! Copies the ACL 2.0 users and policies of a RocketMQ group to a quorumlog group.
//!
//! RocketMQ 5.5.0 lists each user with its password, type, status and both policies. It does not
//! replicate them, so all registered members are read and compared.
//!
//! A copy takes two requests. The first request creates the user, and fails if the name exists with
//! other settings. The second request adds all entries, and only to a user without entries.
//! An interruption therefore leaves a Normal user without rights, which a repetition completes.

mod decide;

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::decide::{Account, ClusterNames, Listed, Obstacle};
use super::observe;
use crate::CliError;
use crate::admin::broker::{Broker, REQUEST_TIMEOUT};
use crate::admin::{acl, output};
use crate::client::{self, BrokerGroup};
use quorumlog::access::wire::{self, AclInfo, UserInfo};
use quorumlog::access::{Credentials, User};
use quorumlog::client::{ClientError, Request};
use quorumlog::protocol::codes::{request as code, response};

#[derive(clap::Args, Debug)]
pub(super) struct AccountArgs {
    /// Do not copy or compare this user; may be repeated
    #[arg(long, value_name = "USER")]
    exclude_user: Vec<String>,
    /// Do not copy or compare any user, policy or setting of access control
    #[arg(long, conflicts_with = "exclude_user")]
    no_accounts: bool,
}

/// The decision about one user of the old group.
enum Outcome {
    Copy(Account),
    /// The new group has the same account.
    Present(Account),
    Excluded,
    Blocked(Obstacle),
}

/// The plan for the accounts of the old group.
#[derive(Default)]
pub(super) struct Accounts {
    users: BTreeMap<String, Outcome>,
    /// The addresses of the compared members of the old group.
    members: Vec<String>,
    /// The key of access control in which the groups differ.
    mismatch: Option<&'static str>,
    warning: Option<&'static str>,
}

impl Accounts {
    /// Compares the accounts of `group`, whose leader is `old`, with those of `new`. Changes
    /// nothing.
    pub fn read(
        args: &AccountArgs,
        group: &BrokerGroup,
        old: &Broker,
        new: &Broker,
    ) -> Result<Accounts, CliError> {
        let mut plan = Accounts::default();
        if args.no_accounts {
            return Ok(plan);
        }
        let old_conf = observe::conf(old)?;
        let new_conf = observe::conf(new)?;
        plan.mismatch = decide::mismatch(&old_conf, &new_conf);
        plan.warning = decide::warning(&old_conf, &new_conf);
        if plan.mismatch.is_some() || !old_conf.is_on(decide::AUTHENTICATION) {
            return Ok(plan);
        }
        let clusters = ClusterNames {
            old: &old.group.cluster,
            new: &new.group.cluster,
        };
        // Without a provider, RocketMQ responds to the request for policies with an error.
        let has_policies = old_conf.is_on(decide::AUTHORIZATION)
            || old_conf.value("authorizationMetadataProvider").is_some();
        plan.members = group.reachable_at().map_err(CliError::unknown)?.to_vec();
        let mut tables = Vec::new();
        for member in &plan.members {
            tables.push(read_table(member, has_policies)?);
        }
        let target = new.group.addresses.join(";");
        let existing = read_table(&target, true)?;
        let names: BTreeSet<&String> = tables.iter().flat_map(|table| table.keys()).collect();
        for name in names {
            let copies: Vec<_> = tables.iter().map(|table| table.get(name)).collect();
            let outcome = match (decide::agreed(name, &copies, clusters), existing.get(name)) {
                _ if args.exclude_user.contains(name) => Outcome::Excluded,
                (Err(obstacle), _) => Outcome::Blocked(obstacle),
                (Ok(account), None) => Outcome::Copy(account),
                (Ok(account), Some(found)) => match decide::is_complete(&account.user, found) {
                    Err(obstacle) => Outcome::Blocked(obstacle),
                    Ok(_) if rejects_password(&target, &account.user)? => {
                        Outcome::Blocked(Obstacle::Exists("another password"))
                    }
                    Ok(true) => Outcome::Present(account),
                    Ok(false) => Outcome::Copy(account),
                },
            };
            plan.users.insert(name.clone(), outcome);
        }
        Ok(plan)
    }

    /// Fails with every reason for which clients would gain rights or lose their access.
    pub fn check(&self) -> Result<(), CliError> {
        let mut errors = Vec::new();
        if let Some(key) = self.mismatch {
            errors.push(CliError::new(format!(
                "the groups differ in {key}, so clients would gain or lose rights. Give the new \
                 group the same value, or pass --no-accounts"
            )));
        }
        for (name, outcome) in &self.users {
            if let Outcome::Blocked(obstacle) = outcome {
                let name = name.escape_debug();
                errors.push(CliError::new(format!(
                    "the user {name} cannot be copied: {obstacle}. Correct that, or manage the \
                     user with `quorumlog user` and `quorumlog acl` and pass --exclude-user {name}"
                )));
            }
        }
        CliError::join(errors).map_or(Ok(()), Err)
    }

    /// Creates the accounts that `new` lacks. Call it before any topic is created there, because a
    /// topic's route leads clients to the group.
    pub fn copy_to(&self, new: &Broker) -> Result<(), CliError> {
        for (name, outcome) in &self.users {
            if let Outcome::Copy(account) = outcome {
                copy(new, &account.user).map_err(|error| {
                    error.reworded(|why| format!("user {name}: {why}. Then repeat the command"))
                })?;
            }
        }
        Ok(())
    }

    fn rows(&self) -> Vec<Value> {
        let mut rows = Vec::new();
        for (name, outcome) in &self.users {
            let (plan, account, notes) = match outcome {
                Outcome::Copy(account) => ("copy", Some(account), account.notes.clone()),
                Outcome::Present(account) => ("present", Some(account), account.notes.clone()),
                Outcome::Excluded => ("excluded", None, Vec::new()),
                Outcome::Blocked(obstacle) => ("blocked", None, vec![obstacle.to_string()]),
            };
            let user = account.map(|account| &account.user);
            let info = user.map(UserInfo::of).unwrap_or_default();
            rows.push(json!({
                "user": name, "plan": plan, "type": info.user_type, "status": info.user_status,
                "entries": user.map(|user| user.policies.0.len()), "notes": notes,
            }));
        }
        rows
    }

    /// Returns the plan for `--json`. It contains no password.
    pub fn json(&self) -> Value {
        json!({
            "users": self.rows(), "members": self.members, "mismatch": self.mismatch,
            "warning": self.warning,
        })
    }

    /// Returns the plan as text. It contains no password.
    pub fn text(&self) -> String {
        let columns = ["user", "plan", "type", "status", "entries", "notes"];
        let mut text = output::table(&columns, &self.rows(), "No accounts are copied.");
        if !self.members.is_empty() {
            text = format!(
                "Accounts at {}:\n{text}Make later changes of accounts in both groups.\n",
                self.members.join(", ")
            );
        }
        match self.warning {
            Some(warning) => format!("{text}WARNING: {warning}"),
            None => text,
        }
    }
}

/// Returns the users of one broker by name.
fn read_table(address: &str, has_policies: bool) -> Result<BTreeMap<String, Listed>, CliError> {
    let mut table = BTreeMap::new();
    for info in list::<UserInfo>(address, code::AUTH_LIST_USER)? {
        let name = info.username.clone().unwrap_or_default();
        let acl = AclInfo::default();
        table.insert(name, Listed { info, acl });
    }
    if has_policies {
        for acl in list::<AclInfo>(address, code::AUTH_LIST_ACL)? {
            // A policy without a user grants nothing.
            let name = wire::user_of(&acl.subject).ok();
            if let Some(listed) = name.and_then(|name| table.get_mut(name)) {
                listed.acl.policies.extend(acl.policies);
            }
        }
    }
    Ok(table)
}

fn list<T: DeserializeOwned>(address: &str, code: i32) -> Result<Vec<T>, CliError> {
    let request = Request::new(code);
    let listed = client::call_first(address, REQUEST_TIMEOUT, async |node| {
        let reply = node.call(&request).await?;
        if reply.body.is_empty() {
            return Ok(Vec::new());
        }
        // The parser's message could quote a password.
        let decoded = reply.json::<Vec<T>>();
        decoded.map_err(|_| ClientError::Malformed("not a list of accounts".to_string()))
    });
    listed.map_err(|error| {
        CliError::new(format!(
            "cannot list the accounts of {error}. Check that this broker is running and has the \
             command's user as a Super user, or pass --no-accounts"
        ))
    })
}

/// Returns whether the new group rejects a login as `user`. quorumlog reveals no password, so only
/// a login compares it without a write. The password of a disabled user is not compared.
fn rejects_password(address: &str, user: &User) -> Result<bool, CliError> {
    if user.login.is_none() {
        return Ok(false);
    }
    let connector = client::connector(REQUEST_TIMEOUT).with_credentials(Some(Credentials {
        username: user.name.clone(),
        password: user.password.clone(),
    }));
    let request = Request::new(code::AUTH_GET_USER).with("username", &user.name);
    let rejected = client::call_with(&connector, address, async |node| {
        match node.call(&request).await {
            // A user that only lacks the right for this request has logged in.
            Err(ClientError::Code {
                code: response::NO_PERMISSION,
                remark,
            }) => Ok(remark.starts_with("authentication failed")),
            reply => reply.map(|_| false),
        }
    });
    rejected.map_err(|error| {
        CliError::unknown(format!(
            "cannot compare the password of {} at {error}. Repeat the command",
            user.name
        ))
    })
}

fn copy(new: &Broker, user: &User) -> Result<(), CliError> {
    let info = UserInfo {
        password: Some(user.password.clone()),
        ..UserInfo::of(user)
    };
    acl::take_over_user(new, &user.name, &info)?;
    // The plan is older than the confirmation. Entries that were added since must not be replaced.
    let request = Request::new(code::AUTH_GET_ACL).with("subject", wire::subject(&user.name));
    let found = Listed {
        info,
        acl: acl::user::fetch::<AclInfo>(new, &request)?.unwrap_or_default(),
    };
    let changed = |obstacle: Obstacle| CliError::new(format!("{obstacle}. Review them"));
    if decide::is_complete(user, &found).map_err(changed)? {
        return Ok(());
    }
    acl::add(new, &AclInfo::of(&user.name, &user.policies, ""))
}
