//! Shares the leader's link between its replicas.
//!
//! TCP can divide a full link unevenly. The faster replica then sets the rate of the commits, and
//! the other replica falls behind without bound. If the faster replica or the leader fails, nothing
//! commits until that backlog has been sent. The stream that is ahead therefore pauses while the
//! link has a queue. It never stops, so a replica cannot halt the group.

use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};

use super::link::Link;
use super::links::Links;
use super::pace::QUEUEING_MAX;
use crate::types::is_remote;

/// A replica may trail by this many bytes, or by what it receives in this time.
const TRAIL_BYTES: u64 = 1 << 20;
const TRAIL_TIME: Duration = Duration::from_millis(300);
/// A replica that trails by this many bytes is refilled at a pace that spares the writes.
pub(super) const NEAR_BYTES: u64 = 32 << 20;
/// A replica without a response to entries for this time would not use the capacity.
const ACTIVE_WITHIN: Duration = Duration::from_secs(1);
/// The pause as a multiple of the time in which the link carries the request, and its bounds.
const PAUSE_FACTOR: f64 = 1.5;
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The progress of the replication to one replica.
#[derive(Clone, Copy, Debug)]
struct Flow {
    /// The end of the entries that the replica has stored.
    matched: u64,
    /// The recent rate in bytes per second.
    rate: f64,
}

impl Flow {
    fn of(link: &Link, term: u64) -> Option<Flow> {
        let activity = *link.activity.lock();
        activity
            .answered
            .filter(|at| at.elapsed() < ACTIVE_WITHIN)?;
        Some(Flow {
            matched: link.matched(term)?.end,
            rate: activity.rate?,
        })
    }

    fn trails(self, other: Flow) -> bool {
        let tolerated = TRAIL_BYTES.max((self.rate * TRAIL_TIME.as_secs_f64()) as u64);
        (tolerated..NEAR_BYTES).contains(&other.matched.saturating_sub(self.matched))
    }

    fn pause(self, bytes: u64, mut others: impl Iterator<Item = Flow>) -> Option<Duration> {
        let seconds = PAUSE_FACTOR * bytes as f64 / self.rate;
        let pause =
            Duration::try_from_secs_f64(seconds).map_or(PAUSE_MAX, |time| time.min(PAUSE_MAX));
        let yields = pause >= PAUSE_MIN && others.any(|other| other.trails(self));
        (yields && !sabotage::on(Sabotage::ReplicaOutpaced)).then_some(pause)
    }
}

/// Returns the time for which the leader of `term` should hold `bytes` of entries for `link`.
pub(super) fn pause(link: &Link, links: &Links, term: u64, bytes: u64) -> Option<Duration> {
    // Without a queue, this stream takes nothing from another.
    if link.queueing() <= QUEUEING_MAX {
        return None;
    }
    let all = links.all();
    let others = all.values().filter(|other| !is_remote(other.target));
    Flow::of(link, term)?.pause(bytes, others.filter_map(|other| Flow::of(other, term)))
}

/// Returns the queueing time that `link` has in common with another link of this site. Such a
/// queue is at the leader's own end, where it delays the commits.
pub(super) fn shared_queueing(link: &Link, links: &Links) -> Duration {
    let all = links.all();
    let others = all.values().filter(|other| other.target != link.target);
    let local = others.filter(|other| !is_remote(other.target));
    let longest = local.map(|other| other.queueing()).max();
    link.queueing().min(longest.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_pauses_only_for_a_replica_that_trails_it_slightly() {
        const END: u64 = 1 << 30;
        // Columns: the other replica's distance and rate, and the request, in KiB; the pause in ms.
        for (trail, rate, request, expected_ms) in [
            (512, 2048, 256, 0),
            (2048, 2048, 256, 93),
            (2048, 2048, 4096, 200),
            (2048, 2048, 1, 0),
            (8192, 100_000, 256, 0),
            (65_536, 2048, 256, 0),
        ] {
            let flow = |trail: u64, rate: u32| Flow {
                matched: END - (trail << 10),
                rate: f64::from(rate) * 1024.0,
            };
            let pause = flow(0, 4096).pause(request << 10, [flow(trail, rate)].into_iter());
            let pause_ms = pause.unwrap_or_default().as_millis();
            assert_eq!(
                pause_ms, expected_ms,
                "the pause at {trail} {rate} {request}"
            );
        }
    }
}
