//! The routing decision: serve locally, forward, wait or refuse. A pure function without I/O.

use std::time::Duration;

use quorumlog_raft::{NodeId, Refusal};

/// Whether a request reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Access {
    Read,
    Write,
}

/// The next step for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Decision {
    Local,
    Forward(NodeId),
    /// No leader is known or ready, but an election may finish soon.
    WaitForLeader,
    /// This node is the leader, and can serve the request once a majority renews its lease.
    WaitForLease(Refusal),
    /// The condition is unlikely to clear before the client times out.
    Refuse(Refusal),
    /// A peer forwarded the request, and this node cannot serve it. The peer must find the leader.
    NotServed,
}

/// Chooses the next step from `gate`, the result of this node's write admission or lease check.
///
/// A `forwarded` request is never forwarded again. Writes are refused once no majority has
/// responded for `write_hold`.
pub(in crate::cluster) fn decide(
    node: NodeId,
    access: Access,
    gate: Result<(), Refusal>,
    forwarded: bool,
    write_hold: Duration,
) -> Decision {
    match gate {
        Ok(()) => Decision::Local,
        Err(Refusal::NotLeader { .. } | Refusal::NotReady | Refusal::Stopping) if forwarded => {
            Decision::NotServed
        }
        Err(Refusal::NotLeader {
            leader: Some(leader),
        }) if leader != node => Decision::Forward(leader),
        Err(Refusal::NotLeader { .. } | Refusal::NotReady) => Decision::WaitForLeader,
        // A short lease lapse often means only a busy machine. Reads always wait, because the C++
        // client treats any error of an offset query as "the group has never consumed".
        Err(refusal @ Refusal::NoLease { since_ms, .. })
            if access == Access::Read || u128::from(since_ms) < write_hold.as_millis() =>
        {
            Decision::WaitForLease(refusal)
        }
        // A majority that has been unreachable this long, or a full disk, will not recover before
        // the client times out.
        Err(
            refusal @ (Refusal::NoLease { .. }
            | Refusal::DiskFull { .. }
            | Refusal::ReplicasFull
            | Refusal::TooLarge { .. }
            | Refusal::Stopping),
        ) => Decision::Refuse(refusal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_decision_follows_the_gate_and_the_origin_of_the_request() {
        let hold = Duration::from_secs(1);
        let no_lease = |since_ms| Refusal::NoLease {
            since_ms,
            lease_ms: 300,
        };
        let full = Refusal::DiskFull {
            free: 1,
            reserve: 2,
        };
        let not_leader = |leader| Err(Refusal::NotLeader { leader });
        let refuse = |refusal: &Refusal| Decision::Refuse(refusal.clone());
        let stopping = Refusal::Stopping;
        let (wait, not_served) = (Decision::WaitForLeader, Decision::NotServed);
        // The gate's result, then the decisions for a local and for a forwarded request.
        let table = [
            (Ok(()), Decision::Local, Decision::Local),
            (
                not_leader(Some(2)),
                Decision::Forward(2),
                not_served.clone(),
            ),
            (not_leader(Some(1)), wait.clone(), not_served.clone()),
            (not_leader(None), wait.clone(), not_served.clone()),
            (Err(Refusal::NotReady), wait, not_served.clone()),
            (Err(full.clone()), refuse(&full), refuse(&full)),
            (Err(stopping.clone()), refuse(&stopping), not_served),
        ];
        for access in [Access::Write, Access::Read] {
            for (gate, of_a_client, of_a_peer) in &table {
                let decision = |forwarded| decide(1, access, gate.clone(), forwarded, hold);
                assert_eq!(decision(false), *of_a_client, "{access:?} {gate:?}");
                assert_eq!(decision(true), *of_a_peer, "{access:?} {gate:?}");
            }
        }
        for forwarded in [false, true] {
            for (access, since_ms, waits) in [
                (Access::Read, 400, true),
                (Access::Read, 1_000, true),
                (Access::Write, 400, true),
                (Access::Write, 1_000, false),
            ] {
                let refusal = no_lease(since_ms);
                let expected = if waits {
                    Decision::WaitForLease(refusal.clone())
                } else {
                    refuse(&refusal)
                };
                let decision = decide(1, access, Err(refusal), forwarded, hold);
                assert_eq!(decision, expected, "{access:?} after {since_ms} ms");
            }
        }
    }
}
