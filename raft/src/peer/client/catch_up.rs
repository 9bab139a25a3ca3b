//! A leader's care for replicas that are far behind: it sends them its snapshot, keeps the entries that follow it for a while,
//! and limits the rate at which they get them. What the replica does with a snapshot is `group::install`'s.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::link::Link;
use crate::env::DEAD_AFTER;
use crate::log::Log;
use crate::log::format::snapshot;
use crate::peer::wire::codec::{self, SnapshotPart};
use crate::peer::wire::frame::Kind;
use crate::storage::entry::TypeConfig;
use crate::types::EntryId;

/// Heartbeats wait behind a part.
const PART_BYTES: usize = 128 << 10;
/// A replica that got a snapshot has started again within this time.
const BACK_WITHIN: Duration = Duration::from_secs(10);
/// The rate of a replica that lacks fewer bytes is not limited.
const NEAR_BYTES: u64 = 32 << 20;
/// Without a commit for so long there are no writes to be spared, or they wait for this very replica.
const COMMITS_STAND_AFTER: Duration = Duration::from_millis(100);
const BURST_BYTES: f64 = (4 << 20) as f64;

pub(crate) struct CatchUp {
    pub log: Log,
    bytes_per_second: u64,
    /// When a replica last took a part of the snapshot.
    sent: Mutex<Option<Instant>>,
    /// Streams of entries before this index end: they have kept a purge waiting for too long.
    first_served: AtomicU64,
}

impl CatchUp {
    pub fn new(log: Log, bytes_per_second: u64) -> CatchUp {
        CatchUp {
            log,
            bytes_per_second,
            sent: Mutex::default(),
            first_served: AtomicU64::default(),
        }
    }

    /// Whether a replica is about to ask for the entries behind the snapshot.
    pub fn expects_replica(&self) -> bool {
        let sent = self.sent.lock();
        sent.is_some_and(|sent| sent.elapsed() < BACK_WITHIN)
    }

    pub fn serve_from(&self, index: u64) {
        self.first_served.store(index, Ordering::Relaxed);
    }

    pub(crate) fn serves(&self, matched: u64) -> bool {
        matched >= self.first_served.load(Ordering::Relaxed)
    }

    /// Sends the snapshot as the leader of `term`, from where the other node says that it stands.
    pub(crate) async fn send_snapshot(&self, link: &Link, term: u64) -> Result<(), String> {
        let snapshot = self
            .log
            .snapshot()
            .await
            .map_err(|error| error.to_string())?;
        let snapshot = snapshot.ok_or("both copies of the snapshot are damaged")?;
        let (id, bytes) = (snapshot.mark.id, snapshot::encode(&snapshot));
        let mut part = SnapshotPart {
            term,
            id,
            total: bytes.len() as u64,
            offset: 0,
        };
        while part.offset < part.total {
            let rest = &bytes[part.offset as usize..];
            let request = codec::encode_snapshot(&part, &rest[..rest.len().min(PART_BYTES)]);
            let answer = timeout(DEAD_AFTER, link.ask(Kind::Snapshot, &request)).await;
            let answer = answer
                .map_err(|late| late.to_string())?
                .map_err(|error| error.to_string())?;
            part.offset =
                codec::decode_snapshot_answer(&answer).map_err(|error| error.to_string())?;
            *self.sent.lock() = Some(Instant::now());
            sleep(Duration::from_secs_f64(
                request.len() as f64 / self.bytes_per_second as f64,
            ))
            .await;
        }
        Ok(())
    }

    /// The same requests, no faster than a replica may gain on this leader.
    pub(crate) fn limited<S>(
        self: Arc<CatchUp>,
        requests: S,
    ) -> impl Stream<Item = S::Item> + Send + Unpin
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin,
    {
        let limit = RateLimit::new(self.bytes_per_second, Instant::now());
        Box::pin(stream::unfold(
            (self, requests, limit),
            |(this, mut requests, mut limit)| async move {
                let request = requests.next().await?;
                if let Some(last) = request.entries.last() {
                    let lag = || this.log.end_position().saturating_sub(last.end());
                    while !limit.allows(lag(), this.log.committed(), Instant::now()) {
                        sleep(Duration::from_millis(5)).await;
                    }
                }
                Some((request, (this, requests, limit)))
            },
        ))
    }
}

/// Limits how fast a lag shrinks, and not the bytes that are sent: so a replica arrives at any rate of writes.
struct RateLimit {
    bytes_per_second: f64,
    /// The smallest lag that was allowed at the last look; `None`: any. It never rises: lost ground is made up at full speed.
    allowed: Option<f64>,
    looked: Instant,
    /// The newest commit, and when it was first seen.
    commit: (Option<EntryId>, Instant),
}

impl RateLimit {
    fn new(bytes_per_second: u64, now: Instant) -> RateLimit {
        RateLimit {
            bytes_per_second: bytes_per_second as f64,
            allowed: None,
            looked: now,
            commit: (None, now),
        }
    }

    /// Whether a request may go that leaves the replica with this lag.
    fn allows(&mut self, lag: u64, committed: Option<EntryId>, now: Instant) -> bool {
        if committed != self.commit.0 {
            self.commit = (committed, now);
        }
        let is_free = lag < NEAR_BYTES || now - self.commit.1 > COMMITS_STAND_AFTER;
        let gained =
            (now - std::mem::replace(&mut self.looked, now)).as_secs_f64() * self.bytes_per_second;
        let least = lag as f64 - BURST_BYTES;
        let before = self.allowed.unwrap_or(least);
        self.allowed = (!is_free).then(|| least.clamp(before - gained, before));
        self.allowed.is_none_or(|allowed| lag as f64 >= allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_shrinks_at_the_rate_while_the_group_commits_without_the_replica() {
        // MiB written each 10 ms, whether they are committed: seconds until 132 MiB are sent at 10 MiB a second.
        for (written, commits, expected) in [(0, true, 10), (1, true, 10), (0, false, 0)] {
            let start = Instant::now();
            let (mut limit, mut lag, mut step) = (RateLimit::new(10 << 20, start), 132, 0);
            while lag > 0 {
                (step, lag) = (step + 1, lag + written);
                let committed = commits.then_some(EntryId {
                    term: 1,
                    index: step,
                });
                let now = start + Duration::from_millis(10 * step);
                while lag > 0 && limit.allows((lag - 1) << 20, committed, now) {
                    lag -= 1;
                }
            }
            assert_eq!((step + 50) / 100, expected, "{written} {commits}");
        }
    }
}
