//! The time that writes spend in each stage at the leader, and the log line for a slow write.
//!
//! Each log entry is one sample, which follows the entry's oldest write. The cost therefore does
//! not grow with the number of writes in an entry.
//!
//! The stages add up to the latency of that write. Replication runs concurrently with the leader's
//! append and fsync, so its stage is only the time that remains after them. If the followers commit
//! an entry first, the leader's append or fsync counts until the commit.

use std::time::Duration;

use prometheus::Histogram;
use quorumlog_limits::LogRateLimit;
use quorumlog_raft::timeline::{Milestone, Timeline};
use tokio::time::Instant;

use super::metrics::{DISK_SECONDS, histogram};

/// The names of the stages, in the order in which a write passes them.
const STAGES: [&str; 6] = [
    "queue",
    "append",
    "fsync",
    "replication",
    "apply",
    "response",
];
/// The latency from which a write causes a rate-limited warning.
const WARN_FROM: Duration = Duration::from_millis(100);
/// The latency from which a write without a warning causes a debug line.
const DEBUG_FROM: Duration = Duration::from_millis(50);
/// Background work is named if it has run for one part in this many of a write's latency.
const WORK_FRACTION: u32 = 10;

/// The stage histograms of one node.
pub(crate) struct WriteStages {
    timeline: Timeline,
    /// The latency from the proposal of an entry until it is applied, in seconds.
    pub commits: Histogram,
    seconds: [Histogram; STAGES.len()],
    lines: LogRateLimit,
    /// The stage and the background work of each warning.
    #[cfg(test)]
    pub warnings: parking_lot::Mutex<Vec<(&'static str, String)>>,
}

/// The times of one applied entry, in ascending order.
pub(crate) struct EntryTimes {
    /// The time at which this node received the entry's oldest write.
    arrived: Instant,
    proposed: Instant,
    written: Instant,
    flushed: Instant,
    committed: Instant,
    applied: Instant,
}

impl WriteStages {
    pub fn new(timeline: Timeline) -> WriteStages {
        WriteStages {
            timeline,
            commits: histogram(DISK_SECONDS),
            seconds: STAGES.map(|_| histogram(DISK_SECONDS)),
            lines: LogRateLimit::new(),
            #[cfg(test)]
            warnings: Default::default(),
        }
    }

    /// Returns the name of each stage with its histogram, in seconds.
    pub fn histograms(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        STAGES.into_iter().zip(&self.seconds)
    }

    /// Returns the times of the entry at `index`, which has just been applied.
    pub fn times_of(&self, index: u64, arrived: Instant, proposed: Instant) -> EntryTimes {
        let reached = |milestone, latest: Instant| {
            let time = self.timeline.reached(milestone, index);
            time.map_or(latest, |time| time.max(proposed).min(latest))
        };
        let applied = reached(Milestone::Applied, Instant::now());
        let committed = reached(Milestone::Committed, applied);
        let flushed = reached(Milestone::Flushed, committed);
        let written = reached(Milestone::Written, flushed);
        EntryTimes {
            arrived,
            proposed,
            written,
            flushed,
            committed,
            applied,
        }
    }

    /// Records an entry whose outcomes have just been delivered. `policy_wait` is the time for
    /// which the acknowledgement policy has waited for further replicas after apply.
    pub fn record(&self, times: &EntryTimes, policy_wait: Duration) {
        self.commits
            .observe((times.applied - times.proposed).as_secs_f64());
        let stages = [
            times.proposed - times.arrived,
            times.written - times.proposed,
            times.flushed - times.written,
            times.committed - times.flushed + policy_wait,
            times.applied - times.committed,
            times.applied.elapsed().saturating_sub(policy_wait),
        ];
        for (seconds, took) in self.seconds.iter().zip(stages) {
            seconds.observe(took.as_secs_f64());
        }
        self.log_if_slow(times.arrived, stages);
    }

    fn log_if_slow(&self, arrived: Instant, stages: [Duration; STAGES.len()]) {
        let total: Duration = stages.iter().sum();
        if total < DEBUG_FROM {
            return;
        }
        let named = || stages.into_iter().zip(STAGES);
        let (_, stage) = named().max().expect("there are stages");
        let total_ms = total.as_millis() as u64;
        // The macros evaluate their fields only if the line is enabled.
        let background = || {
            let all = self.timeline.work_since(arrived).into_iter();
            let long = all.filter(|(_, took)| *took >= total / WORK_FRACTION);
            list(long.map(|(work, took)| (took, work.name())))
        };
        if total >= WARN_FROM
            && let Some(suppressed) = self.lines.allow()
        {
            tracing::warn!(
                target: "slow_write",
                total_ms, stage, stages = list(named()), background = background(), suppressed,
                "slow write; see \"Why is my broker busy?\" in docs/guides/monitoring.md"
            );
            #[cfg(test)]
            self.warnings.lock().push((stage, background()));
        } else {
            tracing::debug!(
                target: "slow_write",
                total_ms, stage, stages = list(named()), background = background(),
                "slow write"
            );
        }
    }
}

/// Formats named durations as `roll 80 ms, scrub 12 ms`, or as `none`.
fn list(times: impl Iterator<Item = (Duration, &'static str)>) -> String {
    times
        .map(|(took, name)| format!("{name} {} ms", took.as_millis()))
        .reduce(|list, item| format!("{list}, {item}"))
        .unwrap_or_else(|| "none".into())
}
