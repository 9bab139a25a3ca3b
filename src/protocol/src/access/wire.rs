//! The JSON bodies of the requests 3001 to 3010: RocketMQ's `UserInfo` and `AclInfo`.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::policy::{Actions, Entry, Policies, PolicyError, PolicyType};
use super::secret::Secret;
use super::users::{User, UserFields};

const SUBJECT_PREFIX: &str = "User:";
/// The field of `AUTH_LIST_USER` that asks for passwords. It needs a Super user and the cluster
/// secret.
pub const WITH_PASSWORDS: &str = "withPasswords";

/// A user. Responses contain the password only for [`WITH_PASSWORDS`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UserInfo {
    /// The user's name.
    pub username: Option<String>,
    /// The password, in a request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<Secret>,
    /// `Super` or `Normal`.
    pub user_type: Option<String>,
    /// `enable` or `disable`.
    pub user_status: Option<String>,
}

/// The policies of one user.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AclInfo {
    /// The user, as `User:name`.
    pub subject: String,
    /// The user's policies.
    pub policies: Vec<PolicyInfo>,
}

/// One policy.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyInfo {
    /// `Custom`, which is the default, or `Default`.
    pub policy_type: Option<String>,
    /// The entries of the policy.
    pub entries: Vec<EntryInfo>,
}

/// One entry of a policy.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EntryInfo {
    /// The resources, such as `Topic:orders*`.
    pub resource: String,
    /// The names of the actions.
    pub actions: Vec<String>,
    /// Addresses or networks. No address means all addresses.
    pub source_ips: Option<Vec<String>>,
    /// `Allow` or `Deny`.
    pub decision: String,
}

/// Parses one of two words in any case, and returns whether it is the first. A blank text is
/// `None`.
fn choice(text: Option<&str>, words: &'static str) -> Result<Option<bool>, PolicyError> {
    let Some(text) = text.map(str::trim).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let place = words
        .split(" or ")
        .position(|word| word.eq_ignore_ascii_case(text));
    Ok(Some(
        place.ok_or_else(|| PolicyError::new(text, words))? == 0,
    ))
}

/// Returns the subject that denotes a user.
pub fn subject(name: &str) -> String {
    format!("{SUBJECT_PREFIX}{name}")
}

/// Returns the name of the user that a subject denotes.
///
/// # Errors
///
/// Fails unless the subject has the form `User:name`.
pub fn user_of(subject: &str) -> Result<&str, PolicyError> {
    let parts = subject.split_at_checked(SUBJECT_PREFIX.len());
    let parts = parts.filter(|(prefix, _)| prefix.eq_ignore_ascii_case(SUBJECT_PREFIX));
    Ok(parts
        .ok_or_else(|| PolicyError::new(subject, "User:NAME"))?
        .1)
}

/// Parses the type of a policy. The default is `Custom`.
///
/// # Errors
///
/// Fails for any other name than `Custom` and `Default`.
pub fn policy_type(text: Option<&str>) -> Result<PolicyType, PolicyError> {
    Ok(match choice(text, "Custom or Default")? {
        Some(false) => PolicyType::Default,
        _ => PolicyType::Custom,
    })
}

impl UserInfo {
    /// Describes a user, without its password.
    pub fn of(user: &User) -> UserInfo {
        let status = if user.login.is_some() {
            "enable"
        } else {
            "disable"
        };
        UserInfo {
            username: Some(user.name.clone()),
            password: None,
            user_type: Some(if user.is_super { "Super" } else { "Normal" }.into()),
            user_status: Some(status.into()),
        }
    }

    /// Returns the settings that a request sets.
    ///
    /// # Errors
    ///
    /// Fails if the type or the status is unknown.
    pub fn fields(self) -> Result<UserFields, PolicyError> {
        Ok(UserFields {
            is_super: choice(self.user_type.as_deref(), "Super or Normal")?,
            is_enabled: choice(self.user_status.as_deref(), "enable or disable")?,
            password: self
                .password
                .filter(|password| !password.expose().is_empty()),
        })
    }
}

impl AclInfo {
    /// Describes the entries of a user whose resource contains the text `filter`.
    pub fn of(name: &str, policies: &Policies, filter: &str) -> AclInfo {
        let policy = |wanted: PolicyType| {
            let of_type = policies
                .0
                .iter()
                .filter(|((policy, _), _)| *policy == wanted);
            let entries = of_type.map(|((_, pattern), entry)| EntryInfo {
                resource: pattern.to_string(),
                actions: entry
                    .actions
                    .names()
                    .into_iter()
                    .map(String::from)
                    .collect(),
                source_ips: Some(entry.sources.iter().map(network_text).collect()),
                decision: if entry.allows { "Allow" } else { "Deny" }.into(),
            });
            PolicyInfo {
                policy_type: Some(format!("{wanted:?}")),
                entries: entries
                    .filter(|entry| entry.resource.contains(filter))
                    .collect(),
            }
        };
        let mut policies = Vec::from([PolicyType::Custom, PolicyType::Default].map(policy));
        policies.retain(|policy| !policy.entries.is_empty());
        AclInfo {
            subject: subject(name),
            policies,
        }
    }

    /// Parses the entries.
    ///
    /// # Errors
    ///
    /// Fails if there is no entry, or if any part of an entry is invalid.
    pub fn entries(&self) -> Result<Policies, PolicyError> {
        let mut parsed = Policies::default();
        for policy in &self.policies {
            let policy_type = policy_type(policy.policy_type.as_deref())?;
            for entry in &policy.entries {
                let key = (policy_type, entry.resource.parse()?);
                parsed.0.insert(key, entry.parse()?);
            }
        }
        if parsed.0.is_empty() {
            return Err(PolicyError::new("", "at least one policy entry"));
        }
        Ok(parsed)
    }
}

impl EntryInfo {
    fn parse(&self) -> Result<Entry, PolicyError> {
        const DECISIONS: &str = "Allow or Deny";
        let mut actions = self.actions.iter().map(|name| name.parse());
        let first: Actions = actions.next().unwrap_or_else(|| "".parse())?;
        let sources = self.source_ips.iter().flatten();
        let allows = choice(Some(&self.decision), DECISIONS)?;
        Ok(Entry {
            actions: actions.try_fold(first, |all, one| one.map(|one| all.or(one)))?,
            sources: sources
                .map(|source| network(source))
                .collect::<Result<_, _>>()?,
            allows: allows.ok_or_else(|| PolicyError::new("", DECISIONS))?,
        })
    }
}

fn network(text: &str) -> Result<IpNet, PolicyError> {
    let one = text
        .trim()
        .parse()
        .map(|ip: IpAddr| ip.to_canonical().into());
    let parsed = one.or_else(|_| text.trim().parse());
    parsed.map_err(|_| PolicyError::new(text, "an IP address, or a network such as 10.0.0.0/8"))
}

fn network_text(network: &IpNet) -> String {
    if network.prefix_len() == network.max_prefix_len() {
        network.addr().to_string()
    } else {
        network.to_string()
    }
}
