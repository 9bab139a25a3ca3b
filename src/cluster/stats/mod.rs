//! Per-node statistics for operators: send results, write unavailability and leader changes.

pub(crate) mod metrics;
pub(super) mod send_times;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_raft::View;
use serde::{Deserialize, Serialize};
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, sleep};

use self::metrics::Metrics;
use self::send_times::SendTimes;
use crate::api::{AckStatus, ClientResponse, Refusal};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The names of the send results, in the order of their counters.
const RESULTS: [&str; 6] = [
    "SEND_OK",
    "FLUSH_SLAVE_TIMEOUT",
    "SLAVE_NOT_AVAILABLE",
    "REFUSED",
    "UNKNOWN",
    "OTHER",
];

/// The failure reason for sends with an unknown outcome. Unlike refused sends, they may be stored.
pub(crate) const UNKNOWN: &str = "unknown";
const REASONS: [&str; 5] = [
    "in_sync_replicas_not_enough",
    "disk_full",
    "busy",
    "invalid",
    UNKNOWN,
];
const REASON_CHARS_MAX: usize = 300;

/// The number of sends that failed for one reason, with the latest example.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RefusalCount {
    /// The category of the failure, such as `disk_full` or `unknown`.
    pub reason: String,
    /// The number of failed sends since the process started.
    pub count: u64,
    /// The error message of the latest failure.
    pub why: Option<String>,
    /// The time since the latest failure, in ms.
    pub age_ms: Option<u64>,
}

/// The statistics of one node since its process started.
#[derive(Default)]
pub(crate) struct Stats {
    pub send_times: SendTimes,
    unwritable_ms: AtomicU64,
    results: [AtomicU64; RESULTS.len()],
    refused: [AtomicU64; REASONS.len()],
    last_refused: [Mutex<Option<(Instant, String)>>; REASONS.len()],
    leader_changes: AtomicU64,
    /// The histograms for `/metrics`. They are set only if the metrics listener is enabled.
    pub metrics: OnceLock<Metrics>,
}

impl Stats {
    /// Counts a request that stores messages and that this node has served or refused.
    pub fn count_send(&self, outcome: Result<&ClientResponse, &Refusal>, took: Duration) {
        let result = match outcome.inspect_err(|refusal| self.refused(refusal)) {
            Ok(ClientResponse::Send(sent)) if sent.status == AckStatus::SlaveTimeout => 1,
            Ok(ClientResponse::Send(sent)) if sent.status == AckStatus::NoSlave => 2,
            Ok(_) => 0,
            Err(Refusal::NoQuorum(_) | Refusal::NotLeader { .. }) => 3,
            Err(Refusal::Unknown(_)) => 4,
            Err(_) => 5,
        };
        self.results[result].fetch_add(1, Ordering::Relaxed);
        self.send_times.add(took);
    }

    /// Counts a failed send by its reason.
    fn refused(&self, refusal: &Refusal) {
        let at = match refusal {
            Refusal::NoQuorum(_) | Refusal::NotLeader { .. } => 0,
            Refusal::DiskFull { .. } | Refusal::ReplicasFull => 1,
            Refusal::Busy(_) | Refusal::Unavailable(_) => 2,
            Refusal::Invalid { .. } | Refusal::NotHere(_) | Refusal::TooLarge { .. } => 3,
            Refusal::Unknown(_) => 4,
        };
        self.refused[at].fetch_add(1, Ordering::Relaxed);
        // Skip the update under contention, because any recent example will do.
        if let Some(mut last) = self.last_refused[at].try_lock() {
            *last = Some((
                Instant::now(),
                refusal.to_string().chars().take(REASON_CHARS_MAX).collect(),
            ));
        }
    }

    pub fn refusals(&self) -> Vec<RefusalCount> {
        let of = |at: usize| {
            let last = self.last_refused[at].lock();
            let (when, why) = last.clone().unzip();
            RefusalCount {
                reason: REASONS[at].to_string(),
                count: self.refused[at].load(Ordering::Relaxed),
                why,
                age_ms: when.map(|when| when.elapsed().as_millis() as u64),
            }
        };
        (0..REASONS.len()).map(of).collect()
    }

    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Returns the total time in which the group accepted no sends, as observed by this node.
    pub fn unwritable(&self) -> Duration {
        Duration::from_millis(self.unwritable_ms.load(Ordering::Relaxed))
    }

    /// Returns the number of sends by result.
    pub fn results(&self) -> BTreeMap<&'static str, u64> {
        let counts = self
            .results
            .iter()
            .map(|count| count.load(Ordering::Relaxed));
        RESULTS.into_iter().zip(counts).collect()
    }
}

/// Samples write availability and counts leader changes. Never returns.
pub(super) async fn watch(stats: Arc<Stats>, view: Receiver<View>, can_write: impl Fn() -> bool) {
    let mut last = Instant::now();
    let mut led = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let now = Instant::now();
        if !can_write() {
            let ms = (now - last).as_millis() as u64;
            stats.unwritable_ms.fetch_add(ms, Ordering::Relaxed);
        }
        last = now;
        let leader = view.borrow().last_leader;
        if std::mem::replace(&mut led, leader).is_some_and(|before| Some(before) != leader) {
            stats.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
    }
}
