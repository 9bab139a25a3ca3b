//! What the voters' promises to their leader are worth now.
//!
//! openraft has such a figure, too, but may credit the answer to an old request with the time at which a newer one
//! was sent: a leader that was replaced meanwhile then seems to have a majority.

use std::time::Duration;

use openraft::metrics::RaftMetrics;
use tokio::time::Instant;

use crate::group::config::RaftConfig;
use crate::group::status;
use crate::peer::{LeaseGrant, Links};
use crate::storage::entry::TypeConfig;
use crate::types::NodeId;

/// How many times as fast as another node's the monotonic clock of a node may run, for reads of the newest state
/// to be right. Kernels correct a clock by 0.05 % at most.
const CLOCK_RATES_MAX: u32 = 2;

/// How long after a message that a voter answered the leader may answer reads on its promise. The voter refuses its
/// vote to others for a whole `lease` after it, but by its own clock: one that runs up to [`CLOCK_RATES_MAX`] times
/// as fast as the leader's is done after that part of the leader's lease.
pub(crate) fn read_lease(lease: Duration) -> Duration {
    lease / CLOCK_RATES_MAX
}

/// What is left of the voters' promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quorum {
    /// Time since the newest message was *sent* that a majority has answered. `None`: none was.
    pub since: Option<Duration>,
    /// A majority votes for nobody else now, by any clock that is allowed: no other node leads.
    pub has_majority_lease: bool,
}

impl Quorum {
    /// Of the promises of `voters` to this node as the leader of its term.
    pub(crate) fn now(
        config: &RaftConfig,
        links: &Links,
        metrics: &RaftMetrics<TypeConfig>,
        voters: &[NodeId],
    ) -> Quorum {
        let (term, lease) = (metrics.current_term, config.timers.election_max);
        let now = Instant::now();
        // This node keeps its own vote for a lease after openraft's figure, right or not.
        let own = || {
            let acked = metrics.last_quorum_acked.as_ref()?;
            let sent = now - status::age(**acked);
            Some(LeaseGrant { term, sent, lease })
        };
        let promise = |voter: &NodeId| {
            if *voter == config.node {
                own()
            } else {
                links.get(*voter)?.lease_grant(term)
            }
        };
        let promises = voters.iter().filter_map(promise).collect();
        Quorum::of(voters.len(), promises, lease, now)
    }

    /// From the newest promise of each voter that gave one, the leader's own among them. `lease` is the leader's: it
    /// relies on no promise for longer, whatever a voter says.
    fn of(voters: usize, mut promises: Vec<LeaseGrant>, lease: Duration, now: Instant) -> Quorum {
        let majority = voters / 2 + 1;
        let age = |promise: &LeaseGrant| now.saturating_duration_since(promise.sent);
        promises.sort_unstable_by_key(age);
        let bound = promises
            .iter()
            .filter(|promise| age(promise) < read_lease(promise.lease.min(lease)));
        Quorum {
            since: promises.get(majority - 1).map(age),
            has_majority_lease: bound.count() >= majority,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_bound_for_half_of_the_shorter_lease_after_the_message_it_answered() {
        let quorum = |since: Option<u64>, has_majority_lease| Quorum {
            since: since.map(Duration::from_millis),
            has_majority_lease,
        };
        // Voters; ages and leases of their promises in ms. The leader's own lease is 300 ms.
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
            // A shorter lease of a voter ends sooner, a longer one does not help.
            (3, &[(49, 100), (0, 300)], quorum(Some(49), true)),
            (3, &[(50, 100), (0, 300)], quorum(Some(50), false)),
            (3, &[(150, 9000), (0, 300)], quorum(Some(150), false)),
            // Who answered last is not always who is bound.
            (3, &[(60, 100), (90, 300), (0, 300)], quorum(Some(60), true)),
            (4, &[(10, 300), (0, 300)], quorum(None, false)),
            (
                5,
                &[(10, 300), (0, 300), (200, 300)],
                quorum(Some(200), false),
            ),
            (5, &[(10, 300), (0, 300), (20, 300)], quorum(Some(20), true)),
            // Not known yet.
            (0, &[], quorum(None, false)),
        ];
        let ms = Duration::from_millis;
        let begun = Instant::now();
        let now = begun + ms(1000);
        for (voters, promises, expected) in table {
            let made = promises.iter().map(|(age, lease)| LeaseGrant {
                term: 1,
                sent: now - ms(*age),
                lease: ms(*lease),
            });
            let found = Quorum::of(*voters, made.collect(), ms(300), now);
            assert_eq!(found, *expected, "{voters} {promises:?}");
        }
    }

    /// The voter's promise, by the leader's clock, in µs: what it lasts by its own, and how much faster that runs.
    #[test]
    fn a_read_lease_ends_before_the_promise_of_the_fastest_voter_that_is_allowed() {
        for lease_ms in [20, 151, 300, 120_000] {
            let lease = Duration::from_millis(lease_ms);
            for (leader, voter) in [(1, 1), (1, 2), (1000, 1999), (2, 1), (1_000_000, 1_000_500)] {
                let promise = lease * leader / voter;
                assert!(read_lease(lease) <= promise, "{lease:?} {leader} {voter}");
            }
        }
    }
}
