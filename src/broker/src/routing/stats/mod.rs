//! Statistics for operators: send results, latencies, write downtime and leader changes.

pub mod downtime;
mod last_client;
pub(crate) mod metrics;
pub mod results;
pub(super) mod send_times;
pub(crate) mod stages;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use quorumlog_raft::View;
use quorumlog_runtime::timing::TimeCounter;
use quorumlog_store::WriteOutcome;
use tokio::sync::watch::Receiver;

use self::last_client::LastClient;
use self::metrics::Metrics;
use self::results::SendResults;
use self::send_times::SendTimes;
use super::write::Write;

/// The statistics of one node since its process started.
#[derive(Default)]
pub(crate) struct Stats {
    /// The time that the write stream has spent on numbering writes, and on starting or forwarding
    /// them.
    pub(crate) stream_time: TimeCounter,
    /// The time spent on starting the writes that peers have forwarded.
    pub(crate) forwarded_time: TimeCounter,
    /// The latencies of the sends that this node served or refused.
    pub send_times: SendTimes,
    /// The results that this node returned to its producers, also for forwarded sends.
    pub send_results: SendResults,
    /// The failures of one-way requests, which no client receives.
    pub one_way_results: SendResults,
    pub last_client: LastClient,
    leader_changes: AtomicU64,
    /// The histograms for `/metrics`. They are set only if the metrics listener is enabled.
    pub metrics: OnceLock<Metrics>,
}

impl Stats {
    /// Counts the effect of an applied write.
    pub(crate) fn count_write(&self, write: Write, outcome: &WriteOutcome) {
        if let Some(metrics) = self.metrics.get() {
            metrics.written(&write, outcome);
        }
        if let Some(on_stored) = write.on_stored.filter(|_| outcome.is_stored()) {
            on_stored();
        }
    }

    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }
}

/// Counts leader changes until the Raft group stops.
pub(super) async fn count_leader_changes(stats: Arc<Stats>, mut view: Receiver<View>) {
    let mut led = view.borrow_and_update().last_leader;
    while view.changed().await.is_ok() {
        let leader = view.borrow_and_update().last_leader;
        if std::mem::replace(&mut led, leader).is_some_and(|before| Some(before) != leader) {
            stats.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
    }
}
