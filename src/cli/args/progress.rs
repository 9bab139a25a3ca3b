//! The progress line of a long command.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanDuration};
use quorumlog_raft::offline::Progress;

use crate::table::thousands;

/// Shows progress on standard error: in place on a terminal, and otherwise as occasional lines. A
/// short command shows nothing. The line is cleared on drop.
pub(crate) struct ProgressLine {
    is_terminal: bool,
    format: fn(u64) -> String,
    step: String,
    done: u64,
    /// The start of the current step.
    started: Instant,
    shown: Instant,
}

impl ProgressLine {
    pub fn bytes() -> ProgressLine {
        ProgressLine::new(|bytes| HumanBytes(bytes).to_string())
    }

    pub fn items() -> ProgressLine {
        ProgressLine::new(thousands)
    }

    fn new(format: fn(u64) -> String) -> ProgressLine {
        ProgressLine {
            is_terminal: std::io::stderr().is_terminal(),
            format,
            step: String::new(),
            done: 0,
            started: Instant::now(),
            shown: Instant::now(),
        }
    }

    /// Returns a callback for the passes over a log. `step` names the pass that does not verify.
    pub fn of_log(step: &'static str) -> impl FnMut(Progress) + Send {
        let mut line = ProgressLine::bytes();
        move |pass| {
            let step = if pass.is_verifying { "verifying" } else { step };
            line.show(step, pass.done, pass.total);
        }
    }

    pub fn show(&mut self, step: &str, done: u64, total: u64) {
        if let Some(text) = self.update(Instant::now(), step, done, total) {
            self.clear();
            let end = if self.is_terminal { "" } else { "\n" };
            // A closed terminal must not interrupt the command.
            let _ = write!(std::io::stderr(), "{text}{end}");
        }
    }

    /// Records the progress, and returns the text if a new line is due.
    fn update(&mut self, now: Instant, step: &str, done: u64, total: u64) -> Option<String> {
        let is_new_pass = std::mem::replace(&mut self.done, done) > done || step != self.step;
        if is_new_pass {
            (self.step, self.started) = (step.to_string(), now);
        }
        let interval = Duration::from_millis(if self.is_terminal { 200 } else { 5_000 });
        // The first moments of a pass give no usable estimate.
        if done == 0 || now - self.shown.max(self.started) < interval {
            return None;
        }
        self.shown = now;
        let seconds = (now - self.started).as_secs_f64();
        let left = seconds * total.saturating_sub(done) as f64 / done as f64;
        let left = HumanDuration(Duration::from_secs((left.ceil() as u32).into()));
        let [done, total] = [done, total.max(done)].map(self.format);
        Some(format!("{step}: {done} of {total}, about {left} left"))
    }

    fn clear(&self) {
        if self.is_terminal {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_rare_and_each_pass_has_its_own_estimate() {
        let mut line = ProgressLine::items();
        line.is_terminal = false;
        let start = line.shown;
        for (second, step, done, expected) in [
            (0, "a", 0, None),
            (4, "a", 8, None),
            (5, "a", 10, Some("a: 10 of 40, about 15 seconds left")),
            (20, "b", 1, None),
            (21, "b", 1, None),
            (30, "b", 20, Some("b: 20 of 40, about 10 seconds left")),
            (40, "b", 50, Some("b: 50 of 50, about 0 seconds left")),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(line.update(now, step, done, 40).as_deref(), expected);
        }
    }
}
