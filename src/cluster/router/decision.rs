//! Who serves a request: this node, another one, or nobody yet. Decisions only.

use std::time::Duration;

use quorumlog_raft::{NodeId, Refusal};

/// What a request needs of the node that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Access {
    Read,
    Write,
}

/// What to do with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Decision {
    Local,
    Forward(NodeId),
    /// Nobody can serve it now, but somebody may in a moment.
    WaitForLeader,
    /// This node leads, and may serve it as soon as a majority has answered it again.
    WaitForLease(Refusal),
    /// Waiting would not help within the time a client gives.
    Refuse(Refusal),
    /// It was passed on to this node, which cannot serve it: the node that it came to must look again.
    NotServed,
}

/// Decides by what the gate (for reads the lease) of this node says. `forwarded`: another node passed the request to this
/// one; it is never passed on again. `write_hold`: how long a majority may be silent before writes are refused.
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
        // Some time without an answer is often no more than a busy machine, and reads are always worth waiting for: a
        // C++ client takes any error of 14 for "never consumed".
        Err(refusal @ Refusal::NoLease { since_ms, .. })
            if access == Access::Read || u128::from(since_ms) < write_hold.as_millis() =>
        {
            Decision::WaitForLease(refusal)
        }
        // A majority that has been silent for so long comes back later than a client waits; and a full disk does not
        // empty itself.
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
    fn a_request_goes_where_the_table_says() {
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
        // What the gate says, and what becomes of a client's request and of one that a peer passed on.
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
                let wanted = if waits {
                    Decision::WaitForLease(refusal.clone())
                } else {
                    refuse(&refusal)
                };
                let decision = decide(1, access, Err(refusal), forwarded, hold);
                assert_eq!(decision, wanted, "{access:?} after {since_ms} ms");
            }
        }
    }
}
