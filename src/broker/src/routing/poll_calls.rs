//! The share of a peer link's calls that parked long polls may use.

use tokio::sync::{Semaphore, SemaphorePermit};

/// The reason why a parked poll calls the leader.
#[derive(Clone, Copy)]
pub(super) enum Occasion {
    /// The poll begins or expires.
    Routine,
    /// This node's state may have a message for the poll.
    Woken,
}

/// Thousands of polls can begin or expire together. They queue for a part of the calls, so that a
/// delivery does not wait behind them.
pub(super) struct PollCalls {
    all: Semaphore,
    routine: Semaphore,
}

/// The permission for one call.
pub(super) struct PollCallPermit<'a> {
    _call: SemaphorePermit<'a>,
    _routine: Option<SemaphorePermit<'a>>,
}

impl PollCalls {
    pub fn new(calls_max: usize) -> PollCalls {
        PollCalls {
            all: Semaphore::new(calls_max),
            routine: Semaphore::new(calls_max * 2 / 3),
        }
    }

    /// Waits until a call is free.
    pub async fn acquire(&self, occasion: Occasion) -> Option<PollCallPermit<'_>> {
        let routine = match occasion {
            Occasion::Routine => Some(self.routine.acquire().await.ok()?),
            Occasion::Woken => None,
        };
        Some(PollCallPermit {
            _call: self.all.acquire().await.ok()?,
            _routine: routine,
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn routine_calls_leave_permits_for_deliveries() {
        let calls = PollCalls::new(6);
        let take_all = |occasion| {
            Vec::from_iter(std::iter::from_fn(|| {
                calls.acquire(occasion).now_or_never()?
            }))
        };
        let routine = take_all(Occasion::Routine);
        assert_eq!(routine.len(), 4);
        assert_eq!(take_all(Occasion::Woken).len(), 2);
        drop(routine);
        assert_eq!(take_all(Occasion::Woken).len(), 6);
    }
}
