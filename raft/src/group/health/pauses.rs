//! Detects the pauses of this process, such as SIGSTOP or swapping.
//!
//! A timer ticks only while the runtime runs and reads its sockets, so a pause is a gap in the ticks.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::thresholds::PAUSED_AFTER;

const TICK: Duration = Duration::from_millis(100);
/// The number of ticks within which a server reads the requests that waited during a pause.
const READING_TICKS: usize = 5;
/// The number of ticks within which a node has exchanged messages with its peers again.
const TICKS: usize = 10;

/// The times of the latest ticks, oldest first.
#[derive(Default)]
pub struct Pauses(Mutex<VecDeque<Instant>>);

impl Pauses {
    /// Records the ticks. No pause is detected before this starts.
    pub async fn watch(&self) -> ! {
        loop {
            self.tick();
            sleep(TICK).await;
        }
    }

    fn tick(&self) {
        let mut ticks = self.0.lock();
        if ticks.len() > TICKS {
            ticks.pop_front();
        }
        ticks.push_back(Instant::now());
    }

    /// Returns the longest pause whose requests may still be unread. The result is up to one tick
    /// too short. Pauses do not add up, because the sockets are read between them.
    pub fn longest(&self) -> Duration {
        self.longest_gap(READING_TICKS).saturating_sub(TICK)
    }

    /// Returns whether this process has resumed from a pause within the last second. It may not
    /// have read the messages of its peers yet, so their silence is no evidence.
    pub fn has_just_resumed(&self) -> bool {
        self.longest_gap(TICKS) >= PAUSED_AFTER
    }

    /// Returns the longest gap before one of the latest `count` ticks, or since the last tick.
    fn longest_gap(&self, count: usize) -> Duration {
        let ticks = self.0.lock();
        let starts = ticks.iter().rev().take(count + 1);
        let ends = [Instant::now()].into_iter().chain(starts.clone().copied());
        let gaps = ends.zip(starts).map(|(end, start)| end - *start);
        gaps.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_longest_pause_counts_until_the_process_has_run_for_five_ticks() {
        let pauses = Arc::new(Pauses::default());
        let watched = pauses.clone();
        tokio::spawn(async move { watched.watch().await });
        // Each row: the length of a pause, the running time after it, and the longest pause.
        for (paused_ms, running_ms, longest_ms) in [
            (0, 1050, 0),
            (9000, 0, 9000),
            (0, 490, 9000),
            (0, 20, 0),
            (700, 50, 700),
            (700, 50, 700),
            (2000, 50, 2000),
            (700, 50, 2000),
            (0, 500, 0),
        ] {
            advance(Duration::from_millis(paused_ms)).await;
            sleep(Duration::from_millis(running_ms)).await;
            let found = pauses.longest();
            let longest = Duration::from_millis(longest_ms);
            let expected = longest.saturating_sub(TICK)..=longest;
            assert!(expected.contains(&found), "{found:?} for {longest:?}");
        }
    }
}
