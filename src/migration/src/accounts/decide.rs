//! Decides which accounts can be copied without widening a right. This module is pure.

use std::collections::BTreeSet;

use quorumlog_client::rocketmq::BrokerConf;
use quorumlog_protocol::access::wire::{AclInfo, PolicyInfo, UserInfo, policy_type};
use quorumlog_protocol::access::{
    Change, ChangeError, Kind, Pattern, Policies, PolicyError, User, Users, password,
};

pub(super) const AUTHENTICATION: &str = "authenticationEnabled";
pub(super) const AUTHORIZATION: &str = "authorizationEnabled";
pub(super) const ACL_1: &str = "aclEnable";

/// A user as one broker lists it.
pub(super) struct Listed {
    pub info: UserInfo,
    pub acl: AclInfo,
    /// Whether `acl` has quorumlog's meaning, and not that of RocketMQ's ACL 2.0.
    pub is_native: bool,
}

/// A user as the new group must have it.
pub(super) struct Account {
    pub user: User,
    /// The omitted entries, and the properties that the operator should review.
    pub notes: Vec<String>,
}

/// The `brokerClusterName` of both groups.
#[derive(Clone, Copy)]
pub(super) struct ClusterNames<'a> {
    pub old: &'a str,
    pub new: &'a str,
}

