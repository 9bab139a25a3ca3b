//! Clock drift: runs the monotonic clock of each node at its own rate.
//!
//! All timers of a node, in openraft and in the broker, use the paused Tokio clock of its host.
//! This module advances that clock. The network uses simulated time. A node's clock runs at one to
//! two times simulated time, so the rates of any two nodes differ by a factor of at most 2.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use crate::host::Host;
use crate::plan::{MAX_RATE, NORMAL_RATE, Node};

/// Clock rates of all nodes, in thousandths of simulated time.
pub(crate) struct Clocks {
    rates: Vec<u32>,
    /// Drift of each clock that has not been applied yet, in microseconds.
    pending_drift_us: Vec<u32>,
}

impl Clocks {
    /// Creates the clocks from their rates, in node order.
    ///
    /// # Panics
    ///
    /// Panics if a rate is outside `NORMAL_RATE..=MAX_RATE`.
    pub fn new(rates: &[u32]) -> Clocks {
        let in_bounds = |rate: &u32| (NORMAL_RATE..=MAX_RATE).contains(rate);
        assert!(
            rates.iter().all(in_bounds),
            "clock rates out of range: {rates:?}"
        );
        Clocks {
            rates: rates.to_vec(),
            pending_drift_us: vec![0; rates.len()],
        }
    }

    /// Swaps the clock rate of `node` with the slowest rate.
    pub fn slow_down(&mut self, node: Node) {
        let slowest = (0..self.rates.len()).min_by_key(|at| self.rates[*at]);
        if let Some(slowest) = slowest {
            self.rates.swap(slowest, node as usize - 1);
        }
    }

    pub fn rates(&self) -> &[u32] {
        &self.rates
    }

    /// Advances each clock by its drift over one 1 ms step. Tokio timers have millisecond
    /// resolution, so drift accumulates until it reaches a whole millisecond.
    pub fn step(&mut self, hosts: &[Arc<Host>]) {
        for (at, host) in hosts.iter().enumerate() {
            self.pending_drift_us[at] += self.rates[at] - NORMAL_RATE;
            let due = self.pending_drift_us[at] / 1000;
            self.pending_drift_us[at] %= 1000;
            if due > 0 {
                advance_clock(host, Duration::from_millis(u64::from(due)));
            }
        }
    }
}

fn advance_clock(host: &Host, by: Duration) {
    let Some(runtime) = host.process().runtime.clone() else {
        return;
    };
    let _here = runtime.enter();
    // The first poll advances the clock. The rest of the future only yields to other tasks, which
    // the next step runs anyway.
    let _waits = tokio::time::advance(by).now_or_never();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_down_swaps_in_the_slowest_rate() {
        let mut clocks = Clocks::new(&[1700, 1000, 2000]);
        clocks.slow_down(3);
        assert_eq!(clocks.rates(), [1700, 2000, 1000]);
        clocks.slow_down(3);
        assert_eq!(clocks.rates(), [1700, 2000, 1000]);
    }

    #[test]
    #[should_panic(expected = "rates")]
    fn rates_out_of_range_are_rejected() {
        Clocks::new(&[1000, 2001]);
    }

    /// A host at twice the normal rate observes 200 ms during 100 ms of simulated time.
    #[test]
    fn timers_and_instants_use_the_clock_of_their_host() {
        let ticks = Arc::new(std::sync::Mutex::new((0, Duration::ZERO)));
        let mut sim = turmoil::Builder::new()
            .tick_duration(crate::world::TICK)
            .build();
        let handle = Arc::new(std::sync::Mutex::new(None));
        let (seen, runtime) = (ticks.clone(), handle.clone());
        sim.host("n1", move || {
            let (seen, runtime) = (seen.clone(), runtime.clone());
            async move {
                *runtime.lock().unwrap() = Some(tokio::runtime::Handle::current());
                let begun = tokio::time::Instant::now();
                loop {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    let mut seen = seen.lock().unwrap();
                    *seen = (seen.0 + 1, begun.elapsed());
                }
            }
        });
        for _ in 0..100 {
            if let Some(runtime) = handle.lock().unwrap().clone() {
                let _here = runtime.enter();
                let _waits = tokio::time::advance(Duration::from_millis(1)).now_or_never();
            }
            sim.step().unwrap();
        }
        let (count, elapsed) = *ticks.lock().unwrap();
        assert!((19..=20).contains(&count), "{count} timers of 10 ms");
        assert!(elapsed >= Duration::from_millis(190), "{elapsed:?}");
    }
}
