//! Detects broker groups that share a `brokerName` or a group address. Pure state, without I/O.
//!
//! Each node periodically sends a claim to each name server, in `QUERY_DATA_VERSION`. The response
//! describes a conflict with any other current claim, and the node shows it in its status.
//!
//! A conflict does not change the routes. A name server cannot know which group is misconfigured,
//! and after its restart the wrong group could be the first to register.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::handlers::context::Context;

/// Interval at which a node repeats its claim.
pub(crate) const CLAIM_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which a claim that has not been repeated is ignored.
const VALID_FOR: Duration = Duration::from_secs(6);

/// The names that a node uses, and the identity of its group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameClaim {
    broker_name: String,
    address: String,
    group_address: Option<String>,
    /// The name of the Raft group. It is unique only in master/slave mode.
    group: String,
    log_id: Option<u64>,
    /// The client addresses of the data nodes, as the log has them.
    #[serde(default)]
    members: BTreeSet<String>,
}

impl NameClaim {
    pub fn of(node: &Context) -> NameClaim {
        let data_nodes = node.routing.names.data_nodes().into_iter();
        NameClaim {
            members: data_nodes.map(|member| member.address).collect(),
            broker_name: node.config.broker_name.clone(),
            address: node.config.address(),
            group_address: node.config.group_address.as_deref().map(str::to_lowercase),
            group: node.routing.group.name(),
            log_id: node.routing.group.log_id(),
        }
    }

    /// Returns the cause and the remedy, if the two claims conflict.
    fn conflict_with(&self, other: &NameClaim) -> Option<String> {
        let (name, address) = (&other.broker_name, &other.address);
        // The claim of a node's previous process outlasts a power loss.
        if *address == self.address {
            return None;
        }
        if *name != self.broker_name {
            let shared = self.group_address.as_ref()?;
            return (other.group_address == self.group_address).then(|| {
                format!(
                    "the broker group {name} also has brokerGroupAddress={shared}, so requests \
                     reach the wrong group: give each group its own address"
                )
            });
        }
        let log_ids = self.log_id.zip(other.log_id);
        let is_foreign =
            self.group != other.group || log_ids.is_some_and(|(ours, theirs)| ours != theirs);
        if is_foreign {
            return Some(format!(
                "the broker at {address} also has brokerName={name} but another log, so clients \
                 miss messages: if it belongs to another group, give that group another brokerName"
            ));
        }
        (self.is_apart_from(other) && other.is_apart_from(self)).then(|| {
            format!(
                "the broker at {address} has brokerName={name} and a copy of this log, but is no \
                 member, so clients miss messages: stop the copy, and send its messages again"
            )
        })
    }

    /// Returns whether this node knows its group, and knows none of the addresses in `other`. A
    /// cloned group has the log id of its original. One common address suffices, because the log of
    /// a member can lag behind a change of addresses.
    fn is_apart_from(&self, other: &NameClaim) -> bool {
        self.members.contains(&self.address) && self.members.is_disjoint(&other.members)
    }
}

/// The latest claim on each open connection, with the time of its arrival.
#[derive(Default)]
pub(super) struct Claims(BTreeMap<u64, (Instant, NameClaim)>);

impl Claims {
    /// Records a claim, and returns a conflict with another claim or with the `local` group.
    pub fn record(
        &mut self,
        connection: u64,
        claim: NameClaim,
        local: Option<&NameClaim>,
        now: Instant,
    ) -> Option<String> {
        self.0
            .retain(|_, (at, _)| now.duration_since(*at) < VALID_FOR);
        let others = self.0.values().map(|(_, other)| other).chain(local);
        // All nodes of a group receive the same text, so that its status shows the conflict once.
        let conflict = others.filter_map(|other| claim.conflict_with(other)).min();
        self.0.insert(connection, (now, claim));
        conflict
    }

    pub fn connection_closed(&mut self, connection: u64) {
        self.0.remove(&connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the fields in their order. `-` stands for a missing value.
    fn claim(text: &str) -> NameClaim {
        let fields: Vec<_> = text.split(' ').collect();
        NameClaim {
            broker_name: fields[0].into(),
            address: fields[1].into(),
            group_address: (fields[2] != "-").then(|| fields[2].into()),
            group: fields[3].into(),
            log_id: fields[4].parse().ok(),
            members: fields[5..].iter().map(|field| field.to_string()).collect(),
        }
    }

    #[test]
    fn only_current_claims_of_different_groups_conflict() {
        for (first, second, seconds, conflicts) in [
            ("a h1 lb g 1", "a h2 lb g 1", 0, false),
            ("a h1 lb g 1", "a h2 - g -", 0, false),
            ("a h1 - g 1", "b h2 - g 2", 0, false),
            ("a h1 lb g 1", "b h2 other g 2", 0, false),
            ("a h1 lb g 1", "b h1 lb g 1", 0, false),
            ("a h1 lb g 1", "b h2 lb g 2", 0, true),
            ("a h1 - g -", "a h2 - other -", 0, true),
            ("a h1 - g 1 h1 h2", "a h3 - g 1 h3 h4", 0, true),
            ("a h1 - g 1 h1 h2", "a h3 - g 1 h3 h2", 0, false),
            ("a h1 - g 1 h1 h2", "a h3 - g 1 h8 h9", 0, false),
            ("a h1 - g 1 h1 h2", "a h3 - g 1", 0, false),
            ("a h1 - g 1", "a h2 - g 2", 5, true),
            ("a h1 - g 1", "a h2 - g 2", 6, false),
        ] {
            let (mut claims, start) = (Claims::default(), Instant::now());
            assert_eq!(claims.record(1, claim(first), None, start), None);
            let now = start + Duration::from_secs(seconds);
            let found = claims.record(2, claim(second), None, now);
            assert_eq!(found.is_some(), conflicts, "{first}, then {second}");
            claims.connection_closed(1);
            assert_eq!(claims.record(2, claim(second), None, now), None);
        }
    }
}
