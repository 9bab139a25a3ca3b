//! What drives the log writer: a thread, or a task for simulation. The core is the same.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::{GROUP_BYTES, Writer};
use crate::env::{Clock, WriterMode};
use crate::log::options::FlushMode;
use crate::log::shared::Shared;

/// Quiet time after a write until the durable mark is written by itself.
const IDLE: Duration = Duration::from_millis(100);
/// How soon the end of a sync beside the writing is noticed: after one that failed nothing may be answered.
const SYNC_ENDS: Duration = Duration::from_millis(10);

/// Starts the writer; it runs until it is told to end.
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

/// When the writer must act although nothing came.
struct FlushTimer {
    clock: Arc<dyn Clock>,
    /// Asynchronous flushing: how often to sync.
    interval: Option<Duration>,
    synced: tokio::time::Instant,
}

impl FlushTimer {
    fn new(flush: FlushMode, clock: Arc<dyn Clock>) -> FlushTimer {
        let interval = match flush {
            FlushMode::Sync => None,
            FlushMode::Async { interval } => Some(interval),
        };
        FlushTimer {
            synced: clock.now(),
            clock,
            interval,
        }
    }

    /// How long to wait for jobs.
    fn timeout(&self, writer: &Writer) -> Option<Duration> {
        match self.interval {
            Some(interval) if writer.dirty() => {
                let left = interval.saturating_sub(self.clock.now() - self.synced);
                Some(if writer.is_syncing() {
                    left.min(SYNC_ENDS)
                } else {
                    left
                })
            }
            _ => writer.has_idle_work().then_some(IDLE),
        }
    }

    /// Acts on the timers. `idle`: no job came within the timeout.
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
        let outcome = writer.process(jobs).and_then(|goes_on| {
            timer.tick(&mut writer, idle)?;
            Ok(goes_on)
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
            // Being woken says nothing: an earlier take may have had the job already.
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
        let outcome = writer.process(jobs).and_then(|goes_on| {
            timer.tick(&mut writer, idle)?;
            Ok(goes_on)
        });
        if !matches!(outcome, Ok(true)) {
            return writer.end(outcome.map(|_| ()));
        }
    }
}
