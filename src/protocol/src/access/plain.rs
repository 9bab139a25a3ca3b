//! Converts RocketMQ 4's `plain_acl.yml` (ACL 1.0) into users and policies. No right is widened.
//!
//! In ACL 1.0, the permission that is listed for a name replaces the default completely. In ACL
//! 2.0, an action that the entry lacks falls through to the default. Each listed name therefore
//! gets two entries: a `Custom` entry that allows its actions, and a `Default` entry that denies
//! all others.

use serde::Deserialize;

use super::policy::{Actions, Entry, Kind, Pattern, Policies, PolicyType};
use super::secret::Secret;
use super::wire::UserInfo;
use crate::names;

/// The rights of an admin with listed permissions on all topics and groups. They read no message.
const ADMIN_ACTIONS: Actions = Actions::CREATE.or(Actions::DELETE).or(Actions::LIST);

/// The aliases are the names in the response to RocketMQ 4's request 54.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct File {
    #[serde(alias = "globalWhiteAddrs")]
    global_white_remote_addresses: Option<Vec<String>>,
    #[serde(alias = "plainAccessConfigs")]
    accounts: Option<Vec<PlainAccount>>,
    #[serde(default, rename = "dataVersion")]
    _data_version: serde::de::IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct PlainAccount {
    access_key: String,
    secret_key: Secret,
    white_remote_address: Option<String>,
    admin: Option<bool>,
    default_topic_perm: Option<String>,
    default_group_perm: Option<String>,
    topic_perms: Option<Vec<String>>,
    group_perms: Option<Vec<String>>,
}

/// A converted account.
#[derive(Debug)]
pub struct Account {
    /// The user's name.
    pub name: String,
    /// The user's password.
    pub password: Secret,
    /// Whether the account was an admin without any restriction.
    pub is_super: bool,
    /// The user's policies.
    pub policies: Policies,
}

impl Account {
    /// Returns the body that creates the user.
    pub fn info(&self) -> UserInfo {
        UserInfo {
            password: Some(self.password.clone()),
            user_type: self.is_super.then(|| "Super".into()),
            ..UserInfo::default()
        }
    }
}

/// A converted file.
#[derive(Debug)]
pub struct Converted {
    /// The accounts, in the order of the file.
    pub accounts: Vec<Account>,
    /// The rights that were not converted.
    pub warnings: Vec<String>,
    /// Whether some addresses needed no password.
    pub has_whitelists: bool,
}

/// The reason why a file cannot be converted. It never quotes a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlainError {
    /// The file is not YAML of the expected shape.
    #[error(
        "line {0} has invalid YAML, an unknown key or a value of the wrong type, or a key is \
         missing"
    )]
    Syntax(usize),
    /// A permission is misspelt.
    #[error(
        "account {0}: {1:?} is not valid. Use PUB, SUB, PUB|SUB or DENY, and NAME=PERM in lists"
    )]
    Permission(String, String),
    /// An account or a name in its lists appears twice.
    #[error("account {0}: {1} is listed twice. Keep one")]
    Duplicate(String, String),
}

/// Converts the text of a file.
///
/// # Errors
///
/// Fails if anything in the file is misspelt or ambiguous.
pub fn convert(yaml: &str) -> Result<Converted, PlainError> {
    let file: File = serde_norway::from_str(yaml)
        .map_err(|error| PlainError::Syntax(error.location().map_or(1, |at| at.line())))?;
    let (mut accounts, mut warnings) = (Vec::<Account>::new(), Vec::new());
    if let Some(list) = file
        .global_white_remote_addresses
        .filter(|text| !text.is_empty())
    {
        warnings.push(format!(
            "globalWhiteRemoteAddresses is not converted: the clients at {} need credentials",
            list.join(", ")
        ));
    }
    let mut has_whitelists = !warnings.is_empty();
    for plain in file.accounts.unwrap_or_default() {
        let name = plain.access_key.clone();
        if accounts.iter().any(|account| account.name == name) {
            return Err(PlainError::Duplicate(name, "the account".into()));
        }
        if let Some(addresses) = plain
            .white_remote_address
            .as_ref()
            .filter(|text| !text.is_empty())
        {
            has_whitelists = true;
            warnings.push(format!(
                "whiteRemoteAddress of {name} is not converted: the clients at {addresses} need \
                 the account's password and permissions"
            ));
        }
        let account = plain.convert()?;
        if plain.admin == Some(true) && !account.is_super {
            warnings.push(format!(
                "{name} is an admin with listed permissions, so it is not a Super user: it can \
                 create, delete and list topics and groups, but not change the cluster"
            ));
        }
        accounts.push(account);
    }
    Ok(Converted {
        accounts,
        warnings,
        has_whitelists,
    })
}

fn entry(actions: Actions, allows: bool) -> Entry {
    Entry {
        actions,
        sources: Vec::new(),
        allows,
    }
}

