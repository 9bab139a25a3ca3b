//! Distinguishes load from a lack of replicas, for a request that has timed out or met a limit.
//!
//! A timeout alone is no evidence of a missing replica, so the code that detects a timeout returns
//! [`Refusal::Busy`]. [`diagnose`] turns it into [`Refusal::NoQuorum`] only if there is evidence.
//! Responses, metrics, alerts and the console all derive their cause from the result.

use quorumlog_api::Refusal;
use quorumlog_raft::{Group, NodeId, Refusal as LogRefusal, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

/// The state of the group when a request ends, as one node knows it.
#[derive(Clone, Debug)]
struct Evidence {
    /// The result of this node's gate for the smallest writes.
    gate: Result<(), LogRefusal>,
    /// Whether this node is connected to another node that leads, and receives its heartbeats.
    follows: bool,
    /// Whether the leader has changed since the request arrived.
    has_new_leader: bool,
    /// The number of voters, and of those that respond to this node, which may be one of them.
    voters: usize,
    responding: usize,
}

impl Evidence {
    fn collect(group: &Group, arrived: Instant) -> Evidence {
        let (leader, led_since) = {
            let view = group.view();
            let view = view.borrow();
            (view.leader, view.led_since)
        };
        let connectivity = group.connectivity();
        let is_connected = leader.is_some_and(|node| connectivity.connected_at(node).is_some());
        let (voters, reached) = (group.expected_voters(), connectivity.reached_peers());
        let responds = |voter: &&NodeId| **voter == group.node() || reached.contains(voter);
        Evidence {
            voters: voters.len(),
            responding: voters.iter().filter(responds).count(),
            gate: group.gate(WriteKind::Reclaim),
            follows: is_connected && connectivity.active_leader().is_some(),
            has_new_leader: led_since > arrived,
        }
    }

    /// Counts the nodes, if too few of them respond. A master is the only voter of its group.
    fn lost_majority(&self) -> Option<String> {
        let Evidence {
            voters, responding, ..
        } = *self;
        let needed = voters / 2 + 1;
        let verb = if responding == 1 {
            "responds"
        } else {
            "respond"
        };
        let is_lost = voters > 1 && responding < needed && !self.follows;
        is_lost
            .then(|| format!("only {responding} of {voters} nodes {verb}, and {needed} are needed"))
    }

    /// Describes why the group could not take a write, unless the only reason is load.
    fn shortage(&self) -> Option<String> {
        match &self.gate {
            Err(LogRefusal::NotLeader { .. }) if !self.follows => {
                Some("this node has no contact with a leader".into())
            }
            // The Java 4.9 client retries code 1, but not the code of a busy broker.
            Ok(()) | Err(LogRefusal::NotLeader { .. }) if self.has_new_leader => {
                Some("the leader has changed".into())
            }
            Ok(()) | Err(LogRefusal::NotLeader { .. }) => {
                sabotage::on(Sabotage::TimeoutLacksReplicas).then(|| "no majority".into())
            }
            Err(closed) => Some(closed.to_string()),
        }
    }
}

/// Adds the cause to the `refusal` of a request that has `arrived` at this node. Does no I/O.
pub(super) fn diagnose(group: &Group, refusal: Refusal, arrived: Instant) -> Refusal {
    with_cause(refusal, &Evidence::collect(group, arrived))
}

/// Names the cause of a `refusal` for state that this node lacks. No replica is missing while a
/// leader works.
pub(super) fn of_missing_state(group: &Group, refusal: Refusal) -> Refusal {
    match refusal {
        Refusal::NoQuorum(why) | Refusal::Unavailable(why)
            if group.connectivity().active_leader().is_some() =>
        {
            Refusal::CatchingUp(why)
        }
        refusal => refusal,
    }
}

/// Adds the cause to a refusal for load, or to an unknown result. Other refusals already name their
/// cause. An unknown result stays unknown.
fn with_cause(refusal: Refusal, evidence: &Evidence) -> Refusal {
    let count = evidence.lost_majority();
    match (refusal, evidence.shortage()) {
        // The count explains more than the symptom that this request has met.
        (Refusal::Busy(what), Some(cause)) => {
            Refusal::NoQuorum(count.unwrap_or(format!("{cause}, and {what}")))
        }
        (Refusal::NoQuorum(why), _) => Refusal::NoQuorum(count.unwrap_or(why)),
        (Refusal::Unknown(what), Some(cause)) => {
            let cause = count.unwrap_or(cause);
            Refusal::Unknown(format!("in-sync replicas not enough: {cause}; {what}"))
        }
        (Refusal::Unknown(what), None) => Refusal::Unknown(format!(
            "{what}; a majority responds, but the leader, the disks or the links are too slow"
        )),
        (refusal, _) => refusal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_counts_the_nodes_only_if_too_few_respond() {
        for (voters, responding, follows, expected) in [
            (3, 1, false, "only 1 of 3 nodes responds, and 2 are needed"),
            (5, 2, false, "only 2 of 5 nodes respond, and 3 are needed"),
            (5, 2, true, "why"),
            (3, 2, false, "why"),
            (1, 0, false, "why"),
        ] {
            let gate = Err(LogRefusal::NotLeader { leader: None });
            let evidence = Evidence {
                gate,
                follows,
                has_new_leader: false,
                voters,
                responding,
            };
            let refusal = with_cause(Refusal::NoQuorum("why".into()), &evidence);
            assert_eq!(refusal, Refusal::NoQuorum(expected.into()));
        }
    }

    #[test]
    fn a_timeout_needs_evidence_to_become_a_lack_of_replicas() {
        let follower = Err(LogRefusal::NotLeader { leader: Some(2) });
        let no_lease = Err(LogRefusal::NoLease {
            since_ms: 400,
            lease_ms: 300,
        });
        // Columns: the gate, `follows`, `has_new_leader`, and a part of the expected cause.
        for (gate, follows, has_new_leader, cause) in [
            (Ok(()), false, false, None),
            (follower.clone(), true, false, None),
            (Ok(()), false, true, Some("has changed")),
            (follower.clone(), true, true, Some("has changed")),
            (follower, false, false, Some("no contact")),
            (no_lease, false, false, Some("no response from a majority")),
            (Err(LogRefusal::NotReady), false, true, Some("not ready")),
            (
                Err(LogRefusal::ReplicasStalled),
                false,
                false,
                Some("disks"),
            ),
            (
                Err(LogRefusal::ReplicasBehind),
                false,
                false,
                Some("behind"),
            ),
        ] {
            let evidence = Evidence {
                gate,
                follows,
                has_new_leader,
                voters: 3,
                responding: 2,
            };
            match (with_cause(Refusal::Busy("late".into()), &evidence), cause) {
                (Refusal::Busy(why), None) => assert_eq!(why, "late"),
                (Refusal::NoQuorum(why), Some(cause)) => assert!(why.contains(cause), "{why}"),
                (other, _) => panic!("{evidence:?}: {other:?}"),
            }
            let unknown = with_cause(Refusal::Unknown("late".into()), &evidence);
            let expected = cause.unwrap_or("a majority responds");
            assert!(!unknown.is_definite() && unknown.to_string().contains(expected));
            let has_words = unknown.to_string().contains("in-sync replicas not enough");
            assert_eq!(has_words, cause.is_some(), "{unknown}");
            let full = Refusal::ReplicasFull;
            assert_eq!(with_cause(full.clone(), &evidence), full);
        }
    }
}
