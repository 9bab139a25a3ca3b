//! The leader's record of the requests that it has sent to one replica, and of their responses.

use std::ops::Range;
use std::time::Duration;

use quorumlog_runtime::env::DEAD_AFTER;
use tokio::time::Instant;

/// The activity of the replication to a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    /// The id of the latest stream.
    pub stream: u64,
    /// The time of the last match or conflict of a request with entries.
    pub answered: Option<Instant>,
    /// The time at which that stream sent its oldest request in flight.
    pub oldest_sent: Option<Instant>,
    /// The entries that were sent after the peer's last progress. They outlast their stream.
    pub unanswered: Option<Unanswered>,
    /// The rate at which the peer last stored a large amount of entries, in bytes per second.
    pub rate: Option<f64>,
    /// The latest heartbeat that has a response.
    pub heartbeat: Option<Heartbeat>,
    /// The last time at which a status request, which needs no disk, was overdue.
    pub congested: Option<Instant>,
    /// The time that the latest status request has taken.
    pub status_time: Duration,
    /// The time and the size of the largest recent request.
    pub largest: Option<(Instant, u64)>,
}

/// The start of a wait for the response to entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unanswered {
    pub since: Instant,
    /// The id of the stream that first sent the entries.
    pub stream: u64,
    pub recipient: Recipient,
}

/// One process of a peer, as the follower of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Recipient {
    pub term: u64,
    pub incarnation: u64,
}

/// A heartbeat that has a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heartbeat {
    pub sent: Instant,
    /// The time until the first response.
    pub took: Duration,
    /// Whether that response came over the connection that carries the entries.
    pub has_followed_entries: bool,
}

impl Activity {
    /// Records that a request of this size is sent.
    pub fn record_request(&mut self, bytes: u64, now: Instant) {
        if bytes >= self.largest_bytes(now) {
            self.largest = Some((now, bytes));
        }
    }

    /// Returns the size of the largest request that may still delay others.
    pub fn largest_bytes(&self, now: Instant) -> u64 {
        let recent = self.largest.filter(|(sent, _)| now < *sent + DEAD_AFTER);
        recent.map_or(0, |(_, bytes)| bytes)
    }

    /// Starts a wait for a response from `recipient`, unless an earlier wait continues.
    pub fn await_response(&mut self, recipient: Recipient, now: Instant) {
        self.unanswered.take_if(|old| old.recipient != recipient);
        self.unanswered.get_or_insert(Unanswered {
            since: now,
            stream: self.stream,
            recipient,
        });
    }

    /// Returns whether `recipient` has stored nothing for [`DEAD_AFTER`], although entries wait.
    ///
    /// The first attempt does not count while it lasts. One entry can take any time on a narrow
    /// link, and its stream fails if the bytes stop moving. A retry proves nothing by moving bytes,
    /// because the buffer of each new socket accepts some.
    pub fn is_stalled(&self, recipient: Recipient, now: Instant) -> bool {
        self.unanswered.is_some_and(|wait| {
            wait.recipient == recipient
                && wait.stream < self.stream
                && now >= wait.since + DEAD_AFTER
        })
    }

    /// Returns the part of a request's `flight` that the network has caused, at most.
    ///
    /// A heartbeat needs no fsync. If it has followed the request and returned first, the rest of
    /// the time was spent at the replica's disk.
    pub fn network_time(&self, flight: Range<Instant>) -> Duration {
        let is_later = |beat: &Heartbeat| beat.has_followed_entries && beat.sent >= flight.start;
        let heartbeat = self.heartbeat.filter(is_later);
        heartbeat.map_or(flight.end - flight.start, |beat| beat.took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: Recipient = Recipient {
        term: 4,
        incarnation: 1,
    };

    #[test]
    fn only_a_retry_to_the_same_process_in_the_same_term_can_be_stalled() {
        let start = Instant::now();
        let restarted = Recipient {
            incarnation: 2,
            ..FOLLOWER
        };
        let next_term = Recipient {
            term: 5,
            ..FOLLOWER
        };
        // Columns: the stream and the recipient of a request after 1 s, the time in ms.
        for (stream, recipient, now_ms, expected) in [
            (1, FOLLOWER, 60_000, false),
            (2, FOLLOWER, 2499, false),
            (2, FOLLOWER, 2500, true),
            (2, restarted, 60_000, false),
            (2, next_term, 60_000, false),
        ] {
            let mut activity = Activity {
                stream: 1,
                ..Activity::default()
            };
            activity.await_response(FOLLOWER, start);
            activity.stream = stream;
            activity.await_response(recipient, start + Duration::from_secs(1));
            let found = activity.is_stalled(recipient, start + Duration::from_millis(now_ms));
            assert_eq!(found, expected, "{stream} {recipient:?} {now_ms}");
        }
    }

    #[test]
    fn a_heartbeat_behind_a_request_separates_the_network_from_the_disk() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        for (sent_ms, has_followed_entries, expected_ms) in
            [(150, true, 5), (150, false, 300), (50, true, 300)]
        {
            let heartbeat = Some(Heartbeat {
                sent: at(sent_ms),
                took: Duration::from_millis(5),
                has_followed_entries,
            });
            let activity = Activity {
                heartbeat,
                ..Activity::default()
            };
            let found = activity.network_time(at(100)..at(400));
            assert_eq!(found.as_millis(), expected_ms);
        }
    }
}
