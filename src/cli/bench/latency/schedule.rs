//! The send times of a run, and a timer that is precise enough to follow them.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

use crate::CliError;
use crate::bench::template::OPAQUE_RANGE;

/// Evenly spaced send times for the messages `0..total`. A batch has one send time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    start: Instant,
    /// Messages per second.
    pub rate: u32,
    /// Messages per send.
    pub batch: u32,
    /// The number of messages before the first measured message.
    warm_up: u32,
    pub total: u32,
}

impl Schedule {
    /// Creates a schedule with at least one measured message. The durations are in seconds.
    ///
    /// # Errors
    ///
    /// Fails if there are more messages than request ids.
    pub fn new(start: Instant, rate: u32, warm_up: f64, duration: f64) -> Result<Self, CliError> {
        let messages = |seconds: f64| (seconds * f64::from(rate)).round() as u32;
        let total = messages(warm_up).saturating_add(messages(duration).max(1));
        if total > OPAQUE_RANGE.cast_unsigned() {
            return Err(CliError::new(format!(
                "a run can have at most {OPAQUE_RANGE} messages. Lower --rate or --duration"
            )));
        }
        Ok(Schedule {
            start,
            rate,
            batch: 1,
            warm_up: messages(warm_up),
            total,
        })
    }

    /// Rounds the warm-up down and the whole run up to whole batches.
    pub fn in_batches(self, batch: u32) -> Schedule {
        Schedule {
            batch,
            warm_up: self.warm_up - self.warm_up % batch,
            total: self.total.next_multiple_of(batch),
            ..self
        }
    }

    /// Returns the scheduled send time of a message.
    pub fn at(&self, number: u32) -> Instant {
        self.start + Duration::from_secs(u64::from(number - number % self.batch)) / self.rate
    }

    /// Returns the numbers of the measured messages.
    pub fn measured(&self) -> Range<u32> {
        self.warm_up..self.total
    }

    /// Returns the interval in which the measured messages are scheduled.
    pub fn window(&self) -> Range<Instant> {
        self.at(self.warm_up)..self.at(self.total)
    }
}

/// A `timerfd`. Tokio's timers round up to a millisecond, which exceeds the latency of a send.
pub(super) struct Timer(Receiver);

impl Timer {
    pub fn new() -> io::Result<Timer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let fd = rustix::time::timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // A `timerfd` is read like a pipe, and `AsyncFd` has no safe constructor.
        Receiver::from_owned_fd_unchecked(fd).map(Timer)
    }

    /// Waits until `deadline`. It yields even if the deadline has passed, so that a late sender
    /// does not keep responses from being read.
    pub async fn sleep_until(&mut self, deadline: Instant) -> io::Result<()> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            tokio::task::yield_now().await;
            return Ok(());
        }
        let once = Itimerspec {
            it_interval: Timespec::default(),
            it_value: left.try_into().map_err(io::Error::other)?,
        };
        rustix::time::timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        self.0.read_u64().await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_timer_is_never_early_and_resolves_less_than_a_millisecond() {
        let mut timer = Timer::new().unwrap();
        for _ in 0..100 {
            let deadline = Instant::now() + Duration::from_micros(100);
            timer.sleep_until(deadline).await.unwrap();
            assert!(Instant::now() >= deadline);
        }
        // The kernel's timer is not rounded up to a millisecond, as Tokio's timer would be.
        let wait = Duration::from_micros(3_600_000_100);
        assert!(
            timer
                .sleep_until(Instant::now() + wait)
                .now_or_never()
                .is_none()
        );
        let left = rustix::time::timerfd_gettime(&timer.0).unwrap().it_value;
        let left = Duration::try_from(left).unwrap();
        assert!(!left.is_zero() && left <= wait, "{left:?}");
    }
}
