//! The progress line of an import or a salvage.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanDuration};
use quorumlog::import::Progress;

/// Shows progress on standard error: in place on a terminal, and otherwise as occasional lines.
pub(super) struct ProgressDisplay {
    is_terminal: bool,
    is_verifying: bool,
    /// The start of the current pass.
    started: Instant,
    shown: Instant,
}

impl ProgressDisplay {
    pub fn new() -> ProgressDisplay {
        ProgressDisplay {
            is_terminal: std::io::stderr().is_terminal(),
            is_verifying: false,
            started: Instant::now(),
            shown: Instant::now(),
        }
    }

    pub fn show(
        &mut self,
        Progress {
            is_verifying,
            done,
            total,
        }: Progress,
    ) {
        if is_verifying != self.is_verifying || done == 0 {
            self.is_verifying = is_verifying;
            (self.started, self.shown) = (Instant::now(), Instant::now());
        }
        let interval = Duration::from_millis(if self.is_terminal { 200 } else { 5_000 });
        if done == 0 || self.shown.elapsed() < interval {
            return;
        }
        self.shown = Instant::now();
        let seconds = self.started.elapsed().as_secs_f64();
        let left = seconds * total.saturating_sub(done) as f64 / done as f64;
        self.clear();
        eprint!(
            "{}: {} of {}, about {} left{}",
            if is_verifying { "verifying" } else { "reading" },
            HumanBytes(done),
            HumanBytes(total),
            HumanDuration(Duration::from_secs(left as u32 as u64)),
            if self.is_terminal { "" } else { "\n" }
        );
    }

    pub fn clear(&self) {
        if self.is_terminal {
            eprint!("\r\x1b[K");
        }
    }
}
