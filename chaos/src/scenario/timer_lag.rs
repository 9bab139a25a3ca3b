//! Measures stalls of the harness process itself. On an overloaded machine, client timeouts fire
//! late, which must not be blamed on the group under test.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const EVERY: Duration = Duration::from_millis(20);

/// A background task that measures timer lag until it is stopped.
pub struct TimerLag {
    task: JoinHandle<Duration>,
    stop: watch::Sender<bool>,
}

impl TimerLag {
    pub fn start() -> TimerLag {
        let (stop, mut stopped) = watch::channel(false);
        let task = tokio::spawn(async move {
            let mut longest = Duration::ZERO;
            loop {
                let begun = Instant::now();
                tokio::select! {
                    _ = stopped.wait_for(|stopped| *stopped) => return longest,
                    () = sleep(EVERY) => {}
                }
                longest = longest.max(begun.elapsed().saturating_sub(EVERY));
            }
        });
        TimerLag { task, stop }
    }

    /// Stops the task and returns the longest delay of a timer.
    pub async fn stop(self) -> Duration {
        self.stop.send_replace(true);
        // The task never panics and is never cancelled.
        self.task.await.unwrap_or(Duration::MAX)
    }
}
