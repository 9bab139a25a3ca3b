//! The brief leadership of a witness, which passes its tail to a data node.
//!
//! # Steps
//!
//! 1. The witness has no election timer. It waits until the data nodes have had their turn.
//! 2. It campaigns only if a data voter lacks entries that the tail can supply.
//! 3. As the leader it proposes nothing. It transfers leadership once a data voter has its log.
//! 4. If replication makes no progress, it resigns and pauses. Its heartbeats would otherwise keep
//!    the voters from electing a data node that the witness cannot dial.
//!
//! # Safety
//!
//! These are ordinary Raft elections. The steps decide only when they take place. The witness
//! resigns by giving its vote of the next term to a candidate that does not exist.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::{Instant, sleep};

use super::observer::Observer;
use crate::group::leadership::connectivity::Connectivity;
use crate::group::leadership::transfer::{Reason, Transfers};
use crate::peer::Activity;
use crate::storage::forced_vote::resign;
use crate::types::{Role, View};

/// Interval at which a leading witness looks for a successor.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of leases without progress after which a leading witness resigns.
const STALLED_LEASES: u32 = 4;

/// Returns whether the replication has made no progress for `limit` since the election.
///
/// A request that was sent within that time may finish, however large it is. Its stream fails if
/// the bytes stop moving. Later requests do not count, or retries would postpone the end forever.
fn is_stalled(voters: &[Activity], elected: Instant, limit: Duration, now: Instant) -> bool {
    let answers = voters.iter().filter_map(|voter| voter.answered);
    let deadline = answers.fold(elected, Instant::max) + limit;
    let mut in_flight = voters.iter().filter_map(|voter| voter.oldest_sent);
    now >= deadline && in_flight.all(|sent| sent >= deadline)
}

/// Ends each term in which this witness leads.
pub(crate) struct WitnessLeadership {
    pub connectivity: Arc<Connectivity>,
    pub transfers: Arc<Transfers>,
    pub observer: Arc<Observer>,
}

impl WitnessLeadership {
    /// Runs until the Raft core stops.
    pub async fn run(self) {
        let mut views = self.connectivity.view.clone();
        while views
            .wait_for(|view| view.role == Role::Leader)
            .await
            .is_ok()
        {
            self.lead(self.view().term).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    fn lease(&self) -> Duration {
        self.connectivity.config.timers.election_max
    }

    fn view(&self) -> View {
        self.connectivity.view.borrow().clone()
    }

    fn activities(&self) -> Vec<Activity> {
        let voters = self.view().voters.into_iter();
        let links = voters.filter_map(|voter| self.connectivity.links.get(voter));
        links.map(|link| *link.activity.lock()).collect()
    }

    /// Performs the steps 3 and 4. Returns when this node no longer leads in `term`.
    async fn lead(&self, term: u64) {
        if sabotage::on(Sabotage::WitnessKeepsLeading) {
            return;
        }
        if sabotage::on(Sabotage::WitnessAcceptsWrite) {
            // Fault injection: leaves time for a write to arrive.
            sleep(self.lease()).await;
        }
        let elected = Instant::now();
        let limit = STALLED_LEASES * self.lease();
        while !is_stalled(&self.activities(), elected, limit, Instant::now()) {
            let view = self.view();
            if (view.role, view.term) != (Role::Leader, term) {
                return;
            }
            if view.ready && self.transfers.run(Reason::Witness).await.is_ok() {
                return;
            }
            // openraft ends a failed transfer with the election timer, which a witness lacks.
            if self.transfers.has_started(term) {
                return resign(&self.connectivity.raft, term).await;
            }
            sleep(POLL_INTERVAL).await;
        }
        tracing::warn!(
            "this witness resigns, because no data node can take over the leadership. Start the \
             data nodes, and check their disks and network paths"
        );
        self.observer.record_resignation();
        resign(&self.connectivity.raft, term).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_in_flight_postpones_the_resignation_but_a_retry_does_not() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // The election is at 10 s, and the limit is 2 s.
        for (answered, oldest_sent, now, expected) in [
            (None, None, 11, false),
            (None, None, 12, true),
            (Some(3), None, 11, false),
            (Some(20), None, 21, false),
            (Some(20), Some(21), 60, false),
            (Some(20), Some(22), 23, true),
        ] {
            let voter = Activity {
                stream: 1,
                answered: answered.map(at),
                oldest_sent: oldest_sent.map(at),
                ..Activity::default()
            };
            let voters = [voter, Activity::default()];
            let found = is_stalled(&voters, at(10), Duration::from_secs(2), at(now));
            assert_eq!(found, expected, "{answered:?} {oldest_sent:?} {now}");
        }
    }
}
