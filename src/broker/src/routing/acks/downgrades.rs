//! The slow replicas that leave the in-sync set. `quorumlog_raft` defines a slow replica.
//!
//! RocketMQ removes a slave when its gap reaches `haMaxGapNotInSync`. Here admission follows the
//! rate of the replicas for which writes wait, so their gap never grows that far.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumlog_config::{AckPolicy, Copies};
use quorumlog_raft::NodeId;
use quorumlog_raft::group::Speed;
use quorumlog_raft::thresholds::{FORGOTTEN_AFTER, RETURNS_AFTER};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

/// The removed replicas.
#[derive(Default)]
pub(super) struct Downgrades(BTreeMap<NodeId, Removal>);

/// The last times at which a removed replica trailed or was unresponsive, and at which it responded.
struct Removal {
    trailed: Instant,
    responded: Instant,
}

impl Downgrades {
    /// Returns the members of `in_sync` that leave it, and the removed replicas whose gap has since
    /// become too large. The rest is never smaller than the `majority` of the voters, or than the
    /// minimum of the `policy`.
    pub fn update(
        &mut self,
        policy: &AckPolicy,
        majority: usize,
        in_sync: &BTreeSet<NodeId>,
        speeds: &BTreeMap<NodeId, Speed>,
        now: Instant,
    ) -> BTreeSet<NodeId> {
        // An empty set means that this node no longer leads.
        self.0.retain(|node, removal| {
            let speed = speeds.get(node);
            if speed.is_none_or(|speed| speed.trails) {
                removal.trailed = now;
            }
            if speed.is_some() {
                removal.responded = now;
            }
            let is_late = speed.is_some_and(|speed| speed.is_late);
            !in_sync.is_empty()
                && now < removal.responded + FORGOTTEN_AFTER
                && (now < removal.trailed + RETURNS_AFTER || is_late)
        });
        let wanted = match policy.copies {
            // A fixed number cannot do without the replica, which may still confirm a send in time.
            Copies::Exactly(_) => 0,
            Copies::AtMost(copies) => copies,
            Copies::AllInSync => usize::MAX,
        };
        let is_slow = |node: &NodeId| {
            // A replica that catches up confirms no send in time, even on a supported link.
            let is_slow = |speed: &Speed| speed.is_slow || speed.gains;
            speeds.get(node).is_some_and(is_slow) || self.0.contains_key(node)
        };
        let mut slow: Vec<NodeId> = in_sync.iter().copied().filter(is_slow).collect();
        if in_sync.len() - slow.len() >= wanted || sabotage::on(Sabotage::SlowReplicaInSync) {
            slow.clear();
        }
        slow.sort_by_key(|node| {
            Reverse(speeds.get(node).map_or(Duration::MAX, |speed| speed.wait))
        });
        let optional = in_sync
            .len()
            .saturating_sub(policy.in_sync_min.max(majority));
        let mut removed: BTreeSet<_> = slow.into_iter().take(optional).collect();
        for node in &removed {
            self.0.entry(*node).or_insert(Removal {
                trailed: now,
                responded: now,
            });
        }
        let is_far_behind = |node: &&NodeId| !in_sync.contains(node) && speeds.contains_key(node);
        removed.extend(self.0.keys().filter(is_far_behind));
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::Copies::*;
    use super::*;

    /// Returns the removed nodes. The leader is node 0. A replica is `s`low, `t`rails in a flood,
    /// `g`ains on the log, is `l`ate, `f`ast, or unresponsive (`-`). A later replica has waited for longer.
    fn removed(
        state: &mut Downgrades,
        keys: (Copies, usize, usize),
        replicas: &str,
        now: Instant,
    ) -> String {
        let (copies, in_sync_min, majority) = keys;
        let policy = AckPolicy {
            copies,
            in_sync_min,
            ..AckPolicy::default()
        };
        let speed = |(node, letter)| {
            let speed = Speed {
                wait: Duration::from_secs(node),
                is_slow: letter == 's',
                trails: "stg".contains(letter),
                gains: letter == 'g',
                is_late: letter != 'f',
                ..Speed::default()
            };
            (node, speed)
        };
        let responding = (1..)
            .zip(replicas.chars())
            .filter(|(_, letter)| *letter != '-');
        let speeds = responding.map(speed).collect();
        let in_sync = (0..=replicas.len() as u64).collect();
        let removed = state.update(&policy, majority, &in_sync, &speeds, now);
        removed.iter().map(NodeId::to_string).collect()
    }

    #[test]
    fn a_slow_replica_leaves_if_writes_wait_for_it_and_can_do_without_it() {
        // The keys are the copies, the minimum and the majority.
        for (keys, replicas, expected) in [
            ((AtMost(2), 1, 1), "s", "1"),
            ((AtMost(2), 1, 1), "t", ""),
            ((AtMost(2), 1, 1), "sf", ""),
            ((AtMost(2), 1, 1), "ss", "12"),
            ((AtMost(3), 2, 1), "ss", "2"),
            ((Exactly(2), 1, 1), "s", ""),
            ((Exactly(2), 2, 1), "s", ""),
            ((AllInSync, 1, 2), "sf", "1"),
            ((AllInSync, 1, 2), "gt", "1"),
            ((Exactly(2), 1, 1), "g", ""),
            ((AllInSync, 1, 2), "ss", "2"),
            ((AllInSync, 3, 2), "sf", ""),
        ] {
            let found = removed(&mut Downgrades::default(), keys, replicas, Instant::now());
            assert_eq!(found, expected, "{keys:?} {replicas}");
        }
    }

    #[test]
    fn a_removed_replica_returns_after_it_has_kept_up_for_30_seconds() {
        let (start, mut state) = (Instant::now(), Downgrades::default());
        for (second, replica, expected) in [
            (0, "s", "1"),
            (4, "-", "1"),
            (5, "f", "1"),
            (20, "t", "1"),
            (49, "f", "1"),
            (50, "l", "1"),
            (51, "f", ""),
            (52, "l", ""),
            (60, "s", "1"),
            (65, "-", ""),
        ] {
            let now = start + Duration::from_secs(second);
            let found = removed(&mut state, (AtMost(2), 1, 1), replica, now);
            assert_eq!(found, expected, "{second}");
        }
    }
}
