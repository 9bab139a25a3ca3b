//! Coalesces concurrent read barriers into one log write.

use quorumlog_api::Failure;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Holds the start time of the latest barrier write that succeeded.
#[derive(Default)]
pub(in crate::routing) struct Barrier(Mutex<Option<Instant>>);

impl Barrier {
    /// Returns once a barrier write that started after this call has succeeded. Runs `work` unless
    /// the write of a concurrent caller qualifies. If `work` fails or is cancelled, the next caller
    /// runs its own.
    pub async fn pass(
        &self,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let called = Instant::now();
        let mut newest = self.0.lock().await;
        if newest.is_none_or(|begun| begun < called) {
            let begun = Instant::now();
            work.await?;
            *newest = Some(begun);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn callers_share_the_next_write_but_not_one_that_has_started() {
        let barrier = Barrier::default();
        let done = AtomicUsize::new(0);
        let pass = |after| {
            let barrier = &barrier;
            let done = &done;
            async move {
                sleep(Duration::from_millis(after)).await;
                let before = done.load(Ordering::Relaxed);
                let work = async {
                    sleep(Duration::from_millis(100)).await;
                    done.fetch_add(1, Ordering::Relaxed);
                    Ok(())
                };
                barrier.pass(work).await.unwrap();
                done.load(Ordering::Relaxed) - before
            }
        };
        let passed = join_all([0, 10, 20, 30].map(pass)).await;
        assert_eq!(passed, [1, 2, 2, 2]);
        advance(Duration::from_millis(1)).await;
        assert_eq!(pass(0).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_or_cancelled_write_does_not_block_the_next_caller() {
        let barrier = Barrier::default();
        let failed = barrier.pass(async { Err(Failure::Busy(String::new())) });
        assert!(failed.await.is_err());
        let never = barrier.pass(std::future::pending());
        let limit = Duration::from_secs(1);
        assert!(tokio::time::timeout(limit, never).await.is_err());
        barrier.pass(async { Ok(()) }).await.unwrap();
    }
}
