//! Detects pauses of the process, such as SIGSTOP, swapping or a frozen virtual machine.
//!
//! Requests carry no time, so one that is read after a pause may be as old as that pause. A timer
//! ticks only while the runtime runs and reads its sockets. The last [`TICKS`] ticks therefore span
//! more than their nominal time if, and only if, there was a pause among them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(100);
/// The number of ticks within which a node reads the requests that waited during a pause.
const TICKS: u32 = 5;

/// The times of the latest ticks, oldest first.
pub(super) struct Pauses(Mutex<[Instant; TICKS as usize]>);

impl Pauses {
    pub fn new() -> Pauses {
        Pauses(Mutex::new([Instant::now(); TICKS as usize]))
    }

    /// Records the ticks. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            let mut ticks = self.0.lock();
            ticks[0] = Instant::now();
            ticks.rotate_left(1);
        }
    }

    /// Returns the total length of the pauses since the oldest tick, even before the timer fires
    /// again. Each pause counts up to one tick less than it lasted.
    pub fn recent(&self) -> Duration {
        self.0.lock()[0].elapsed().saturating_sub(TICKS * TICK)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_add_up_until_the_process_has_run_for_five_ticks() {
        let pauses = Arc::new(Pauses::new());
        tokio::spawn(pauses.clone().run());
        // Each row: the length of a pause, the running time after it, and the recent pauses.
        for (paused_ms, running_ms, recent_ms) in [
            (0, 50, 0),
            (0, 1000, 0),
            (9000, 0, 9000),
            (0, 150, 9000),
            (2000, 50, 11_000),
            (0, 200, 2000),
            (0, 200, 0),
        ] {
            advance(Duration::from_millis(paused_ms)).await;
            sleep(Duration::from_millis(running_ms)).await;
            let (found, recent) = (pauses.recent(), Duration::from_millis(recent_ms));
            let expected = recent.saturating_sub(2 * TICK)..=recent;
            assert!(expected.contains(&found), "{found:?} for {recent:?}");
        }
    }
}
