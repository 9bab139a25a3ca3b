//! Congestion control for a replica that catches up.
//!
//! The capacities of the two disks and of the network are unknown, and other work uses a changing
//! part of them. As in TCP, the rate therefore rises until the path is congested, and then falls
//! sharply. The path is congested if the replica cannot follow the rate, or if commits are slow.
//!
//! All rates are in bytes per second by which the lag shrinks, so new writes come on top.

use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

/// The initial rate. Slow commits alone lower the rate no further, because they can have other
/// causes, such as distant voters.
pub(super) const RATE_INITIAL: u64 = 32 << 20;
const RATE_MIN: u64 = 8 << 20;
/// If entries commit and the leader's link has a queue, the rate falls to this part of the highest
/// gain. The result is at least [`NARROW_RATE_MIN`], and need not exceed [`RATE_MIN`].
const NARROW_SHARE: f64 = 0.25;
const NARROW_RATE_MIN: u64 = 1 << 20;
/// The network has a queue if heartbeats wait for longer than this during a quarter of a period.
pub(super) const QUEUEING_MAX: Duration = Duration::from_millis(5);
/// The time between two changes of the rate.
const PERIOD: Duration = Duration::from_secs(1);
/// The factors by which the rate changes before the first congestion, afterwards, and at each
/// congestion. On average, they use about four fifths of the spare capacity.
const FIRST_INCREASE: f64 = 1.25;
const INCREASE: f64 = 1.03;
const DECREASE: f64 = 0.55;
/// A replica follows the rate if it reaches this part of it.
const REACHED_MIN: f64 = 0.9;
/// Commits are slow if an entry older than this is waiting for most of a period.
const COMMIT_TIME_MAX: Duration = Duration::from_millis(15);
/// The approximate number of periods in the mean gain.
const AVERAGED_PERIODS: u32 = 60;

/// The leader's view of a catch-up at one instant.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub at: Instant,
    /// The bytes of the log that have not been sent to the replica.
    pub lag: u64,
    /// The indexes of the leader's last entry, and of its last committed entry.
    pub appended: Option<u64>,
    pub committed: Option<u64>,
    /// The time for which the latest heartbeats have waited at the leader's end of the network.
    pub queueing: Duration,
}

/// The rate of one catch-up.
pub(super) struct Pace {
    rate: f64,
    rate_max: f64,
    increase: f64,
    /// The first sample of the current period.
    begun: Sample,
    /// The sample whose last entry is being timed until it commits.
    timed: Sample,
    previous: Sample,
    /// The largest request of this period, in bytes. The gain is known only to that precision.
    step_max: u64,
    /// The time in this period for which the timed entries were overdue.
    overdue: Duration,
    /// The time in this period for which the network had a queue.
    queued: Duration,
    gain_max: f64,
    periods: u32,
    mean_gain: f64,
}

impl Pace {
    pub fn new(rate_max: u64, now: Sample) -> Pace {
        Pace {
            rate: RATE_INITIAL.min(rate_max) as f64,
            rate_max: rate_max as f64,
            increase: FIRST_INCREASE,
            begun: now,
            timed: now,
            previous: now,
            step_max: 0,
            overdue: Duration::ZERO,
            queued: Duration::ZERO,
            gain_max: 0.0,
            periods: 0,
            mean_gain: 0.0,
        }
    }

    /// Returns the rate that the replica may use now.
    pub fn rate(&self) -> f64 {
        self.rate
    }

    /// Returns the time in which `lag` ends at the recent rate, or `None` if it does not shrink.
    pub fn time_left(&self, lag: u64) -> Option<Duration> {
        Duration::try_from_secs_f64(lag as f64 / self.mean_gain).ok()
    }

    /// Records a sample, and adjusts the rate at the end of a period.
    pub fn observe(&mut self, now: Sample) {
        if now.committed >= self.timed.appended {
            self.timed = now;
        } else {
            let since = self.previous.at.max(self.timed.at + COMMIT_TIME_MAX);
            self.overdue += now.at.saturating_duration_since(since);
        }
        if now.queueing > QUEUEING_MAX && !sabotage::on(Sabotage::RefillFillsLink) {
            self.queued += now.at - self.previous.at;
        }
        self.step_max = self.step_max.max(self.previous.lag.saturating_sub(now.lag));
        self.previous = now;
        let elapsed = now.at - self.begun.at;
        if elapsed < PERIOD {
            return;
        }
        let gain = (self.begun.lag as f64 - now.lag as f64) / elapsed.as_secs_f64();
        let error = self.step_max as f64 / elapsed.as_secs_f64();
        self.gain_max = self.gain_max.max(gain);
        self.adjust(gain + error, elapsed, now.committed > self.begun.committed);
        // The first period fills the buffers of the path, and overstates the gain.
        if self.periods > 0 {
            self.mean_gain += (gain - self.mean_gain) / f64::from(self.periods);
        }
        self.periods = AVERAGED_PERIODS.min(self.periods + 1);
        self.begun = now;
        self.step_max = 0;
        self.overdue = Duration::ZERO;
        self.queued = Duration::ZERO;
    }

