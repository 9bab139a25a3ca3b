//! This node's estimate of log time, the replicated clock of the group.
//!
//! The leader stamps each entry with its estimate, and only applied entries advance the time of the
//! replicated state. Between entries, a node adds a fixed offset to its monotonic clock. A node
//! establishes and maintains that offset as follows (see `joining`):
//!
//! 1. After its start, the node asks its peers for their time. If a peer knows log time, the node
//!    adopts that value.
//! 2. If no peer knows it, because a majority has restarted, the leader takes the median system
//!    time of a majority. It then renews all queue locks, because log time may have jumped.
//! 3. Until then the node proposes no client write.
//! 4. Afterwards the node slews its estimate toward its system clock by 1 ms per second.
//!
//! The estimate is never earlier than the last applied entry, and a new leader applies all
//! committed entries before it serves. Log time therefore never goes backward across a leader
//! change. While any node of a majority keeps running, a wrong system clock cannot make log time
//! jump, so it cannot fire timers early or expire locks. The scheme assumes that monotonic clocks
//! run at about the same rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use quorumlog_raft::env;
use quorumlog_raft::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;

use crate::store::Store;

/// An estimator of log time.
pub(crate) struct Clock {
    system: Arc<dyn env::Clock>,
    store: Store,
    /// Log time minus the machine's monotonic time (`boot_ms`), in ms.
    ahead_ms: AtomicI64,
    known: SetOnce<()>,
}

/// A node's response to a peer's request for the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerTime {
    /// Log time in ms since the Unix epoch, if the node knows it.
    state_ms: Option<i64>,
    wall_ms: i64,
}

/// The source from which a starting node takes log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitialTime {
    /// A peer knows log time. Holds that time in ms since the Unix epoch.
    FromPeer(i64),
    /// No node of a majority knows log time. Holds the median of their system clocks.
    FromSystemClocks(i64),
    Undecided,
}

impl Clock {
    pub fn new(system: Arc<dyn env::Clock>, store: Store) -> Clock {
        Clock {
            system,
            store,
            ahead_ms: AtomicI64::new(i64::MIN / 2),
            known: SetOnce::new(),
        }
    }

    /// Returns log time in ms since the Unix epoch. It is never before the last applied entry.
    pub fn log_time_ms(&self) -> i64 {
        if sabotage::on(Sabotage::ClockFollows) {
            // Fault injection: breaks the invariant that log time ignores system clock steps.
            return self.system.wall_ms();
        }
        let boot_ms = self.system.boot_ms();
        let applied_ahead_ms = self.store.clock().log_time_ms - boot_ms;
        boot_ms
            + self
                .ahead_ms
                .fetch_max(applied_ahead_ms, Ordering::Relaxed)
                .max(applied_ahead_ms)
    }

    /// Returns group wall time in ms since the Unix epoch.
    pub fn wall_time_ms(&self) -> i64 {
        self.log_time_ms() + self.store.clock().wall_offset_ms
    }

    /// Returns whether this node's estimate of log time is initialized, so that entries may be
    /// stamped with it.
    pub fn is_known(&self) -> bool {
        self.known.initialized()
    }

    /// Waits until this node's estimate of log time is initialized.
    pub async fn becomes_known(&self) {
        self.known.wait().await;
    }

    pub fn peer_time(&self) -> PeerTime {
        PeerTime {
            state_ms: self.is_known().then(|| self.log_time_ms()),
            wall_ms: self.system.wall_ms(),
        }
    }

    pub(super) fn set(&self, now_ms: i64) {
        let ahead_ms = now_ms - self.system.boot_ms();
        self.ahead_ms.fetch_max(ahead_ms, Ordering::Relaxed);
    }

    /// Marks this node's estimate of log time as initialized. Panics if it is called twice.
    pub(super) fn set_known(&self) {
        self.known
            .set(())
            .expect("the clock is initialized only once");
    }

    /// Chooses the initial log time from the peers' responses so far.
    pub(super) fn initial_time(
        &self,
        leads: bool,
        voters: usize,
        others: &[PeerTime],
    ) -> InitialTime {
        initial_time(leads, voters, self.system.wall_ms(), others)
    }

    /// Slews the estimate by 1 ms toward the system clock. Returns system time minus log time, in
    /// ms.
    pub(super) fn adjust(&self) -> i64 {
        let skew_ms = self.system.wall_ms() - self.log_time_ms();
        self.ahead_ms.fetch_add(skew_ms.signum(), Ordering::Relaxed);
        skew_ms
    }
}

/// Chooses the initial log time. Only the leader falls back to system clocks, so the group gets a
/// single new time.
fn initial_time(leads: bool, voters: usize, wall_ms: i64, others: &[PeerTime]) -> InitialTime {
    if let Some(known_ms) = others.iter().filter_map(|other| other.state_ms).max() {
        return InitialTime::FromPeer(known_ms);
    }
    let mut walls: Vec<i64> = others.iter().map(|other| other.wall_ms).collect();
    walls.push(wall_ms);
    if !leads || walls.len() <= voters / 2 {
        return InitialTime::Undecided;
    }
    walls.sort_unstable();
    InitialTime::FromSystemClocks(walls[(walls.len() - 1) / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_node_prefers_a_peers_log_time_to_system_clocks() {
        let running = |state_ms| PeerTime {
            state_ms: Some(state_ms),
            wall_ms: 9_000,
        };
        let restarted = |wall_ms| PeerTime {
            state_ms: None,
            wall_ms,
        };
        let table: [(_, _, &[PeerTime], _); 9] = [
            // Columns: whether this node is the leader, voters, peer responses, expected result.
            // The local system time is 500.
            (true, 1, &[], InitialTime::FromSystemClocks(500)),
            (true, 3, &[], InitialTime::Undecided),
            (
                true,
                3,
                &[restarted(900)],
                InitialTime::FromSystemClocks(500),
            ),
            (
                true,
                3,
                &[restarted(100)],
                InitialTime::FromSystemClocks(100),
            ),
            (
                true,
                3,
                &[restarted(900), restarted(700)],
                InitialTime::FromSystemClocks(700),
            ),
            (true, 3, &[running(50)], InitialTime::FromPeer(50)),
            (
                false,
                3,
                &[restarted(900), restarted(700)],
                InitialTime::Undecided,
            ),
            (
                false,
                3,
                &[restarted(900), running(50)],
                InitialTime::FromPeer(50),
            ),
            (
                false,
                3,
                &[running(60), running(50)],
                InitialTime::FromPeer(60),
            ),
        ];
        for (leads, voters, others, expected) in table {
            assert_eq!(
                initial_time(leads, voters, 500, others),
                expected,
                "{leads} {voters} {others:?}"
            );
        }
    }
}
