//! The leader lease, which lets a leader serve linearizable reads from local state (Raft thesis
//! section 6.4.1).
//!
//! # Steps
//!
//! 1. A follower that accepts an AppendEntries request refuses to vote for one *lease*
//!    (`raftElectionTimeoutMax`) by its own clock. After a restart it neither votes nor campaigns
//!    for one lease, because the previous process may have made that promise.
//! 2. For each voter, the leader records when it *sent* the newest request that the voter answered
//!    in this term. That is the voter's grant.
//! 3. The leader serves reads while a majority of the grants is younger than half a lease. If the
//!    leader's and a follower's leases differ, the shorter one applies.
//! 4. A leader that starts a leadership transfer stops serving reads for the rest of its term,
//!    because voters ignore the lease for the transfer's target (section 4.2.3).
//!
//! # Safety
//!
//! A new leader needs the votes of a majority, which includes a voter whose grant the old leader is
//! counting. That voter's lease started after the request was sent, so it outlasts the leader's
//! half lease. No other node can therefore be elected, or acknowledge a write, while this node
//! serves reads. Writes do not depend on the lease: they are acknowledged only when committed.
//!
//! # Assumptions
//!
//! No node's monotonic clock runs more than twice as fast as another's. A suspended machine
//! violates that, and its leader can serve stale reads for up to half a lease after it resumes. A
//! restarted node's lease is at least half of its previous one.
//!
//! openraft's own lease timestamp is not sufficient. It can credit the response to an old request
//! with the send time of a newer one, so a deposed leader would seem to have a majority.

use std::time::Duration;

use openraft::metrics::RaftMetrics;
use tokio::time::Instant;

use crate::group::config::RaftConfig;
use crate::group::status;
use crate::peer::{LeaseGrant, Links};
use crate::storage::entry::TypeConfig;
use crate::types::NodeId;

/// Maximum ratio between the rates of two nodes' monotonic clocks that lease reads tolerate.
/// Kernels slew a clock by at most 0.05 %.
const CLOCK_RATES_MAX: u32 = 2;

/// Returns how long the leader may rely on a grant for reads. A voter whose clock runs
/// [`CLOCK_RATES_MAX`] times as fast ends its `lease` after that time by the leader's clock.
pub(crate) fn read_lease(lease: Duration) -> Duration {
    lease / CLOCK_RATES_MAX
}

/// The state of the leader lease at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quorum {
    /// Time since the newest request that a majority has answered was *sent*. `None` if there is no
    /// such request.
    pub since: Option<Duration>,
    /// True if a majority is still bound by its grants, so that no other node can be leader.
    pub has_majority_lease: bool,
}

impl Quorum {
    /// Evaluates the lease grants that `voters` gave to this node as the leader of the current
    /// term.
    pub(crate) fn now(
        config: &RaftConfig,
        links: &Links,
        metrics: &RaftMetrics<TypeConfig>,
        voters: &[NodeId],
    ) -> Quorum {
        let term = metrics.current_term;
        let lease = config.timers.election_max;
        let now = Instant::now();
        // The leader's own grant: it refuses to vote for one lease after openraft's timestamp,
        // whether or not that timestamp is accurate.
        let own = || {
            let acked = metrics.last_quorum_acked.as_ref()?;
            let sent = now - status::age(**acked);
            Some(LeaseGrant { term, sent, lease })
        };
        let grant = |voter: &NodeId| {
            if *voter == config.node {
                own()
            } else {
                links.get(*voter)?.lease_grant(term)
            }
        };
        let grants = voters.iter().filter_map(grant).collect();
        Quorum::of(voters.len(), grants, lease, now)
    }

    /// Evaluates the newest grant of each voter, including the leader's own. No grant counts for
    /// longer than the leader's `lease`.
    fn of(voters: usize, mut grants: Vec<LeaseGrant>, lease: Duration, now: Instant) -> Quorum {
        let majority = crate::majority(voters);
        let age = |grant: &LeaseGrant| now.saturating_duration_since(grant.sent);
        grants.sort_unstable_by_key(age);
        let bound = grants
            .iter()
            .filter(|grant| age(grant) < read_lease(grant.lease.min(lease)));
        Quorum {
            since: grants.get(majority - 1).map(age),
            has_majority_lease: bound.count() >= majority,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_counts_for_half_of_the_shorter_lease_after_its_request_was_sent() {
        let quorum = |since: Option<u64>, has_majority_lease| Quorum {
            since: since.map(Duration::from_millis),
            has_majority_lease,
        };
        // Columns: number of voters, age and duration of each grant in ms, expected state. The
        // leader's lease is 300 ms.
        type Row<'a> = (usize, &'a [(u64, u64)], Quorum);
        let table: &[Row] = &[
            (3, &[], quorum(None, false)),
            (3, &[(10, 300)], quorum(None, false)),
            (3, &[(10, 300), (20, 300)], quorum(Some(20), true)),
            (
                3,
                &[(900, 300), (20, 300), (0, 300)],
                quorum(Some(20), true),
            ),
            (3, &[(149, 300), (0, 300)], quorum(Some(149), true)),
            (3, &[(150, 300), (0, 300)], quorum(Some(150), false)),
            // A voter's shorter lease ends the grant sooner. A longer lease does not extend it.
            (3, &[(49, 100), (0, 300)], quorum(Some(49), true)),
            (3, &[(50, 100), (0, 300)], quorum(Some(50), false)),
            (3, &[(150, 9000), (0, 300)], quorum(Some(150), false)),
            // The newest grant can have expired while an older, longer one is valid.
            (3, &[(60, 100), (90, 300), (0, 300)], quorum(Some(60), true)),
            (4, &[(10, 300), (0, 300)], quorum(None, false)),
            (
                5,
                &[(10, 300), (0, 300), (200, 300)],
                quorum(Some(200), false),
            ),
            (5, &[(10, 300), (0, 300), (20, 300)], quorum(Some(20), true)),
            // The membership is not known yet.
            (0, &[], quorum(None, false)),
        ];
        let ms = Duration::from_millis;
        let begun = Instant::now();
        let now = begun + ms(1000);
        for (voters, grants, expected) in table {
            let made = grants.iter().map(|(age, lease)| LeaseGrant {
                term: 1,
                sent: now - ms(*age),
                lease: ms(*lease),
            });
            let found = Quorum::of(*voters, made.collect(), ms(300), now);
            assert_eq!(found, *expected, "{voters} {grants:?}");
        }
    }

    /// Converts the voter's lease to the leader's clock for several ratios of clock rates.
    #[test]
    fn a_read_lease_ends_before_the_grant_of_the_fastest_tolerated_clock() {
        for lease_ms in [20, 151, 300, 120_000] {
            let lease = Duration::from_millis(lease_ms);
            for (leader, voter) in [(1, 1), (1, 2), (1000, 1999), (2, 1), (1_000_000, 1_000_500)] {
                let grant = lease * leader / voter;
                assert!(read_lease(lease) <= grant, "{lease:?} {leader} {voter}");
            }
        }
    }
}
