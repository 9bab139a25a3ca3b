//! This node's reading of the group's two clocks.
//!
//! *Log time* measures durations: delay levels, locks, invisible times, transaction checks, write
//! deadlines and the age of segments. The leader stamps each entry with it. Between entries, a node
//! estimates log time from its monotonic clock, and a follower keeps its estimate in step with the
//! leader's. An estimate is never before the last applied entry, and a new leader applies all
//! committed entries before it serves. Log time therefore never goes backward in the log, and no
//! system clock affects it.
//!
//! If a leader finds no voter with an estimate, it resumes log time from the last entry and starts
//! a new *generation*. Downtime thus makes a delay late, never early. A node that kept running
//! behind a partition has counted the downtime. It discards that estimate when it applies the new
//! generation, so log time does not jump if this node leads later.
//!
//! *Group wall time* is log time plus a replicated offset. Every timestamp that a client sends or
//! receives uses it. Only a log entry changes the offset.
//!
//! The `timekeeping` task initializes and corrects both clocks. The scheme assumes that monotonic
//! clocks run at about the same rate.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_runtime::env;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{ClockState, Deadline, Store};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;

/// The difference in ms between a node's system clock and group wall time above which the node logs
/// a warning and the group is degraded.
pub(crate) const SKEW_WARNING_MS: u64 = 5_000;

/// Log time and group wall time on this node.
pub(crate) struct GroupClock {
    system: Arc<dyn env::Clock>,
    store: Store,
    estimate: Mutex<Estimate>,
    known: SetOnce<()>,
}

/// A node's response to a peer's request for the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerTime {
    /// The node's estimate of log time, if it has one.
    pub log_time: Option<LogTime>,
    /// The node's system time in ms since the Unix epoch.
    pub system_ms: i64,
}

/// A reading of log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogTime {
    generation: u64,
    ms: i64,
}

/// The relation between log time and this machine's monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Estimate {
    generation: u64,
    /// Log time minus the machine's monotonic time (`boot_ms`), in ms.
    ahead_ms: i64,
}

impl Estimate {
    /// Returns the estimate after this node has seen the state `applied` at monotonic time
    /// `boot_ms`.
    fn after_apply(self, applied: &ClockState, boot_ms: i64) -> Estimate {
        let ahead_ms = applied.log_time_ms - boot_ms;
        if applied.generation > self.generation {
            let generation = applied.generation;
            return Estimate {
                generation,
                ahead_ms,
            };
        }
        let ahead_ms = ahead_ms.max(self.ahead_ms);
        Estimate { ahead_ms, ..self }
    }

    /// Returns the nearest estimate that agrees with a peer's reading, which was taken between the
    /// monotonic times `asked_ms` and `answered_ms`.
    fn after_response(self, peer: LogTime, asked_ms: i64, answered_ms: i64) -> Estimate {
        let lowest = peer.ms - answered_ms;
        let highest = peer.ms - asked_ms;
        Estimate {
            generation: peer.generation,
            ahead_ms: if peer.generation == self.generation {
                self.ahead_ms.min(highest).max(lowest)
            } else {
                lowest
            },
        }
    }
}

impl GroupClock {
    /// Creates a clock that runs from the last applied entry, and is not known yet.
    pub fn new(system: Arc<dyn env::Clock>, store: Store) -> GroupClock {
        GroupClock {
            system,
            store,
            estimate: Mutex::new(Estimate {
                generation: 0,
                ahead_ms: i64::MIN,
            }),
            known: SetOnce::new(),
        }
    }

    /// Returns this node's estimate of log time, and the state that the estimate includes.
    fn read(&self) -> (LogTime, ClockState) {
        let applied = self.store.clock();
        let mut estimate = self.estimate.lock();
        let boot_ms = self.system.boot_ms();
        *estimate = estimate.after_apply(&applied, boot_ms);
        let ms = if sabotage::on(Sabotage::ClockFollows) {
            // Fault injection: breaks the invariant that log time ignores system clock steps.
            self.system.wall_ms()
        } else {
            boot_ms + estimate.ahead_ms
        };
        let generation = estimate.generation;
        (LogTime { generation, ms }, applied)
    }

    /// Like [`GroupClock::read`], but returns `None` until the estimate is known and the state has
    /// reached its generation.
    fn read_current(&self) -> Option<(LogTime, ClockState)> {
        let (now, applied) = self.is_known().then(|| self.read())?;
        (now.generation == applied.generation).then_some((now, applied))
    }

