//! Recent message rates and health changes of the group, for the web page.
//!
//! Every node samples the whole group, so the history survives the loss of the leader.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::broker::context::node::Node;
use crate::broker::status::health::{GroupReport, Health, NodeReport, State};
use crate::broker::status::report;

const SAMPLE_EVERY: Duration = Duration::from_secs(2);
/// Number of rate samples to keep, which covers five minutes.
const SAMPLES_MAX: usize = 150;
const CHANGES_MAX: usize = 12;
/// Time for which a group report is reused. This limits how often HTTP clients can make this node
/// query its peers.
const REPORT_MAX_AGE: Duration = Duration::from_millis(200);

/// A node's counters: messages stored, messages delivered, and failed sends.
type Counts = [u64; 3];

#[derive(Default)]
pub(super) struct History(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    last: Option<(Instant, Arc<GroupReport>)>,
    /// The time and the counters of the previous sample, keyed by node name.
    counted: BTreeMap<String, (Instant, Counts)>,
    /// Samples of wall-clock time (ms since the Unix epoch) and the per-second rates of [`Counts`].
    rates: VecDeque<(i64, [f64; 3])>,
    changes: VecDeque<Change>,
}

#[derive(Serialize)]
struct Change {
    at_ms: i64,
    health: Health,
}

impl History {
    /// Samples the group periodically. Never returns.
    pub async fn run(self: Arc<Self>, node: Arc<Node>) {
        loop {
            sleep(SAMPLE_EVERY).await;
            let mut samples = self.0.lock().await;
            let (at, group) = samples.refresh(&node).await;
            samples.sample(group.reports(), at, node.system_time_ms());
        }
    }

    /// Returns a recent group report.
    pub async fn group(&self, node: &Node) -> Arc<GroupReport> {
        self.0.lock().await.refresh(node).await.1
    }

    /// Returns a recent group report together with the rates and health changes, as JSON.
    pub async fn with_group(&self, node: &Node) -> Value {
        let mut samples = self.0.lock().await;
        let (_, group) = samples.refresh(node).await;
        json!({"now_ms": node.system_time_ms(), "group": *group, "rates": samples.rates, "changes": samples.changes})
    }
}

impl Samples {
    /// Returns the cached group report or collects a new report, recording any change of health.
    async fn refresh(&mut self, node: &Node) -> (Instant, Arc<GroupReport>) {
        if let Some(last) = self
            .last
            .as_ref()
            .filter(|(at, _)| at.elapsed() < REPORT_MAX_AGE)
        {
            return last.clone();
        }
        let group = report::of_group(node).await;
        // The summary is not compared, because it may contain a number that changes constantly.
        let is_same = self.last.as_ref().is_some_and(|(_, last)| {
            (&last.leader, last.health.state, &last.health.advice)
                == (&group.leader, group.health.state, &group.health.advice)
        });
        // A node has no leader right after startup, which is not worth recording.
        let starts = self.changes.is_empty() && group.health.state == State::Unavailable;
        if !is_same && !starts {
            self.changes.truncate(CHANGES_MAX - 1);
            self.changes.push_front(Change {
                at_ms: node.system_time_ms(),
                health: group.health.clone(),
            });
        }
        self.last.insert((Instant::now(), Arc::new(group))).clone()
    }

    fn sample<'a>(
        &mut self,
        reports: impl Iterator<Item = &'a NodeReport>,
        at: Instant,
        wall_ms: i64,
    ) {
        let is_first = self.counted.is_empty();
        let mut rates = [0.0; 3];
        for report in reports {
            let failed = report.refused.iter().map(|refused| refused.count).sum();
            let now = [report.messages_in, report.messages_out, failed];
            let Some((then, before)) = self.counted.insert(report.name.clone(), (at, now)) else {
                continue;
            };
            for (rate, (now, before)) in rates.iter_mut().zip(now.into_iter().zip(before)) {
                // The counters of a restarted node begin at 0.
                *rate += now.checked_sub(before).unwrap_or(now) as f64 / (at - then).as_secs_f64();
            }
        }
        if !is_first {
            self.rates
                .push_back((wall_ms, rates.map(|rate| (rate * 10.0).round() / 10.0)));
            self.rates
                .drain(..self.rates.len().saturating_sub(SAMPLES_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_summed_over_nodes_that_join_leave_and_restart() {
        let (mut samples, mut at) = (Samples::default(), Instant::now());
        for counts in [&[1000][..], &[1020, 500], &[1040, 540], &[1040], &[1040, 8]] {
            let report = |(node, count): (usize, &u64)| NodeReport {
                name: node.to_string(),
                messages_in: *count,
                ..NodeReport::default()
            };
            let reports: Vec<_> = counts.iter().enumerate().map(report).collect();
            at += SAMPLE_EVERY;
            samples.sample(reports.iter(), at, 0);
        }
        let rates: Vec<f64> = samples.rates.iter().map(|(_, rates)| rates[0]).collect();
        assert_eq!(rates, [10.0, 30.0, 0.0, 2.0]);
    }
}
