//! Clock drift: runs the monotonic clock of each node at its own rate.
//!
//! All timers of a node, in openraft and in the broker, use the paused Tokio clock of its process.
//! This module advances that clock. The network uses simulated time. A node's clock runs at one to
//! two times simulated time, so the rates of any two nodes differ by a factor of at most 2.

use std::time::Duration;

use crate::plan::{MAX_RATE, NORMAL_RATE, Node};

/// Clock rates of all nodes, in thousandths of simulated time.
pub(super) struct Clocks {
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

    /// Returns the time that the clock of `node` gains in one 1 ms step. Tokio timers have
    /// millisecond resolution, so drift accumulates until it reaches a whole millisecond.
    pub fn drift(&mut self, node: Node) -> Duration {
        let at = node as usize - 1;
        let drift_us = self.pending_drift_us[at] + self.rates[at] - NORMAL_RATE;
        self.pending_drift_us[at] = drift_us % 1000;
        Duration::from_millis(u64::from(drift_us / 1000))
    }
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

    #[test]
    fn drift_adds_up_to_the_rate() {
        let mut clocks = Clocks::new(&[1000, 1250, 2000]);
        let gained = |node| {
            (0..100)
                .map(|_| clocks.drift(node).as_millis())
                .sum::<u128>()
        };
        assert_eq!([1, 2, 3].map(gained), [0, 25, 100]);
    }
}
