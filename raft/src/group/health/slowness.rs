//! The definition of a slow replica, as pure functions. `monitor` takes the measurements.
//!
//! A replica is *late* in a second in which its oldest missing entry gets older than the round trip
//! plus [`WAIT_MAX`], plus the time of its largest request on a supported link. It is *slow* if it
//! is late in each of four seconds and entries wait for it during half of that time, while the
//! leader's whole output stays below [`SUPPORTED_RATE`]. Neither a flood on supported links nor an
//! idle group is therefore slow. No timeout could replace this rule, because admission keeps every
//! wait short.
//!
//! The in-sync set, the resignation of a leader and the status all use this definition. Slowness
//! never closes the gate, and never withholds a heartbeat: a trickle is better than nothing.

use std::collections::VecDeque;
use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::thresholds::{BUSY_MIN, CATCH_UP_WAIT_MIN, LATE_SECONDS, SUPPORTED_RATE, WAIT_MAX};

/// A larger request has a large message, or is on a fast link.
const BATCH_BYTES_MAX: u64 = 300 << 10;
/// The initial congestion window in bytes: ten packets (RFC 6928).
const TCP_WINDOW_INITIAL: u64 = 14_600;

/// The measurements of one replica during about one second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Second {
    /// The highest age of the oldest entry that the replica lacked.
    pub wait: Duration,
    /// The same age for the leader's own disk.
    pub leader_wait: Duration,
    /// The time during which such an entry had already waited for a while.
    pub busy: Duration,
    /// The latency of the path without queues.
    pub round_trip: Duration,
    /// The shortest time of a heartbeat. It shows a longer path before `round_trip` can rise.
    pub heartbeat: Option<Duration>,
    /// The size of the largest recent request, and the number of replicas that share the link.
    pub request_bytes: u64,
    pub replicas: u64,
    /// The bytes that the leader has sent to all peers and consumers.
    pub output: u64,
    /// The bytes that the leader has sent to this replica, per second.
    pub rate: u64,
    /// The bytes of the log that the replica lacked at the end.
    pub lag: u64,
    /// Whether a request that needs no disk was late too.
    pub is_congested: bool,
}

impl Second {
    fn is_late(&self) -> bool {
        // An entry can wait for two fsyncs at a replica whose disk is no slower than the leader's.
        let disks = match sabotage::on(Sabotage::OwnDiskIgnored) {
            true => Duration::ZERO,
            false => 2 * self.leader_wait,
        };
        let latency = self.round_trip.max(self.heartbeat.unwrap_or_default());
        self.wait > latency + WAIT_MAX + disks + self.transfer_time()
    }

    /// Returns the time of the largest request on a supported link. Without it, one large message
    /// in each second would make a healthy replica slow.
    fn transfer_time(&self) -> Duration {
        let bytes = self.request_bytes;
        let on_link =
            Duration::from_secs_f64((bytes * self.replicas) as f64 / SUPPORTED_RATE as f64);
        // TCP begins with a slow start, because the small writes have not kept its window open.
        let rounds = match bytes > BATCH_BYTES_MAX {
            true => (bytes / TCP_WINDOW_INITIAL).ilog2() + 1,
            false => 0,
        };
        on_link + self.round_trip * rounds
    }
}

/// The recent speed of a replica that responds to its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Speed {
    /// The highest age of the oldest entry that the replica lacked in the last second.
    pub wait: Duration,
    /// The bytes per second that the leader has sent to the replica in the last four seconds. One
    /// second would often show nothing on a narrow link, because the socket takes bytes in bursts.
    pub bytes_per_second: u64,
    /// Whether the replica was late in the last second.
    pub is_late: bool,
    /// Whether it was late in each of the last four seconds and for half of them, for any cause.
    pub trails: bool,
    /// Whether it trails although the leader's output is low.
    pub is_slow: bool,
    /// Whether it is slow, and the cause is the network and not its disk.
    pub has_slow_link: bool,
    /// Whether it is catching up: no write waits for its oldest missing entry, and its lag shrinks.
    pub gains: bool,
    /// Whether its rate has risen twice in a row, as that of TCP does after its path gets longer.
    pub accelerates: bool,
}

/// The latest seconds of one replica, oldest first.
#[derive(Default)]
pub(super) struct Trend(VecDeque<Second>);

