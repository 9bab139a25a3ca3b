//! Copies users and policies to a quorumlog group.
//!
//! RocketMQ lists each user with its password and its rights, for ACL 2.0 in 5.5.0 and for ACL 1.0
//! in 4.9. It does not replicate them, so all registered members are read and compared. quorumlog
//! lists passwords only for a Super user that has proved the cluster secret.
//!
//! A copy takes two requests. The first request creates the user, and fails if the name exists with
//! other settings. The second request adds all entries, and only to a user without entries.
//! An interruption therefore leaves a Normal user without rights, which a repetition completes.

mod decide;
mod read;

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::{Connector, admin};
use quorumlog_protocol::access::wire::{AclInfo, UserInfo};
use quorumlog_protocol::access::{Credentials, User};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::remarks::RemarkCause;
use serde::Serialize;

use self::decide::{Account, ClusterNames, Listed, Obstacle};
use super::broker::Broker;
use super::context::Context;
use super::error::MoveError;

/// The operator's choices about accounts.
#[derive(Default)]
pub struct AccountOptions {
    /// The users that are neither copied nor compared.
    pub excluded: Vec<String>,
    /// Whether no user, policy or setting of access control is copied or compared.
    pub is_skipped: bool,
    /// Whether the clients in the whitelists of ACL 1.0 have credentials.
    pub drops_whitelists: bool,
    /// A connector that proves the cluster secret, and has the credentials of a Super user.
    pub trusted: Option<Connector>,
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
pub struct Accounts {
    users: BTreeMap<String, Outcome>,
    /// The addresses of the compared members of the old group.
    members: Vec<String>,
    /// The key of access control in which the groups differ.
    mismatch: Option<&'static str>,
    warnings: BTreeSet<String>,
    /// Whether clients may rely on a whitelist of ACL 1.0.
    has_whitelists: bool,
    /// The connector for passwords. Its connections are encrypted.
    trusted: Option<Connector>,
}

/// The plan for the accounts as operators see it. It contains no password.
#[derive(Serialize)]
pub struct AccountsSummary<'a> {
    /// One row for each user of the old group.
    pub users: Vec<UserSummary<'a>>,
    /// The addresses of the compared members of the old group.
    pub members: &'a [String],
    /// The key of access control in which the groups differ.
    pub mismatch: Option<&'static str>,
    /// All warnings in one line.
    pub warning: Option<String>,
}

/// The plan for one user.
#[derive(Serialize)]
pub struct UserSummary<'a> {
    user: &'a str,
    plan: &'static str,
    r#type: Option<String>,
    status: Option<String>,
    entries: Option<usize>,
    notes: Vec<String>,
}