    fn adjust(&mut self, gain: f64, period: Duration, has_commits: bool) {
        let has_slow_commits = self.overdue > period / 2;
        let decreased = self.rate * DECREASE;
        let increased = self.rate * self.increase;
        // On a narrow link, the samples are too rare to show a slow commit.
        let rate = if has_commits && self.queued > period / 4 {
            let share = self.gain_max * NARROW_SHARE;
            decreased.max(share.clamp(NARROW_RATE_MIN as f64, RATE_MIN as f64))
        } else if gain < self.rate * REACHED_MIN {
            decreased.max(RATE_MIN as f64)
        } else if has_slow_commits {
            decreased.max(increased.min(RATE_INITIAL as f64))
        } else {
            increased
        };
        if rate < self.rate {
            self.increase = INCREASE;
        }
        self.rate = rate.min(self.rate_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKS_PER_SECOND: u64 = 100;
    const SECONDS: u64 = 300;
    const LAG: u64 = 1 << 40;

    /// Runs a catch-up on a path with `spare` MiB/s, and returns its pace and its last sample.
    fn run(spare: u64, rate_max: u64, commit_ticks: u64) -> (Pace, Sample) {
        let mut now = Sample {
            at: Instant::now(),
            lag: LAG,
            appended: None,
            committed: None,
            queueing: Duration::ZERO,
        };
        let mut pace = Pace::new(rate_max << 20, now);
        for tick in 0..SECONDS * TICKS_PER_SECOND {
            now.at += Duration::from_millis(1000 / TICKS_PER_SECOND);
            now.lag -= (pace.rate() as u64).min(spare << 20) / TICKS_PER_SECOND;
            now.appended = Some(tick);
            now.committed = tick.checked_sub(commit_ticks);
            pace.observe(now);
        }
        (pace, now)
    }

    #[test]
    fn a_catch_up_uses_most_of_the_spare_capacity_while_commits_are_fast() {
        for (spare, rate_max, commit_ticks, expected) in [
            (100, 1024, 1, 70..=90),
            (500, 1024, 1, 350..=450),
            (20, 1024, 1, 14..=18),
            (4, 1024, 1, 4..=4),
            (100, 1024, 10, 32..=32),
            (100, 1, 1, 1..=1),
        ] {
            let (pace, last) = run(spare, rate_max, commit_ticks);
            let gain = (LAG - last.lag) / SECONDS;
            let mib = gain.div_ceil(1 << 20);
            assert!(expected.contains(&mib), "{mib} of {spare} MiB/s");
            let seconds = pace.time_left(1000 * gain).unwrap().as_secs();
            assert!(
                (900..1100).contains(&seconds),
                "{seconds} s at {spare} MiB/s"
            );
        }
    }

    /// The link of `capacity` MiB/s has a queue while the catch-up uses over two thirds of it.
    #[test]
    fn a_catch_up_leaves_room_on_a_link_that_delays_commits() {
        for capacity in [6, 12, 36] {
            let (_, mut now) = run(0, 1024, 1);
            let mut pace = Pace::new(1 << 30, now);
            let (ticks, mut slow_ticks) = (SECONDS * TICKS_PER_SECOND, 0);
            for _ in 0..ticks {
                let rate = (pace.rate() as u64).min(capacity << 20);
                let has_queue = rate > (capacity << 20) * 2 / 3;
                slow_ticks += u64::from(has_queue);
                now.at += Duration::from_millis(1000 / TICKS_PER_SECOND);
                now.lag -= rate / TICKS_PER_SECOND;
                now.appended = now.appended.map(|index| index + 1);
                now.committed = now.appended;
                now.queueing = Duration::from_millis(if has_queue { 50 } else { 0 });
                pace.observe(now);
            }
            assert!(slow_ticks < ticks / 10, "{slow_ticks} at {capacity} MiB/s");
            let gain = (LAG - now.lag) / SECONDS;
            assert!(gain > (capacity << 20) / 3, "{gain} at {capacity} MiB/s");
        }
    }

    #[test]
    fn a_lag_that_does_not_shrink_has_no_remaining_time() {
        let (pace, last) = run(0, 1024, 1);
        assert_eq!(pace.time_left(last.lag), None);
    }
}
