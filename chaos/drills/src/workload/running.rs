//! Manages the tasks of a running workload: stops them and counts their successful operations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};

/// A running workload. Dropping it aborts its tasks.
pub struct Running {
    tasks: JoinSet<()>,
    stop: watch::Sender<bool>,
    signals: Signals,
}

/// The stop signal and the success counter shared by a workload's tasks.
#[derive(Clone)]
pub(super) struct Signals {
    stopped: watch::Receiver<bool>,
    succeeded: Arc<AtomicU64>,
}

impl Signals {
    pub fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    pub async fn stopped(&mut self) {
        // An error means that the workload was dropped, which also aborts this task.
        let _dropped = self.stopped.wait_for(|stopped| *stopped).await;
    }

    pub fn count(&self, more: u64) {
        self.succeeded.fetch_add(more, Ordering::Relaxed);
    }
}

impl Running {
    pub(super) fn new() -> Running {
        let (stop, stopped) = watch::channel(false);
        let signals = Signals {
            stopped,
            succeeded: Arc::default(),
        };
        Running {
            tasks: JoinSet::new(),
            stop,
            signals,
        }
    }

    pub(super) fn spawn<T: Future<Output = ()> + Send + 'static>(
        &mut self,
        task: impl FnOnce(Signals) -> T,
    ) {
        self.tasks.spawn(task(self.signals.clone()));
    }

    /// Returns the number of successes so far: acknowledged messages, records read or successful
    /// requests, depending on the workload.
    pub fn succeeded(&self) -> u64 {
        self.signals.succeeded.load(Ordering::Relaxed)
    }

    /// Waits for `more` further successes. Returns false if `within` elapses first.
    pub async fn progress(&self, more: u64, within: Duration) -> bool {
        let goal = self.succeeded() + more;
        let reached = async {
            while self.succeeded() < goal {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(within, reached).await.is_ok()
    }

    /// Stops the workload after its in-flight requests complete, and returns the number of
    /// successes.
    pub async fn stop(self) -> u64 {
        self.stop.send_replace(true);
        self.finish().await
    }

    /// Waits until all tasks finish without being stopped, and returns the number of successes.
    pub async fn finish(mut self) -> u64 {
        join_all(&mut self.tasks).await;
        self.succeeded()
    }
}

/// Waits for all tasks, and propagates a panic of any task.
pub(super) async fn join_all(tasks: &mut JoinSet<()>) {
    while let Some(ended) = tasks.join_next().await {
        resume_panic(ended);
    }
}

pub(super) fn resume_panic(ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        std::panic::resume_unwind(error.into_panic());
    }
}
