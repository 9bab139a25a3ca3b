//! Leader-side support for replicas that are far behind.
//!
//! The leader sends such a replica its snapshot, briefly retains the entries after the snapshot,
//! and limits the catch-up rate. `group::maintenance::install` is the replica's side.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use quorumlog_runtime::env::DEAD_AFTER;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::{Instant, sleep, timeout};

use super::fair_share::{self, NEAR_BYTES};
use super::link::Link;
use super::links::Links;
use super::pace::{Pace, RATE_INITIAL, Sample};
use crate::log::Log;
use crate::log::format::snapshot;
use crate::peer::wire::codec::{self, SnapshotPart};
use crate::peer::wire::frame::Kind;
use crate::storage::entry::AppendEntriesRequest;
use crate::types::{AppliedMark, EntryId, NodeId, Position, is_remote};

/// Size of one snapshot chunk in bytes. Other requests queue behind a chunk. The first chunk
/// must contain the whole applied mark, because a witness reads no other chunk.
const PART_BYTES: usize = 128 << 10;
/// Time within which a replica is expected to restart after receiving a snapshot.
const RESTART_WAIT: Duration = Duration::from_secs(10);
/// The rate limit of a replica that is catching up is lifted after this long without a commit:
/// either there are no writes to protect, or they are waiting for this replica.
const COMMIT_IDLE_AFTER: Duration = Duration::from_millis(100);
const BURST_BYTES: f64 = (4 << 20) as f64;

pub(crate) struct CatchUp {
    pub log: Log,
    /// The highest rate at which a replica may gain on the log.
    bytes_per_second: u64,
    /// The remaining time of each replica's catch-up, and the time of that estimate.
    estimates: Mutex<BTreeMap<NodeId, (Option<Duration>, Instant)>>,
    /// Time at which a replica last accepted a snapshot chunk.
    sent: Mutex<Option<Instant>>,
    /// The same time for remote replicas.
    sent_remotely: Mutex<Option<Instant>>,
    /// Replication streams whose replicas have not acknowledged this log index are aborted, because
    /// they have delayed a purge for too long.
    first_served: AtomicU64,
    /// The same limit for remote replicas, which may not delay a purge if disk space is short.
    first_served_remotely: AtomicU64,
}

impl CatchUp {
    pub fn new(log: Log, bytes_per_second: u64) -> CatchUp {
        CatchUp {
            log,
            bytes_per_second,
            estimates: Mutex::default(),
            sent: Mutex::default(),
            sent_remotely: Mutex::default(),
            first_served: AtomicU64::default(),
            first_served_remotely: AtomicU64::default(),
        }
    }

    /// Returns whether a replica recently received the snapshot and will need the entries after it.
    pub fn expects_replica(&self, includes_remote: bool) -> bool {
        let remotely = self.sent_remotely.lock().filter(|_| includes_remote);
        let sent = remotely.max(*self.sent.lock());
        sent.is_some_and(|sent| sent.elapsed() < RESTART_WAIT)
    }

    pub fn serve_from(&self, index: u64) {
        self.first_served.store(index, Ordering::Relaxed);
        self.serve_remote_replicas_from(index);
    }

    pub fn serve_remote_replicas_from(&self, index: u64) {
        self.first_served_remotely.store(index, Ordering::Relaxed);
    }

    pub(crate) fn serves(&self, node: NodeId, matched: u64) -> bool {
        let first = match is_remote(node) {
            true => &self.first_served_remotely,
            false => &self.first_served,
        };
        matched >= first.load(Ordering::Relaxed)
    }

    /// Sends the snapshot in chunks as the leader of `term`, resuming at the offset that the
    /// replica reports. An offer comes first, so that a replica which declines costs no disk read.
    pub(crate) async fn send_snapshot(&self, link: &Link, term: u64) -> io::Result<()> {
        if self.log.is_witness() && !sabotage::on(Sabotage::WitnessSendsSnapshot) {
            return Err(io::Error::other("a witness has no snapshot of the state"));
        }
        let describe = |mark: &AppliedMark, total: usize| SnapshotPart {
            term,
            id: mark.id,
            end: mark.end,
            retained: self.log.end_position().saturating_sub(mark.end),
            total: total as u64,
            offset: 0,
        };
        let mark = self.log.snapshot_mark();
        let mark = mark.ok_or_else(|| io::Error::other("there is no snapshot"))?;
        send_part(link, &describe(&mark, 0), &[]).await?;
        let snapshot = self.log.snapshot().await?;
        let snapshot =
            snapshot.ok_or_else(|| io::Error::other("both copies of the snapshot are damaged"))?;
        let bytes = snapshot::encode(&snapshot);
        let mut part = describe(&snapshot.mark, bytes.len());
        while part.offset < part.total {
            let rest = &bytes[part.offset as usize..];
            let chunk = &rest[..rest.len().min(PART_BYTES)];
            part.offset = send_part(link, &part, chunk).await?;
            let sent = match is_remote(link.target) {
                true => &self.sent_remotely,
                false => &self.sent,
            };
            *sent.lock() = Some(Instant::now());
            sleep(Duration::from_secs_f64(
                chunk.len() as f64 / self.bytes_per_second.min(RATE_INITIAL) as f64,
            ))
            .await;
        }
        Ok(())
    }