impl Trend {
    /// Adds a second, and returns the speed at its end.
    pub fn add(&mut self, second: Second) -> Speed {
        let seconds = &mut self.0;
        if seconds.len() == LATE_SECONDS {
            seconds.pop_front();
        }
        seconds.push_back(second);
        let busy: Duration = seconds.iter().map(|second| second.busy).sum();
        let trails = seconds.len() == LATE_SECONDS
            && seconds.iter().all(Second::is_late)
            && (busy >= BUSY_MIN || sabotage::on(Sabotage::PausesAreSlow));
        let output: u64 = seconds.iter().map(|second| second.output).sum();
        // The pauses between large messages must not count, or a supported link would look narrow.
        let is_narrow = (output as f64) < SUPPORTED_RATE as f64 * busy.as_secs_f64();
        let is_slow = trails && (is_narrow || sabotage::on(Sabotage::FloodIsSlow));
        let sent: u64 = seconds.iter().map(|second| second.rate).sum();
        let pairs = || seconds.iter().zip(seconds.iter().skip(1));
        Speed {
            wait: second.wait,
            bytes_per_second: sent / seconds.len() as u64,
            is_late: second.is_late(),
            trails,
            is_slow,
            has_slow_link: is_slow && seconds.iter().any(|second| second.is_congested),
            gains: trails
                && second.wait > CATCH_UP_WAIT_MIN
                && pairs().all(|(earlier, later)| later.lag < earlier.lag),
            accelerates: trails
                && pairs()
                    .skip(1)
                    .all(|(earlier, later)| later.rate > earlier.rate / 10 * 11),
        }
    }
}

/// Returns whether each majority needs a slow link. `followers` has an item for every other voter,
/// which is `None` if that voter does not respond.
///
/// Slow disks do not count, because the majority of any other leader would need them too.
pub(crate) fn needs_slow_link(followers: &[Option<Speed>]) -> bool {
    let responding = followers.iter().flatten();
    let slow = responding
        .clone()
        .filter(|speed| speed.has_slow_link && !speed.accelerates)
        .count();
    let needed = followers.len().div_ceil(2);
    slow > 0 && responding.count() - slow < needed
}

/// Adds the latest second to `seconds`, the count of those in which every majority has needed a slow
/// link. The count starts again after a second in which no follower was late.
pub(crate) fn count_slow_second(seconds: u64, followers: &[Option<Speed>]) -> u64 {
    match followers.iter().flatten().any(|speed| speed.is_late) {
        true => seconds + u64::from(needs_slow_link(followers)),
        false => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a second in which entries wait for 300 ms, with the differences that `words` name.
    fn second(words: &str) -> Second {
        let has = |word| words.split('+').any(|other| other == word);
        let ms = |word, usual, other| Duration::from_millis(if has(word) { other } else { usual });
        Second {
            wait: ms("prompt", 300, 200),
            leader_wait: ms("disks", 0, 60),
            busy: ms("pauses", 1000, 500) - ms("brief", 0, 700),
            round_trip: ms("distant", 1, 150),
            output: if has("flood") { 6_000_000 } else { 3_000_000 },
            heartbeat: has("longer").then_some(Duration::from_millis(150)),
            request_bytes: if has("large") { 1 << 20 } else { 4096 },
            replicas: 1,
            is_congested: has("queue"),
            ..Second::default()
        }
    }

    #[test]
    fn a_replica_is_slow_after_four_late_seconds_with_little_output() {
        // Columns: the seconds, and whether the replica trails, is slow, and has a slow link.
        for (seconds, expected) in [
            ("- - -", (false, false, false)),
            ("- - - -", (true, true, false)),
            ("queue - - -", (true, true, true)),
            ("queue - - - -", (true, true, false)),
            ("- prompt - - -", (false, false, false)),
            ("- - - disks", (false, false, false)),
            ("- - - distant", (false, false, false)),
            ("- - - longer", (false, false, false)),
            ("- - - large", (false, false, false)),
            ("flood flood flood flood+queue", (true, false, false)),
            ("pauses pauses pauses pauses", (true, false, false)),
            ("brief brief brief brief", (false, false, false)),
        ] {
            let mut trend = Trend::default();
            let speeds = seconds.split(' ').map(|words| trend.add(second(words)));
            let speed = speeds.fold(Speed::default(), |_, later| later);
            let found = (speed.trails, speed.is_slow, speed.has_slow_link);
            assert_eq!(found, expected, "{seconds}");
        }
    }

    /// `f` is a fast follower, `l` has a slow link, `a` a slow link that accelerates, `d` a slow
    /// disk, and `-` does not respond.
    fn speeds(followers: &str) -> Vec<Option<Speed>> {
        let speed = |letter| Speed {
            is_late: letter != 'f',
            is_slow: letter != 'f',
            has_slow_link: "la".contains(letter),
            accelerates: letter == 'a',
            ..Speed::default()
        };
        followers
            .chars()
            .map(|letter| (letter != '-').then(|| speed(letter)))
            .collect()
    }

    #[test]
    fn a_majority_needs_a_slow_link_if_too_few_other_followers_respond() {
        for (followers, expected) in [
            ("", false),
            ("l", true),
            ("lf", false),
            ("ll", true),
            ("l-", true),
            ("ld", false),
            ("la", false),
            ("--", false),
            ("llff", false),
            ("ll-f", true),
        ] {
            assert_eq!(needs_slow_link(&speeds(followers)), expected, "{followers}");
        }
    }

    #[test]
    fn the_slow_seconds_add_up_until_no_follower_is_late() {
        for (followers, expected) in [("ll", 3), ("la", 2), ("lf", 2), ("ff", 0), ("--", 0)] {
            let seconds = count_slow_second(2, &speeds(followers));
            assert_eq!(seconds, expected, "{followers}");
        }
    }
}