impl Accounts {
    /// Compares the accounts of the groups `sources` with those of `new`. Changes nothing.
    pub(super) async fn read(
        context: &Context,
        options: &AccountOptions,
        sources: &[String],
        new: &Broker,
    ) -> Result<Accounts, MoveError> {
        let mut plan = Accounts {
            trusted: options.trusted.clone(),
            ..Accounts::default()
        };
        if options.is_skipped {
            return Ok(plan);
        }
        let mut members = Vec::new();
        for old in context.leaders(sources).await? {
            plan.mismatch = plan.mismatch.or(decide::mismatch(&old.conf, &new.conf));
            plan.warnings
                .extend(decide::warning(&old.conf, &new.conf).map(String::from));
            if decide::enforces(&old.conf, decide::AUTHENTICATION) {
                members.extend(context.replicas(old.name()).await?);
            }
        }
        if !members.is_empty() && !new.is_quorumlog() {
            return Err(MoveError::ForeignAccounts(new.name().to_string()));
        }
        if plan.mismatch.is_some() || members.is_empty() {
            return Ok(plan);
        }
        let mut tables = Vec::new();
        for member in &members {
            let table = read::table(member, options.trusted.as_ref()).await?;
            plan.members.push(member.address.clone());
            plan.has_whitelists |= table.has_whitelists && !options.drops_whitelists;
            plan.warnings.extend(table.warnings);
            tables.push(table.users);
        }
        let clusters = ClusterNames {
            old: &members[0].group.cluster,
            new: &new.group.cluster,
        };
        let existing = read::table(new, None).await?.users;
        let names: BTreeSet<&String> = tables.iter().flat_map(|table| table.keys()).collect();
        for name in names {
            let copies: Vec<_> = tables.iter().map(|table| table.get(name)).collect();
            let outcome = match (decide::agreed(name, &copies, clusters), existing.get(name)) {
                _ if options.excluded.contains(name) => Outcome::Excluded,
                (Err(obstacle), _) => Outcome::Blocked(obstacle),
                (Ok(account), None) => Outcome::Copy(account),
                (Ok(account), Some(found)) => match decide::is_complete(&account.user, found) {
                    Err(obstacle) => Outcome::Blocked(obstacle),
                    Ok(_) if rejects_password(context, new, &account.user).await? => {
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

    /// Checks that the accounts can be copied.
    ///
    /// # Errors
    ///
    /// Fails with every reason for which clients would gain rights or lose their access.
    pub fn check(&self) -> Result<(), MoveError> {
        let mut errors = Vec::new();
        errors.extend(self.mismatch.map(MoveError::AccessDiffers));
        errors.extend(self.has_whitelists.then_some(MoveError::Whitelists));
        for (name, outcome) in &self.users {
            if let Outcome::Blocked(obstacle) = outcome {
                errors.push(blocked(name, obstacle));
            }
        }
        MoveError::join(errors)
    }

    /// Creates the accounts that `new` lacks.
    pub(super) async fn copy_to(&self, new: &Broker) -> Result<(), MoveError> {
        for outcome in self.users.values() {
            if let Outcome::Copy(account) = outcome {
                copy(new, &account.user, self.trusted.as_ref()).await?;
            }
        }
        Ok(())
    }

    fn rows(&self) -> Vec<UserSummary<'_>> {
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
            rows.push(UserSummary {
                user: name,
                plan,
                r#type: info.user_type,
                status: info.user_status,
                entries: user.map(|user| user.policies.0.len()),
                notes,
            });
        }
        rows
    }

    /// Returns the plan for the output of a command.
    pub fn summary(&self) -> AccountsSummary<'_> {
        let warning = self
            .warnings
            .iter()
            .cloned()
            .reduce(|all, next| format!("{all}; {next}"));
        AccountsSummary {
            users: self.rows(),
            members: &self.members,
            mismatch: self.mismatch,
            warning,
        }
    }
}

fn blocked(name: &str, obstacle: &Obstacle) -> MoveError {
    MoveError::User {
        name: name.escape_debug().to_string(),
        why: obstacle.to_string(),
    }
}

/// Returns whether the new group rejects a login as `user`. That compares the password without a
/// write and without the cluster secret. The password of a disabled user is not compared.
async fn rejects_password(context: &Context, new: &Broker, user: &User) -> Result<bool, MoveError> {
    if user.login.is_none() {
        return Ok(false);
    }
    let connector = context
        .connector
        .clone()
        .with_credentials(Some(Credentials {
            username: user.name.clone(),
            password: user.password.clone(),
        }));
    match connector.ask(&new.address, &admin::user(&user.name)).await {
        // A user that only lacks the right for this request has logged in.
        Err(error) if error.code() == Some(response::NO_PERMISSION) => {
            Ok(error.remark_cause() == Some(RemarkCause::LoginFailed))
        }
        reply => reply.map(|_| false).map_err(MoveError::at(&new.address)),
    }
}

async fn copy(new: &Broker, user: &User, trusted: Option<&Connector>) -> Result<(), MoveError> {
    let info = UserInfo {
        password: Some(user.password.clone()),
        ..UserInfo::of(user)
    };
    read::ask_privately(new, &admin::create_user(&user.name, &info, true), trusted).await?;
    // The plan is older than the confirmation. Entries that were added since must not be replaced.
    let acl = new.ask(&admin::acl(&user.name)).await?.unwrap_or_default();
    let found = Listed {
        info,
        acl,
        is_native: true,
    };
    if !decide::is_complete(user, &found).map_err(|why| blocked(&user.name, &why))? {
        let acl = AclInfo::of(&user.name, &user.policies, "");
        new.ask(&admin::update_acl(&acl)).await?;
    }
    Ok(())
}
