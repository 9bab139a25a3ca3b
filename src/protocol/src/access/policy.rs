//! Policies, and the decision whether they allow an action on a resource.
//!
//! The rules are those of RocketMQ's `AclAuthorizationHandler`. An entry applies if its resource
//! and its addresses match, and it has one of the wanted actions. `Default` entries count only if
//! no `Custom` entry applies. The most specific entry decides, and `Deny` wins a tie.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The longest resource name in a policy, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// A part of a user or of a policy is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{found:?} is not valid: use {expected}")]
pub struct PolicyError {
    found: String,
    expected: &'static str,
}

impl PolicyError {
    pub(super) fn new(found: &str, expected: &'static str) -> PolicyError {
        let found = found.chars().take(NAME_BYTES_MAX).collect();
        PolicyError { found, expected }
    }
}

/// A set of actions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actions(u8);

impl Actions {
    /// Sends messages.
    pub const PUB: Actions = Actions(1);
    /// Consumes messages.
    pub const SUB: Actions = Actions(2);
    /// Creates a resource. For a topic, this includes changes.
    pub const CREATE: Actions = Actions(4);
    /// Changes a resource.
    pub const UPDATE: Actions = Actions(8);
    /// Deletes a resource.
    pub const DELETE: Actions = Actions(16);
    /// Reads the settings, the statistics or single messages of a resource.
    pub const GET: Actions = Actions(32);
    /// Lists resources.
    pub const LIST: Actions = Actions(64);
    /// All actions.
    pub const ALL: Actions = Actions(127);

    const NAMES: [(&str, Actions); 8] = [
        ("All", Actions::ALL),
        ("Pub", Actions::PUB),
        ("Sub", Actions::SUB),
        ("Create", Actions::CREATE),
        ("Update", Actions::UPDATE),
        ("Delete", Actions::DELETE),
        ("Get", Actions::GET),
        ("List", Actions::LIST),
    ];

    /// Returns the union of two sets.
    #[must_use]
    pub const fn or(self, other: Actions) -> Actions {
        Actions(self.0 | other.0)
    }

    pub(super) fn without(self, other: Actions) -> Actions {
        Actions(self.0 & !other.0)
    }

    pub(super) fn intersects(self, other: Actions) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns RocketMQ's names of the actions.
    pub fn names(self) -> Vec<&'static str> {
        let contained = Actions::NAMES
            .iter()
            .filter(|(_, action)| self.or(*action) == self);
        let count = if self == Actions::ALL { 1 } else { usize::MAX };
        contained.take(count).map(|(name, _)| *name).collect()
    }
}

impl FromStr for Actions {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Actions, PolicyError> {
        let mut names = Actions::NAMES.iter();
        let found = names.find(|(name, _)| name.eq_ignore_ascii_case(text.trim()));
        let expected = "Pub, Sub, Create, Update, Delete, Get, List or All";
        Ok(found.ok_or_else(|| PolicyError::new(text, expected))?.1)
    }
}

/// A type of resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The cluster, by its `brokerClusterName`.
    Cluster,
    /// A topic.
    Topic,
    /// A consumer group.
    Group,
    /// A namespace. No request needs this type, as in RocketMQ.
    Namespace,
}

quorumlog_tagged::tagged!(Kind { 0 => Cluster, 1 => Topic, 2 => Group, 3 => Namespace });

/// The resources that an entry applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pattern {
    /// Every resource: `*`.
    Any,
    /// The resources whose names start with a text, which may be empty: `Topic:orders*`.
    Prefix(Kind, String),
    /// One resource: `Topic:orders`.
    Exact(Kind, String),
}

quorumlog_tagged::tagged!(Pattern { 0 => Any, 1 => Prefix(kind, prefix), 2 => Exact(kind, name) });

impl Pattern {
    /// Returns how specifically the pattern matches a resource, or `None` if it does not match.
    fn rank(&self, kind: Kind, name: &str) -> Option<usize> {
        match self {
            Pattern::Any => Some(0),
            Pattern::Prefix(of, prefix) => {
                (*of == kind && name.starts_with(prefix)).then_some(1 + prefix.len())
            }
            Pattern::Exact(of, exact) => (*of == kind && name == exact).then_some(usize::MAX),
        }
    }

