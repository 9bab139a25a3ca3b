//! Counts a pause of the process, such as SIGSTOP or swapping, against the time of admin requests.
//!
//! Requests carry no time, so a request that is read after a pause may be as old as that pause. Its
//! tool may have timed out meanwhile, and its deletion must spare a topic that was created since. A
//! timer ticks only while the runtime runs and reads its sockets, so a pause is a gap in the ticks.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::Failure;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::{Instant, sleep};

use crate::routing::endpoint::{Audience, Endpoint};
use crate::routing::request::Request;

const TICK: Duration = Duration::from_millis(100);
/// The number of ticks within which a server reads the requests that waited during a pause.
const TICKS: usize = 5;

/// The times of the latest ticks, oldest first.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<VecDeque<Instant>>);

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

    /// Returns the longest pause since the oldest tick, even before the timer fires again. The
    /// result is up to one tick too short. Pauses do not add up, because the sockets are read
    /// between them.
    fn longest(&self) -> Duration {
        let ticks = self.0.lock();
        let ends = ticks.iter().copied().skip(1).chain([Instant::now()]);
        let gaps = ends.zip(ticks.iter()).map(|(end, start)| end - *start);
        gaps.max().unwrap_or_default().saturating_sub(TICK)
    }

    /// Returns the deadline of a request that a client has sent to this process.
    ///
    /// # Errors
    ///
    /// Refuses an admin request that has less than a quarter of its time left.
    pub fn deadline<N>(
        &self,
        request: &Request,
        endpoint: &Endpoint<N>,
    ) -> Result<Instant, Failure> {
        let is_admin = matches!(endpoint.audience, Audience::Admin(_));
        if !is_admin || sabotage::on(Sabotage::PauseNotCounted) {
            return Ok(request.arrived + endpoint.time_limit);
        }
        let age = request.arrived.elapsed().max(self.longest());
        if age > endpoint.time_limit * 3 / 4 {
            return Err(Failure::Busy(format!(
                "this server was paused, and the request may be {age:.1?} old; if you still want \
                 its effect, send it again"
            )));
        }
        Ok(Instant::now() + (endpoint.time_limit - age))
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
