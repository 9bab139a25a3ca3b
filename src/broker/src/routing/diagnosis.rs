//! Distinguishes load from a lack of replicas, for a request that has timed out or met a limit.
//!
//! A timeout alone is no evidence of a missing replica, so the code that detects a timeout returns
//! [`Failure::Busy`]. [`diagnose`] turns it into [`Failure::NoQuorum`] only if there is evidence.
//! Responses, metrics, alerts and the console all derive their cause from the result.

use quorumlog_api::Failure;
use quorumlog_raft::{Group, NodeId, Refusal, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

/// The state of the group when a request ends, as one node knows it.
#[derive(Clone, Debug)]
struct Evidence {
    /// The result of this node's gate for the smallest writes.
    gate: Result<(), Refusal>,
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
        let needed = quorumlog_raft::majority(voters);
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
            Err(Refusal::NotLeader { .. }) if !self.follows => {
                Some("this node has no contact with a leader".into())
            }
            // The Java 4.9 client retries code 1, but not the code of a busy broker.
            Ok(()) | Err(Refusal::NotLeader { .. }) if self.has_new_leader => {
                Some("the leader has changed".into())
            }
            Ok(()) | Err(Refusal::NotLeader { .. }) => {
                sabotage::on(Sabotage::TimeoutLacksReplicas).then(|| "no majority".into())
            }
            Err(closed) => Some(closed.to_string()),
        }
    }
}

/// Adds the cause to the `failure` of a request that has `arrived` at this node. Does no I/O.
pub(super) fn diagnose(group: &Group, failure: Failure, arrived: Instant) -> Failure {
    with_cause(failure, &Evidence::collect(group, arrived))
}

/// Names the cause of a `failure` for state that this node lacks. No replica is missing while a
/// leader works.
pub(super) fn of_missing_state(group: &Group, failure: Failure) -> Failure {
    match failure {
        Failure::NoQuorum(why) | Failure::Unavailable(why)
            if group.connectivity().active_leader().is_some() =>
        {
            Failure::CatchingUp(why)
        }
        failure => failure,
    }
}

/// Adds the cause to a refusal for load, or to an unknown result. Other refusals already name their
/// cause. An unknown result stays unknown.
fn with_cause(failure: Failure, evidence: &Evidence) -> Failure {
    let count = evidence.lost_majority();
    match (failure, evidence.shortage()) {
        // The count explains more than the symptom that this request has met.
        (Failure::Busy(what), Some(cause)) => {
            Failure::NoQuorum(count.unwrap_or(format!("{cause}, and {what}")))
        }
        (Failure::NoQuorum(why), _) => Failure::NoQuorum(count.unwrap_or(why)),
        (Failure::Unknown(what), Some(cause)) => {
            let cause = count.unwrap_or(cause);
            Failure::Unknown(format!("in-sync replicas not enough: {cause}; {what}"))
        }
        (Failure::Unknown(what), None) => Failure::Unknown(format!(
            "{what}; a majority responds, but the leader, the disks or the links are too slow"
        )),
        (failure, _) => failure,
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
            let gate = Err(Refusal::NotLeader { leader: None });
            let evidence = Evidence {
                gate,
                follows,
                has_new_leader: false,
                voters,
                responding,
            };
            let failure = with_cause(Failure::NoQuorum("why".into()), &evidence);
            assert_eq!(failure, Failure::NoQuorum(expected.into()));
        }
    }

    #[test]
    fn a_timeout_needs_evidence_to_become_a_lack_of_replicas() {
        let follower = Err(Refusal::NotLeader { leader: Some(2) });
        let no_lease = Err(Refusal::NoLease {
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
            (Err(Refusal::NotReady), false, true, Some("not ready")),
            (Err(Refusal::ReplicasStalled), false, false, Some("disks")),
            (Err(Refusal::ReplicasBehind), false, false, Some("behind")),
        ] {
            let evidence = Evidence {
                gate,
                follows,
                has_new_leader,
                voters: 3,
                responding: 2,
            };
            match (with_cause(Failure::Busy("late".into()), &evidence), cause) {
                (Failure::Busy(why), None) => assert_eq!(why, "late"),
                (Failure::NoQuorum(why), Some(cause)) => assert!(why.contains(cause), "{why}"),
                (other, _) => panic!("{evidence:?}: {other:?}"),
            }
            let unknown = with_cause(Failure::Unknown("late".into()), &evidence);
            let expected = cause.unwrap_or("a majority responds");
            assert!(!unknown.is_definite() && unknown.to_string().contains(expected));
            let has_words = unknown.to_string().contains("in-sync replicas not enough");
            assert_eq!(has_words, cause.is_some(), "{unknown}");
            let full = Failure::ReplicasFull;
            assert_eq!(with_cause(full.clone(), &evidence), full);
        }
    }
}