    fn covers_kind(&self, kind: Kind) -> bool {
        match self {
            Pattern::Any => true,
            Pattern::Prefix(of, _) | Pattern::Exact(of, _) => *of == kind,
        }
    }
}

impl FromStr for Pattern {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Pattern, PolicyError> {
        let expected = "*, or Cluster:, Topic: or Group: followed by a name, a prefix with *, or *";
        let invalid = || PolicyError::new(text, expected);
        if text.trim() == "*" {
            return Ok(Pattern::Any);
        }
        let (kind, name) = text.trim().split_once(':').ok_or_else(invalid)?;
        let mut kinds = [Kind::Cluster, Kind::Topic, Kind::Group, Kind::Namespace].into_iter();
        let kind = kinds.find(|known| format!("{known:?}").eq_ignore_ascii_case(kind));
        let (kind, stem) = (kind.ok_or_else(invalid)?, name.strip_suffix('*'));
        // An entry that can never match would be a silent hole if it denies.
        let is_plain = |c: char| c.is_ascii_graphic() && c != '*';
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
            && stem.unwrap_or(name).chars().all(is_plain);
        match stem {
            _ if !is_valid => Err(invalid()),
            _ if kind == Kind::Topic && name.starts_with("%RETRY%") => Err(PolicyError::new(
                text,
                "Group:NAME, which covers the retry topics of that group",
            )),
            Some(prefix) => Ok(Pattern::Prefix(kind, prefix.to_string())),
            None => Ok(Pattern::Exact(kind, name.to_string())),
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pattern::Any => out.write_str("*"),
            Pattern::Prefix(kind, prefix) => write!(out, "{kind:?}:{prefix}*"),
            Pattern::Exact(kind, name) => write!(out, "{kind:?}:{name}"),
        }
    }
}

/// The decision of a policy about the resources of one [`Pattern`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The actions that the entry applies to.
    pub actions: Actions,
    /// The client addresses that the entry applies to. An empty list means all addresses.
    #[serde(with = "networks")]
    pub sources: Vec<IpNet>,
    /// Whether the decision is `Allow` rather than `Deny`.
    pub allows: bool,
}

/// Serializes networks as pairs of an address and a prefix length.
mod networks {
    use std::net::IpAddr;

    use ipnet::IpNet;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(networks: &[IpNet], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(networks.iter().map(|net| (net.addr(), net.prefix_len())))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<IpNet>, D::Error> {
        let pairs = Vec::<(IpAddr, u8)>::deserialize(from)?.into_iter();
        let networks = pairs.map(|(ip, length)| IpNet::new(ip, length).map_err(Error::custom));
        networks.collect()
    }
}

/// One of the two policies of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PolicyType {
    /// The policy that is consulted first.
    Custom,
    /// The policy that is consulted if no `Custom` entry applies.
    Default,
}

quorumlog_tagged::tagged!(PolicyType { 0 => Custom, 1 => Default });

/// The entries of a user's policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policies(pub BTreeMap<(PolicyType, Pattern), Entry>);

impl Policies {
    /// Iterates over the entries that have one of `actions` for a client at `ip`.
    fn entries(
        &self,
        actions: Actions,
        ip: IpAddr,
    ) -> impl Iterator<Item = (PolicyType, &Pattern, bool)> {
        let applying = self.0.iter().filter(move |(_, entry)| {
            let sources = &entry.sources;
            entry.actions.intersects(actions)
                && (sources.is_empty() || sources.iter().any(|net| net.contains(&ip)))
        });
        applying.map(|((policy, pattern), entry)| (*policy, pattern, entry.allows))
    }

    /// Returns whether a client at `ip` may perform one of `actions` on a resource.
    pub(super) fn allow(&self, kind: Kind, name: &str, actions: Actions, ip: IpAddr) -> bool {
        let ranked = self
            .entries(actions, ip)
            .filter_map(|(policy, pattern, allows)| {
                Some((
                    policy == PolicyType::Custom,
                    pattern.rank(kind, name)?,
                    !allows,
                ))
            });
        ranked.max().is_some_and(|(_, _, denies)| !denies)
    }

