//! The lag of the consumer groups over the last five minutes, from this node's applied state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::handlers::Node;

const SAMPLE_EVERY: Duration = Duration::from_secs(5);
const SAMPLES_MAX: usize = 60;
/// Maximum number of groups in a sample. The groups with the largest lag are kept.
const GROUPS_MAX: usize = 200;
/// The pause after a sample is at least this many times its duration, which bounds the cost of
/// sampling on a node with very many consumer offsets.
const PAUSE_FACTOR: u32 = 50;

#[derive(Default)]
pub(super) struct LagTrend(Mutex<VecDeque<Sample>>);

struct Sample {
    at_ms: i64,
    lags: BTreeMap<String, i64>,
    /// Whether all groups that are not in `lags` had no lag.
    is_complete: bool,
}

/// The lag of one group at one time.
#[derive(Serialize)]
pub(super) struct Point {
    /// The wall-clock time, in ms since the Unix epoch.
    at_ms: i64,
    /// The number of unconsumed messages, or `None` if the sample omits the group.
    lag: Option<i64>,
}

impl LagTrend {
    /// Samples the lag periodically. Never returns.
    pub async fn run(self: Arc<Self>, node: Arc<Node>) {
        loop {
            let (begun, sampled) = (Instant::now(), node.clone());
            if let Ok(lags) = spawn_blocking(move || lags(&sampled)).await {
                self.record(node.system_time_ms(), lags);
            }
            // The upper bound keeps one stall of the process from suspending the samples for long.
            sleep((begun.elapsed() * PAUSE_FACTOR).clamp(SAMPLE_EVERY, 6 * SAMPLE_EVERY)).await;
        }
    }

    fn record(&self, at_ms: i64, mut lags: Vec<(String, i64)>) {
        lags.retain(|(_, lag)| *lag > 0);
        lags.sort_by_key(|(_, lag)| Reverse(*lag));
        let mut samples = self.0.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(Sample {
            at_ms,
            is_complete: lags.len() <= GROUPS_MAX,
            lags: lags.into_iter().take(GROUPS_MAX).collect(),
        });
    }

    /// Returns the recent lag of a group, oldest first.
    pub fn of(&self, group: &str) -> Vec<Point> {
        let point = |sample: &Sample| Point {
            at_ms: sample.at_ms,
            lag: sample
                .lags
                .get(group)
                .copied()
                .or(sample.is_complete.then_some(0)),
        };
        self.0.lock().iter().map(point).collect()
    }
}

fn lags(node: &Node) -> Vec<(String, i64)> {
    let with_lag = |name: String| {
        let lag = node
            .clients
            .lag_of(&name)
            .iter()
            .map(|queue| queue.lag)
            .sum();
        (name, lag)
    };
    let groups = node.store.groups().into_iter();
    groups.map(|group| with_lag(group.name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trend_is_bounded_and_an_omitted_lag_is_not_zero() {
        let trend = LagTrend::default();
        let groups = |largest: i64| (0..=largest).map(|lag| (lag.to_string(), lag)).collect();
        for largest in [0; SAMPLES_MAX].into_iter().chain([200, 201]) {
            trend.record(0, groups(largest));
        }
        let last = |group| {
            Vec::from_iter(
                trend.of(group)[SAMPLES_MAX - 3..]
                    .iter()
                    .map(|point| point.lag),
            )
        };
        assert_eq!(last("1"), [Some(0), Some(1), None]);
        assert_eq!(last("201"), [Some(0), Some(0), Some(201)]);
    }
}
