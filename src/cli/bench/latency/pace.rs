//! The pace of one producer: a fixed schedule, or a closed loop through the consumers.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use super::ledger::Shared;
use super::schedule::{Schedule, Timer};

/// A producer that is later than this after the end of the schedule leaves the rest unsent.
/// Otherwise its backlog would prolong an overload.
const LATENESS_MAX: Duration = Duration::from_secs(1);

/// The source of one producer's send numbers. It records each send in the ledger.
pub(super) struct Pace {
    ledger: Shared,
    rule: Rule,
}

enum Rule {
    Fixed {
        schedule: Schedule,
        timer: Timer,
        next: u32,
        stride: u32,
    },
    /// The free slots of a closed loop.
    Closed(Arc<Semaphore>),
}

impl Pace {
    /// Creates the pace of producer `index` of `count`. `in_flight` applies to a closed loop.
    ///
    /// # Panics
    ///
    /// Panics outside of a Tokio runtime.
    pub fn new(ledger: &Shared, index: u32, count: u32, in_flight: u32) -> io::Result<Pace> {
        let schedule = ledger.lock().schedule;
        let rule = match schedule {
            Some(schedule) => Rule::Fixed {
                schedule,
                timer: Timer::new()?,
                next: index * schedule.batch,
                stride: count * schedule.batch,
            },
            None => Rule::Closed(Arc::new(Semaphore::new(in_flight as usize))),
        };
        ledger.lock().producers += 1;
        let ledger = Arc::clone(ledger);
        Ok(Pace { ledger, rule })
    }

    /// Waits until a send is due, and returns its number. Returns `None` at the end of the run.
    pub async fn wait(&mut self) -> io::Result<Option<u32>> {
        match &mut self.rule {
            Rule::Fixed {
                schedule,
                timer,
                next,
                ..
            } => {
                timer
                    .sleep_until(schedule.at(schedule.total.min(*next)))
                    .await?;
                Ok(self.take(Instant::now()))
            }
            Rule::Closed(slots) => {
                let slot = Arc::clone(slots)
                    .acquire_owned()
                    .await
                    .map_err(io::Error::other)?;
                Ok(self.ledger.lock().begin_send(slot, Instant::now()))
            }
        }
    }

    /// Returns the number of a send that is due at `now`.
    pub fn take(&mut self, now: Instant) -> Option<u32> {
        match &mut self.rule {
            Rule::Fixed {
                schedule,
                next,
                stride,
                ..
            } => {
                let (number, lateness) = (*next, now.checked_duration_since(schedule.at(*next))?);
                let is_abandoned = lateness > LATENESS_MAX && now >= schedule.window().end;
                if number >= schedule.total || is_abandoned {
                    return None;
                }
                *next += *stride;
                self.ledger.lock().record_send(number, now);
                Some(number)
            }
            Rule::Closed(slots) => {
                let slot = Arc::clone(slots).try_acquire_owned().ok()?;
                self.ledger.lock().begin_send(slot, now)
            }
        }
    }
}

impl Drop for Pace {
    fn drop(&mut self) {
        self.ledger.lock().producers -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::latency::ledger::Ledger;

    #[tokio::test]
    async fn a_late_producer_catches_up_only_until_the_end_of_the_schedule() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let schedule = Schedule::new(start, 100, 0.0, 10.0).unwrap().in_batches(10);
        let ledger = Shared::new(Ledger::at_fixed_rate(schedule).into());
        let mut pace = Pace::new(&ledger, 1, 2, 0).unwrap();
        let sends = [99, 100, 100, 9_999, 10_000].map(|ms| pace.take(at(ms)));
        assert_eq!(sends, [None, Some(10), None, Some(30), None]);
        drop(pace);
        for first in [10, 30] {
            assert!(!ledger.lock().is_settled());
            ledger.lock().record_response(first, 0, b"", at(10_000));
        }
        assert!(ledger.lock().is_settled());
    }

    #[test]
    fn a_slot_of_a_closed_loop_is_free_after_the_last_pop_acknowledgement_or_a_rejection() {
        let now = Instant::now();
        let end = now + Duration::from_secs(1);
        let ledger = Shared::new(Ledger::closed_loop(now..end, 2).with_groups(2, true).into());
        let mut pace = Pace::new(&ledger, 0, 1, 1).unwrap();
        assert_eq!(pace.take(now), Some(0));
        ledger.lock().record_response(0, 0, b"", now);
        for (group, number) in [(0, 0), (0, 0), (0, 1), (1, 0), (1, 1)] {
            ledger.lock().record_delivery(group, number, now);
            assert_eq!(pace.take(now), None);
            ledger.lock().record_pop_ack(group, Some(number), now);
        }
        assert_eq!(ledger.lock().consumed_us.len(), 4);
        assert_eq!(pace.take(now), Some(2));
        ledger.lock().record_response(2, 2, b"busy", now);
        assert_eq!([pace.take(end), pace.take(now)], [None, Some(4)]);
    }
}