/// The reason why no part of a user is copied. It never quotes a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the user is missing or different at some members of the sources")]
    MembersDiffer,
    #[error("the broker does not reveal the password. quorumlog does so with --config FILE")]
    HiddenPassword,
    #[error("the user has two policies of one type, and RocketMQ ignores the second")]
    RepeatedPolicy,
    #[error("the entry for {0:?} {1}")]
    Entry(String, &'static str),
    #[error("the new group has this user with {0}")]
    Exists(&'static str),
    #[error(transparent)]
    Invalid(#[from] PolicyError),
    #[error(transparent)]
    Rejected(#[from] ChangeError),
}

/// Returns whether a broker makes the check that `key` enables. ACL 1.0 makes both checks.
pub(super) fn enforces(conf: &BrokerConf, key: &str) -> bool {
    conf.is_on(key) || conf.is_on(ACL_1)
}

/// Returns the key because of which the new group would enforce the copied accounts differently.
pub(super) fn mismatch(old: &BrokerConf, new: &BrokerConf) -> Option<&'static str> {
    let mut keys = [AUTHENTICATION, AUTHORIZATION].into_iter();
    keys.find(|key| enforces(old, AUTHENTICATION) && enforces(old, key) != enforces(new, key))
}

/// Returns a warning about access control that RocketMQ's lists do not show.
pub(super) fn warning(old: &BrokerConf, new: &BrokerConf) -> Option<&'static str> {
    if enforces(old, AUTHENTICATION) {
        old.is_on("migrateAuthFromV1Enabled").then_some(
            "a name in plain_acl.yml that ends with * matches nothing in RocketMQ, but is listed \
             and copied as a prefix. Remove such entries first.",
        )
    } else if new.is_on(AUTHENTICATION) {
        Some("only the new group authenticates. Give every client a user there first.")
    } else {
        old.value("authenticationMetadataProvider").and(Some(
            "the old group stores users but does not authenticate. If a proxy checks these \
             users, secure the new group and create them there first.",
        ))
    }
}

/// Returns the account on which all members agree. `copies` has an element for each member. The
/// leader's copy is not preferred, because the leader may have missed a revocation.
pub(super) fn agreed(
    name: &str,
    copies: &[Option<&Listed>],
    clusters: ClusterNames<'_>,
) -> Result<Account, Obstacle> {
    let mut accounts = Vec::new();
    for copy in copies {
        let listed = copy.ok_or(Obstacle::MembersDiffer)?;
        accounts.push(convert(name, listed, clusters)?);
    }
    let last = accounts.pop();
    last.filter(|last| accounts.iter().all(|other| other.user == last.user))
        .ok_or(Obstacle::MembersDiffer)
}

fn convert(name: &str, listed: &Listed, clusters: ClusterNames<'_>) -> Result<Account, Obstacle> {
    let fields = listed.info.clone().fields()?;
    let secret = fields.password.as_ref().ok_or(Obstacle::HiddenPassword)?;
    // A mask would become a predictable password.
    if secret.expose().iter().all(|byte| *byte == b'*') {
        return Err(Obstacle::HiddenPassword);
    }
    let mut notes = Vec::new();
    if password::check_strength(name, secret).is_err() {
        notes.push("weak password".to_string());
    }
    let mut policies = Policies::default();
    if fields.is_super != Some(true) {
        policies = convert_policies(listed, clusters, &mut notes)?;
    } else if !listed.acl.policies.is_empty() {
        notes.push("omits the entries, which do not bind a Super user".to_string());
    }
    if policies.0.values().any(|entry| !entry.sources.is_empty()) {
        notes.push("depends on client addresses".to_string());
    }
    // An empty table applies the broker's own limits for one user.
    let mut table = Users::default();
    table.apply(name, Change::Create(fields), true)?;
    table.apply(name, Change::Allow(policies), true)?;
    let user = table.get(name).ok_or(ChangeError::Missing)?.clone();
    Ok(Account { user, notes })
}

fn convert_policies(
    listed: &Listed,
    clusters: ClusterNames<'_>,
    notes: &mut Vec<String>,
) -> Result<Policies, Obstacle> {
    let mut all = Policies::default();
    let mut types = BTreeSet::new();
    for policy in &listed.acl.policies {
        if !types.insert(policy_type(policy.policy_type.as_deref())?) {
            return Err(Obstacle::RepeatedPolicy);
        }
        for entry in &policy.entries {
            let resource = &entry.resource;
            let blocked = |why: &'static str| Obstacle::Entry(resource.clone(), why);
            // The parser trims a name, but RocketMQ compares the name with its spaces.
            let pattern = resource.parse::<Pattern>().ok();
            let Some(pattern) = pattern.filter(|_| resource.trim() == resource.as_str()) else {
                // Without a Deny entry, a broader Allow entry would decide.
                if !entry.decision.eq_ignore_ascii_case("Allow") {
                    return Err(blocked("denies a resource that quorumlog cannot express"));
                }
                notes.push(format!("omits Allow on {resource:?}"));
                continue;
            };
            if names_cluster(&pattern, clusters.old) != names_cluster(&pattern, clusters.new) {
                return Err(blocked("matches the brokerClusterName of only one group"));
            }
            // RocketMQ compares a single address as text, and a network without its IP version.
            if !listed.is_native && entry.source_ips.iter().flatten().any(|ip| ip.contains(':')) {
                return Err(blocked("has an IPv6 source, which can match other clients"));
            }
            let single = AclInfo {
                subject: String::new(),
                policies: vec![PolicyInfo {
                    policy_type: policy.policy_type.clone(),
                    entries: vec![entry.clone()],
                }],
            };
            for (key, parsed) in sorted(single.entries()?).0 {
                // RocketMQ evaluates both entries, but here an Allow could replace a Deny.
                if all.0.get(&key).is_some_and(|earlier| *earlier != parsed) {
                    return Err(blocked("occurs twice in one policy"));
                }
                all.0.insert(key, parsed);
            }
        }
    }
    Ok(all)
}

fn names_cluster(pattern: &Pattern, cluster: &str) -> bool {
    match pattern {
        Pattern::Exact(Kind::Cluster, name) => name == cluster,
        Pattern::Prefix(Kind::Cluster, prefix) => cluster.starts_with(prefix.as_str()),
        _ => false,
    }
}

/// Sorts the sources of each entry, so that equivalent policies are equal.
fn sorted(mut policies: Policies) -> Policies {
    for entry in policies.0.values_mut() {
        entry.sources.sort();
    }
    policies
}

/// Compares `wanted` with the user of that name in the new group, except for the password. Returns
/// false if that user lacks all entries, as after an interrupted copy. Fails for other differences.
pub(super) fn is_complete(wanted: &User, found: &Listed) -> Result<bool, Obstacle> {
    let fields = found.info.clone().fields()?;
    if fields.is_super != Some(wanted.is_super) {
        return Err(Obstacle::Exists("another type"));
    }
    if fields.is_enabled != Some(wanted.login.is_some()) {
        return Err(Obstacle::Exists("another status"));
    }
    if found.acl.policies.is_empty() {
        Ok(wanted.policies.0.is_empty())
    } else if wanted.is_super || sorted(found.acl.entries()?) == wanted.policies {
        Ok(true)
    } else {
        Err(Obstacle::Exists("other policies"))
    }
}

#[cfg(test)]
mod tests;
