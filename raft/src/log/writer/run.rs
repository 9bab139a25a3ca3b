//! The loop that drives the log writer, on a thread in production and in a task in the simulation.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_runtime::env::{Clock, WriterMode};

use super::{GROUP_BYTES, Writer};
use crate::log::options::FlushMode;
use crate::log::shared::Shared;

/// Time without a write after which the writer updates the durable mark in the segment header.
const IDLE: Duration = Duration::from_millis(100);
/// Poll interval for a running background fsync. It bounds the time for which appends are
/// acknowledged after that fsync has failed.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts the writer loop, which runs until a `Close` job or an error.
#[expect(clippy::disallowed_methods, reason = "ends when the log closes")]
pub(crate) fn start(shared: &Arc<Shared>, writer: Writer, clock: Arc<dyn Clock>) -> io::Result<()> {
    let shared = shared.clone();
    let timer = FlushTimer::new(shared.options.flush, clock);
    match shared.writer {
        WriterMode::Thread => {
            std::thread::Builder::new()
                .name("log-writer".to_string())
                .spawn(move || thread(&shared, writer, timer))?;
        }
        WriterMode::Task => {
            tokio::spawn(task(shared, writer, timer));
        }
    }
    Ok(())
}

/// Timers for the `ASYNC_FLUSH` interval and for the idle update of the durable mark.
struct FlushTimer {
    clock: Arc<dyn Clock>,
    /// The fsync interval under `ASYNC_FLUSH`.
    interval: Option<Duration>,
    synced: tokio::time::Instant,
}

impl FlushTimer {
    fn new(flush: FlushMode, clock: Arc<dyn Clock>) -> FlushTimer {
        let interval = match flush {
            FlushMode::Sync | FlushMode::Marked => None,
            FlushMode::Async { interval } => Some(interval),
        };
        FlushTimer {
            synced: clock.now(),
            clock,
            interval,
        }
    }

    /// Returns how long the writer may wait for jobs; `None` means indefinitely.
    fn timeout(&self, writer: &Writer) -> Option<Duration> {
        match self.interval {
            Some(interval) if writer.dirty() => {
                let left = interval.saturating_sub(self.clock.now() - self.synced);
                Some(if writer.is_syncing() {
                    left.min(SYNC_POLL_INTERVAL)
                } else {
                    left
                })
            }
            _ => writer.has_idle_work().then_some(IDLE),
        }
    }

    /// Runs the timer actions that are due. `idle` is true if no job arrived within the timeout.
    fn tick(&mut self, writer: &mut Writer, idle: bool) -> io::Result<()> {
        match self.interval {
            Some(interval) if writer.dirty() => {
                writer.poll_background_sync()?;
                let now = self.clock.now();
                if now - self.synced >= interval {
                    writer.timer()?;
                    self.synced = now;
                }
                Ok(())
            }
            _ if idle && writer.has_idle_work() => writer.idle(),
            _ => Ok(()),
        }
    }
}

fn thread(shared: &Shared, mut writer: Writer, mut timer: FlushTimer) {
    loop {
        let jobs = shared
            .queue
            .take_blocking(GROUP_BYTES, timer.timeout(&writer));
        let idle = jobs.is_empty();
        let outcome = writer.process(jobs).and_then(|continues| {
            timer.tick(&mut writer, idle)?;
            Ok(continues)
        });
        if !matches!(outcome, Ok(true)) {
            return writer.end(outcome.map(|_| ()));
        }
    }
}

async fn task(shared: Arc<Shared>, mut writer: Writer, mut timer: FlushTimer) {
    loop {
        let mut jobs = shared.queue.take(GROUP_BYTES);
        let mut quiet = false;
        if jobs.is_empty() {
            // A wakeup can be spurious: an earlier take may already have dequeued the job.
            match timer.timeout(&writer) {
                Some(timeout) => {
                    let woken = tokio::time::timeout(timeout, shared.queue.filled()).await;
                    quiet = woken.is_err();
                }
                None => shared.queue.filled().await,
            }
            jobs = shared.queue.take(GROUP_BYTES);
        }
        let idle = quiet && jobs.is_empty();
        let takes = shared.files.write_time();
        if !jobs.is_empty() && !takes.is_zero() {
            tokio::time::sleep(takes).await;
        }
        let outcome = writer.process(jobs).and_then(|continues| {
            timer.tick(&mut writer, idle)?;
            Ok(continues)
        });
        if !matches!(outcome, Ok(true)) {
            return writer.end(outcome.map(|_| ()));
        }
    }
}
