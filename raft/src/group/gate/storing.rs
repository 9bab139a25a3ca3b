//! Decides whether a majority can store a new entry in time.
//!
//! The lease shows only that a majority responds. A voter with a stuck disk, or in a long refill,
//! responds to every heartbeat. A write that needs such a voter would time out with an unknown
//! result, so the leader refuses it instead. Replication continues, and the leader keeps its role.

use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_runtime::env::DEAD_AFTER;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use crate::log::Log;
use crate::peer::Link;
use crate::types::{Position, Refusal};

/// A voter that lacks committed entries counts if it can reach the end of the log in this time.
const REACHES_WITHIN: Duration = Duration::from_secs(1);
/// A connected voter counts until it has not responded for this time, or for a longer lease. On a
/// full link, a voter that stores every entry can miss a short lease.
const RESPONDS_WITHIN: Duration = Duration::from_secs(1);
/// A voter that lags by at most this many bytes counts at any rate.
const NEAR_BYTES: u64 = 1 << 20;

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

impl Voter {
    /// Evaluates the peer of `link`, for this node as the leader of `term`.
    pub fn of(link: &Link, log: &Log, term: u64, lease: Duration) -> Voter {
        let now = Instant::now();
        let grant = link.lease_grant(term);
        let is_recent = grant.is_some_and(|grant| responds(now - grant.sent, lease));
        if !is_recent || link.connected_at().is_none() {
            return Voter::Unresponsive;
        }
        if link.is_stalled(term) && !sabotage::on(Sabotage::StalledVoterCounts) {
            return Voter::Stalled;
        }
        let matched = link.matched(term).unwrap_or_default();
        let lag = log.end_position().saturating_sub(matched.end);
        // Uncommitted entries make every voter lag. That is load, and no shortage of replicas.
        let is_behind = lag > NEAR_BYTES
            && log.committed().is_some_and(|id| matched.index < id.index)
            && lag as f64 > link.activity.lock().rate.unwrap_or(0.0) * REACHES_WITHIN.as_secs_f64();
        if is_behind && !sabotage::on(Sabotage::RefillingVoterCounts) {
            Voter::Behind
        } else {
            Voter::Stores
        }
    }
}

/// Returns whether a connected voter counts, if its last response is to a request of this `age`.
fn responds(age: Duration, lease: Duration) -> bool {
    age < lease || (age < RESPONDS_WITHIN && !sabotage::on(Sabotage::LateVoterMissing))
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
    fn a_connected_voter_counts_for_a_second_or_a_longer_lease() {
        for (age_ms, lease_ms, expected) in [
            (299, 300, true),
            (999, 300, true),
            (1000, 300, false),
            (2999, 3000, true),
            (3000, 3000, false),
        ] {
            let [age, lease] = [age_ms, lease_ms].map(Duration::from_millis);
            assert_eq!(responds(age, lease), expected, "a response after {age:?}");
        }
    }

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
