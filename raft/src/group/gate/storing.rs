//! Decides whether a majority can store a new entry in time.
//!
//! The lease shows only that a majority responds. A voter with a stuck disk, or in a long refill,
//! responds to every heartbeat. A write that needs such a voter would time out with an unknown
//! result, so the leader refuses it instead. Replication continues, and the leader keeps its role.

use parking_lot::Mutex;
use quorumlog_runtime::env::DEAD_AFTER;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use crate::group::health::peer::{Contact, PeerHealth, Replication};
use crate::log::Log;
use crate::types::{Position, Refusal};

/// The ability of one voter to store a new entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Voter {
    Stores,
    /// The voter has no connection, or has not responded for some time.
    Unresponsive,
    /// The voter responds, but has stored none of the entries that wait for it.
    Stalled,
    /// The voter responds, but needs too long for the committed entries that it lacks.
    Behind,
}

impl From<PeerHealth> for Voter {
    fn from(peer: PeerHealth) -> Voter {
        match (peer.contact, peer.replication) {
            (Contact::Silent | Contact::Down, _) => Voter::Unresponsive,
            (Contact::Responds, Replication::Stalled) => Voter::Stalled,
            (Contact::Responds, Replication::Behind) => Voter::Behind,
            (Contact::Responds, Replication::KeepsUp) => Voter::Stores,
        }
    }
}

/// The leader's own disk: the end of its stored entries, and the time since which later entries
/// have waited.
#[derive(Default)]
pub(crate) struct OwnDisk(Mutex<Option<(Position, Instant)>>);

impl OwnDisk {
    /// Evaluates this node. A wait counts from the first call that observes it.
    pub fn voter(&self, log: &Log) -> Voter {
        let (stored, now) = (log.stored_end(), Instant::now());
        let mut wait = self.0.lock();
        wait.take_if(|(end, _)| *end != stored);
        if stored >= log.end_position() {
            *wait = None;
            return Voter::Stores;
        }
        let (_, since) = wait.get_or_insert((stored, now));
        match now >= *since + DEAD_AFTER && !sabotage::on(Sabotage::OwnDiskCounts) {
            true => Voter::Stalled,
            false => Voter::Stores,
        }
    }
}

/// Checks that a majority of the `voters` can store a new entry. If all missing voters are
/// unresponsive, the lease decides.
pub(crate) fn check(voters: impl ExactSizeIterator<Item = Voter>) -> Result<(), Refusal> {
    let mut missing = crate::majority(voters.len());
    let mut verdict = Ok(());
    for voter in voters {
        match voter {
            Voter::Stores if missing == 1 => return Ok(()),
            Voter::Stores => missing -= 1,
            Voter::Unresponsive => {}
            Voter::Stalled => verdict = Err(Refusal::ReplicasStalled),
            Voter::Behind => verdict = verdict.and(Err(Refusal::ReplicasBehind)),
        }
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::Voter::*;
    use super::*;

    #[test]
    fn a_write_is_refused_if_its_majority_needs_a_voter_that_cannot_store_it() {
        let table: &[(&[Voter], _)] = &[
            (&[Stores], Ok(())),
            (&[Stalled, Stores, Stores], Ok(())),
            (&[Stores, Behind, Stores], Ok(())),
            (&[Stores, Unresponsive, Unresponsive], Ok(())),
            (
                &[Stores, Unresponsive, Behind],
                Err(Refusal::ReplicasBehind),
            ),
            (
                &[Stores, Stalled, Unresponsive],
                Err(Refusal::ReplicasStalled),
            ),
            (&[Stores, Stalled, Behind], Err(Refusal::ReplicasStalled)),
            (&[Behind, Stalled, Stores, Stores, Stores], Ok(())),
            (
                &[Stores, Stores, Unresponsive, Unresponsive, Behind],
                Err(Refusal::ReplicasBehind),
            ),
        ];
        for (voters, expected) in table {
            assert_eq!(check(voters.iter().copied()), *expected, "{voters:?}");
        }
    }
}