    /// Returns the estimated remaining time of a replica that is far behind and gains on the log.
    pub fn time_left(&self, node: NodeId) -> Option<Duration> {
        let (left, estimated) = *self.estimates.lock().get(&node)?;
        left.filter(|_| estimated.elapsed() < DEAD_AFTER)
    }

    /// Delays the `requests` on `link`, so that the lag shrinks no faster than its [`Pace`], and
    /// so that the other `links` get their share.
    pub(crate) fn limited<S>(
        self: Arc<CatchUp>,
        link: Arc<Link>,
        links: Links,
        requests: S,
    ) -> impl Stream<Item = S::Item> + Send + Unpin
    where
        S: Stream<Item = AppendEntriesRequest> + Send + Unpin,
    {
        let limit = RateLimit::new(self.bytes_per_second, Instant::now());
        Box::pin(stream::unfold(
            (self, link, links, requests, limit, None::<Pace>),
            |(this, link, links, mut requests, mut limit, mut pace)| async move {
                let request = requests.next().await?;
                if let Some((first, last)) = request.entries.first().zip(request.entries.last()) {
                    while !this.may_send(&link, &links, last.end(), &mut limit, &mut pace) {
                        sleep(Duration::from_millis(5)).await;
                    }
                    let (term, bytes) = (request.vote.leader_id.term, last.end() - first.position);
                    if let Some(pause) = fair_share::pause(&link, &links, term, bytes) {
                        sleep(pause).await;
                    }
                }
                Some((request, (this, link, links, requests, limit, pace)))
            },
        ))
    }

    /// Returns whether the log up to `end` may be sent on `link` now. `pace` exists while the
    /// replica is far behind.
    fn may_send(
        &self,
        link: &Link,
        links: &Links,
        end: Position,
        limit: &mut RateLimit,
        pace: &mut Option<Pace>,
    ) -> bool {
        let ends = self.log.ends();
        let committed = self.log.committed();
        let (at, lag) = (Instant::now(), ends.position.saturating_sub(end));
        if lag >= NEAR_BYTES {
            let now = Sample {
                at,
                lag,
                appended: ends.appended.map(|id| id.index),
                committed: committed.map(|id| id.index),
                queueing: fair_share::shared_queueing(link, links),
            };
            let pace = pace.get_or_insert_with(|| Pace::new(self.bytes_per_second, now));
            pace.observe(now);
            limit.bytes_per_second = pace.rate();
            let left = pace.time_left(lag);
            self.estimates.lock().insert(link.target, (left, at));
        } else if pace.take().is_some() {
            self.estimates.lock().remove(&link.target);
        }
        limit.allows(lag, committed, at)
    }
}

/// Ends `requests` after a request that needs entries up to the index that `purged` returns.
///
/// A heartbeat can reveal a wiped replica while its stream is still connecting. openraft then sends
/// a snapshot and purges, but replaces the old stream only when it ends. That stream would repeat
/// an empty request forever, because the replica accepts it after the snapshot.
pub(super) fn until_purged(
    requests: impl Stream<Item = AppendEntriesRequest> + Send + Unpin,
    purged: impl Fn() -> Option<u64> + Send,
) -> impl Stream<Item = AppendEntriesRequest> + Send + Unpin {
    // openraft would repeat a stream without any request immediately, so the first one is sent.
    let mut continues = true;
    requests.take_while(move |request| {
        let has_next = request.prev_log_id.map(|id| id.index()) >= purged();
        std::future::ready(std::mem::replace(&mut continues, has_next))
    })
}

/// Sends one chunk of a snapshot, and returns the number of bytes that the replica has received.
async fn send_part(link: &Link, part: &SnapshotPart, chunk: &[u8]) -> io::Result<u64> {
    let request = codec::encode_snapshot(part, chunk);
    let answer = timeout(DEAD_AFTER, link.ask(Kind::Snapshot, &request)).await;
    let answer = answer.map_err(io::Error::other)?;
    codec::decode_snapshot_answer(&answer.map_err(io::Error::other)?).map_err(io::Error::other)
}

/// Limits the rate at which a replica's lag shrinks, rather than the bytes sent, so that the
/// replica catches up under any write load.
struct RateLimit {
    bytes_per_second: f64,
    /// The smallest lag, in bytes, that the rate limit currently allows the replica to reach;
    /// `None` means no limit. It never increases, so a replica that falls back recovers at full
    /// speed.
    allowed: Option<f64>,
    looked: Instant,
    /// The latest committed entry, and when it was first observed.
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

    /// Returns whether a request that reduces the replica's lag to `lag` may be sent now.
    fn allows(&mut self, lag: u64, committed: Option<EntryId>, now: Instant) -> bool {
        if committed != self.commit.0 {
            self.commit = (committed, now);
        }
        let is_free = lag < NEAR_BYTES || now - self.commit.1 > COMMIT_IDLE_AFTER;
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
    fn lag_shrinks_at_the_configured_rate_while_the_group_commits() {
        // Columns: MiB written every 10 ms, whether they commit, seconds to clear a lag of 132 MiB
        // at 10 MiB/s.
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
