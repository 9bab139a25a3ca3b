//! The measured interval of a run: its progress bar, and the process samples at its ends.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::procs::{self, Usage};
use super::report::progress;
use crate::CliError;

/// The duration of the measured interval, and process samples from its start and its end.
pub(super) struct Window {
    pub seconds: f64,
    before: Vec<procs::Sample>,
    after: Vec<procs::Sample>,
}

impl Window {
    /// Runs `work`, and samples the processes `pids` before and after it. The last sample in each
    /// list is of this process.
    pub fn around(
        pids: &[u32],
        work: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<Window, CliError> {
        let pids = [pids, &[std::process::id()]].concat();
        let (before, start) = (procs::sample(&pids)?, Instant::now());
        work()?;
        Ok(Window {
            seconds: start.elapsed().as_secs_f64().max(1e-9),
            before,
            after: procs::sample(&pids)?,
        })
    }

    /// Returns the usage of the watched processes, and the load generator's CPU time per message.
    pub fn usage(&self, messages: u64) -> (Vec<Usage>, f64) {
        let mut usage = procs::usage(&self.before, &self.after, messages);
        let own = usage.pop().map_or(0.0, |own| own.cpu_us_per_message);
        (usage, own)
    }
}

/// Blocks until the end of `measured`, showing a progress bar, and samples the processes `pids` at
/// both ends of that interval.
pub(super) fn watch(
    measured: Range<Instant>,
    pids: &[u32],
    json: bool,
) -> Result<Window, CliError> {
    let total = measured.end.saturating_duration_since(Instant::now());
    let bar = if json {
        indicatif::ProgressBar::hidden()
    } else {
        progress(total.as_millis() as u64, "{bar:40} {percent:>3}% {msg}")
    };
    bar.set_message("warming up");
    let start = Instant::now();
    let sleep_until = |until: Instant| {
        while Instant::now() < until {
            bar.set_position(start.elapsed().as_millis() as u64);
            let left = until.saturating_duration_since(Instant::now());
            std::thread::sleep(left.min(Duration::from_millis(250)));
        }
    };
    sleep_until(measured.start);
    Window::around(pids, || {
        bar.set_message("measuring");
        sleep_until(measured.end);
        bar.finish_and_clear();
        Ok(())
    })
}