    /// Returns log time in ms. It is never before the last applied entry.
    pub fn log_time_ms(&self) -> i64 {
        self.read().0.ms
    }

    /// Returns log time with its generation, as the base for deadlines.
    pub fn now(&self) -> Deadline {
        let LogTime { generation, ms } = self.read().0;
        let generation = generation as u32;
        Deadline { generation, ms }
    }

    /// Returns the time until `deadline`, or `None` if this node cannot compare it with its own
    /// estimate.
    pub fn time_until(&self, deadline: Deadline) -> Option<Duration> {
        let now = self.is_known().then(|| self.now())?;
        let left_ms = deadline.ms.saturating_sub(now.ms).max(0);
        (now.generation == deadline.generation).then(|| Duration::from_millis(left_ms as u64))
    }

    /// Returns group wall time in ms since the Unix epoch. A node that has not learned it yet
    /// returns its system time. Such a node proposes no write.
    pub fn wall_time_ms(&self) -> i64 {
        let known = self.known_wall_time_ms();
        known.unwrap_or_else(|| self.system.wall_ms())
    }

    fn known_wall_time_ms(&self) -> Option<i64> {
        let (now, applied) = self.read_current()?;
        Some(now.ms.saturating_add(applied.wall_offset_ms))
    }

    /// Returns this machine's system time minus group wall time in ms, or `None` if this node has
    /// not learned group wall time yet.
    pub fn skew_ms(&self) -> Option<i64> {
        let wall_time_ms = self.known_wall_time_ms()?;
        Some(self.system.wall_ms().saturating_sub(wall_time_ms))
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

    /// Returns the response to a peer's request for the time.
    pub fn peer_time(&self) -> PeerTime {
        PeerTime {
            log_time: self.read_current().map(|(now, _)| now),
            system_ms: self.system.wall_ms(),
        }
    }

    /// Adopts the log time that a peer has just returned for a request sent at monotonic time
    /// `asked_ms`. Returns `false` and changes nothing if the peer's generation has ended.
    pub(super) fn adopt(&self, peer: LogTime, asked_ms: i64) -> bool {
        if peer.generation < self.store.clock().generation {
            return false;
        }
        let mut estimate = self.estimate.lock();
        *estimate = estimate.after_response(peer, asked_ms, self.system.boot_ms());
        drop(estimate);
        self.set_known();
        true
    }

    /// Carries the estimate into the generation that this leader is about to propose. Otherwise log
    /// time would lose the time that the commit takes.
    pub(super) fn prepare_generation(&self) {
        let (_, applied) = self.read();
        self.estimate.lock().generation = applied.generation + 1;
    }

    /// Marks this node's estimate of log time as initialized.
    pub(super) fn set_known(&self) {
        // The call fails only if the estimate is already known.
        let _ = self.known.set(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate((generation, ahead_ms): (u64, i64)) -> Estimate {
        Estimate {
            generation,
            ahead_ms,
        }
    }

    #[test]
    fn an_applied_entry_is_a_lower_bound_and_a_new_generation_replaces_the_estimate() {
        // Columns: generation and log time of the entry, expected estimate. At monotonic time 100,
        // this node estimates log time 600 in generation 2.
        for (generation, log_time_ms, expected) in [
            (2, 300, (2, 500)),
            (2, 900, (2, 800)),
            // This node replays entries of an earlier generation.
            (1, 300, (2, 500)),
            // The other nodes restarted without this node, and did not count their downtime.
            (3, 300, (3, 200)),
        ] {
            let applied = ClockState {
                log_time_ms,
                generation,
                ..ClockState::default()
            };
            let after = estimate((2, 500)).after_apply(&applied, 100);
            assert_eq!(after, estimate(expected), "{applied:?}");
        }
    }

    #[test]
    fn a_response_moves_the_estimate_only_as_far_as_it_proves_an_error() {
        // Columns: generation and log time of the response, expected estimate. The request took
        // from monotonic time 100 to 120, which this node estimates as log time 600 to 620.
        for (generation, ms, expected) in [
            (2, 600, (2, 500)),
            (2, 620, (2, 500)),
            (2, 650, (2, 530)),
            (2, 570, (2, 470)),
            (3, 610, (3, 490)),
        ] {
            let peer = LogTime { generation, ms };
            let after = estimate((2, 500)).after_response(peer, 100, 120);
            assert_eq!(after, estimate(expected), "{peer:?}");
        }
    }
}