impl PlainAccount {
    fn convert(&self) -> Result<Account, PlainError> {
        let mut policies = Policies::default();
        let is_admin = self.admin == Some(true);
        let mut is_restricted = false;
        for (kind, default, listed) in [
            (Kind::Topic, &self.default_topic_perm, &self.topic_perms),
            (Kind::Group, &self.default_group_perm, &self.group_perms),
        ] {
            let all = Pattern::Prefix(kind, String::new());
            if let Some(actions) = self.actions(kind, default.as_deref().unwrap_or("DENY"))? {
                let key = (PolicyType::Default, all.clone());
                policies.0.insert(key, entry(actions, true));
            }
            if is_admin {
                let key = (PolicyType::Custom, all);
                policies.0.insert(key, entry(ADMIN_ACTIONS, true));
            }
            for line in listed.iter().flatten() {
                is_restricted = true;
                self.add_listed(&mut policies, kind, line)?;
            }
        }
        let is_super = is_admin && !is_restricted;
        Ok(Account {
            name: self.access_key.clone(),
            password: self.secret_key.clone(),
            is_super,
            policies: if is_super {
                Policies::default()
            } else {
                policies
            },
        })
    }

    /// Adds the entries for a line of the form `name=PERM`.
    fn add_listed(&self, to: &mut Policies, kind: Kind, line: &str) -> Result<(), PlainError> {
        let invalid = || PlainError::Permission(self.access_key.clone(), line.to_string());
        let (name, permission) = line.split_once('=').ok_or_else(invalid)?;
        let (kind, name) = match names::retry_owner(name.trim()) {
            Some((group, None)) if kind == Kind::Topic => (Kind::Group, group),
            _ => (kind, name.trim()),
        };
        // ACL 1.0 has no wildcards, so `*` must not become one.
        names::check_topic(name).map_err(|_| invalid())?;
        let pattern = Pattern::Exact(kind, name.to_string());
        let key = (PolicyType::Default, pattern.clone());
        if to.0.insert(key, entry(Actions::ALL, false)).is_some() {
            return Err(PlainError::Duplicate(
                self.access_key.clone(),
                pattern.to_string(),
            ));
        }
        if let Some(actions) = self.actions(kind, permission)? {
            to.0.insert((PolicyType::Custom, pattern), entry(actions, true));
        }
        Ok(())
    }

    /// Returns the actions of a permission, or `None` if it allows nothing.
    fn actions(&self, kind: Kind, permission: &str) -> Result<Option<Actions>, PlainError> {
        Ok(match (permission.trim(), kind) {
            ("DENY", _) | ("PUB", Kind::Group) => None,
            ("SUB", _) | ("PUB|SUB" | "SUB|PUB", Kind::Group) => Some(Actions::SUB),
            ("PUB", _) => Some(Actions::PUB),
            ("PUB|SUB" | "SUB|PUB", _) => Some(Actions::PUB.or(Actions::SUB)),
            (other, _) => {
                return Err(PlainError::Permission(
                    self.access_key.clone(),
                    other.to_string(),
                ));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(lines: &str) -> Result<Account, PlainError> {
        let yaml = format!("accounts:\n- accessKey: someone\n  secretKey: 012345678\n{lines}");
        Ok(convert(&yaml)?.accounts.remove(0))
    }

    #[test]
    fn every_combination_keeps_exactly_its_rights() {
        const PERMISSIONS: [&str; 4] = ["DENY", "PUB", "SUB", "PUB|SUB"];
        for (default, listed, admin) in PERMISSIONS.into_iter().flat_map(|default| {
            let both = move |listed| [(default, listed, false), (default, listed, true)];
            PERMISSIONS.into_iter().flat_map(both)
        }) {
            let lines = format!(
                "  admin: {admin}\n  defaultTopicPerm: {default}\n  topicPerms:\n  - t={listed}\n"
            );
            let account = account(&lines).unwrap();
            assert!(!account.is_super);
            assert_eq!(account.password, Secret::new("012345678"));
            let allows = |kind, name, actions| {
                account
                    .policies
                    .allow(kind, name, actions, [10, 0, 0, 1].into())
            };
            for (topic, permission) in [("t", listed), ("other", default)] {
                for (word, action) in [("PUB", Actions::PUB), ("SUB", Actions::SUB)] {
                    let is_allowed = allows(Kind::Topic, topic, action.or(Actions::GET));
                    assert_eq!(
                        is_allowed,
                        permission.contains(word),
                        "{lines}{topic} {word}"
                    );
                }
                assert_eq!(allows(Kind::Topic, topic, Actions::CREATE), admin);
            }
            assert!(!allows(Kind::Group, "g", Actions::SUB));
            assert!(!allows(Kind::Cluster, "c", Actions::ALL));
        }
        assert!(account("  admin: true\n").unwrap().is_super);
    }

    #[test]
    fn a_misspelt_file_is_rejected() {
        for lines in [
            "  defaultTopicPerm: DENNY\n",
            "  topicPerms:\n  - t=pub\n",
            "  topicPerms:\n  - t\n",
            "  topicPerms:\n  - t*=PUB\n",
            "  topicPerms:\n  - t=PUB\n  - t=DENY\n",
            "  admin: true\n  topicPerm:\n  - t=DENY\n",
        ] {
            assert!(account(lines).is_err(), "{lines}");
        }
    }
}