    /// Like [`Policies::allow`], for every resource of a type.
    pub(super) fn allow_all(&self, kind: Kind, actions: Actions, ip: IpAddr) -> bool {
        let mut entries = self.entries(actions, ip);
        let ignores_default = self.has_custom_wildcard(kind, actions, ip);
        // Only a wildcard matches the empty name.
        self.allow(kind, "", actions, ip)
            && entries.all(|(policy, pattern, allows)| {
                let is_wildcard = pattern.rank(kind, "").is_some();
                let is_shadowed = is_wildcard || (policy == PolicyType::Default && ignores_default);
                allows || is_shadowed || !pattern.covers_kind(kind)
            })
    }

    fn has_custom_wildcard(&self, kind: Kind, actions: Actions, ip: IpAddr) -> bool {
        let mut entries = self.entries(actions, ip);
        entries.any(|(policy, pattern, _)| {
            policy == PolicyType::Custom && pattern.rank(kind, "").is_some()
        })
    }

    /// Returns whether an entry allows one of `actions` on some resource of a type.
    pub(super) fn allow_some(&self, kind: Kind, actions: Actions, ip: IpAddr) -> bool {
        let mut entries = self.entries(actions, ip);
        entries.any(|(_, pattern, allows)| allows && pattern.covers_kind(kind))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Parses entries such as `+Topic:a=Pub`. A leading `d` selects the `Default` policy.
    pub(in crate::access) fn policies(text: &str) -> Policies {
        let entry = |text: &str| {
            let (policy, text) = match text.strip_prefix('d') {
                Some(text) => (PolicyType::Default, text),
                None => (PolicyType::Custom, text),
            };
            let (pattern, rest) = text[1..].split_once('=').unwrap();
            let mut rest = rest.split('@');
            let entry = Entry {
                actions: rest.next().unwrap().parse().unwrap(),
                sources: rest.map(|net| net.parse().unwrap()).collect(),
                allows: text.starts_with('+'),
            };
            ((policy, pattern.parse().unwrap()), entry)
        };
        Policies(text.split_whitespace().map(entry).collect())
    }

    #[test]
    fn the_most_specific_entry_decides() {
        // Each case: the entries, whether they allow Pub on the topic `ab`, and on all topics.
        for (text, one, all) in [
            ("", false, false),
            ("+Topic:ab=Pub", true, false),
            ("+Topic:ab=Sub", false, false),
            ("+Group:ab=All +Cluster:*=All", false, false),
            ("+Topic:a=Pub +Topic:abc*=Pub", false, false),
            ("+*=All", true, true),
            ("+*=All -Group:ab=All -Topic:ab=Sub", true, true),
            ("+*=All -Topic:*=Pub", false, false),
            ("-*=All +Topic:*=Pub", true, true),
            ("+Topic:*=Pub -Topic:x=All", true, false),
            ("+Topic:a*=Pub -Topic:ab*=Pub", false, false),
            ("-Topic:ab*=Pub +Topic:ab=Pub", true, false),
            ("d+Topic:*=Pub", true, true),
            ("d+Topic:ab=Pub -*=Pub", false, false),
            ("d-Topic:ab=Pub +*=Pub", true, true),
            ("d+Topic:*=Pub d-Topic:ab=All +Topic:ab=Sub", false, false),
            ("+Topic:*=Pub@10.0.0.0/8", true, true),
            ("+Topic:*=Pub@11.0.0.0/8", false, false),
            ("+Topic:*=Pub -Topic:ab=Pub@11.0.0.0/8", true, true),
        ] {
            let (policies, ip) = (policies(text), [10, 0, 0, 1].into());
            assert_eq!(
                policies.allow(Kind::Topic, "ab", Actions::PUB, ip),
                one,
                "{text}"
            );
            assert_eq!(
                policies.allow_all(Kind::Topic, Actions::PUB, ip),
                all,
                "{text}"
            );
        }
    }

    #[test]
    fn a_resource_that_cannot_match_is_rejected() {
        for text in [
            "",
            "t",
            "Topic:",
            "Topik:t",
            "Topic:*t",
            "Topic:a b",
            "Topic:%RETRY%g",
        ] {
            assert!(text.parse::<Pattern>().is_err(), "{text}");
        }
        assert!("Any".parse::<Actions>().is_err());
    }
}
