//! The group's last minutes as this node saw them: rates, and changes of health. Each node keeps them for all, so that they
//! outlive a leader.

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
/// Five minutes.
const SAMPLES_MAX: usize = 150;
const CHANGES_MAX: usize = 12;
/// However many ask this node, it asks the others no more often.
const FRESH_FOR: Duration = Duration::from_millis(200);

/// Messages in, messages out, and sends that failed.
type Counts = [u64; 3];

#[derive(Default)]
pub(super) struct History(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    last: Option<(Instant, Arc<GroupReport>)>,
    /// By node: when it was last sampled, and what it had counted.
    counted: BTreeMap<String, (Instant, Counts)>,
    /// Time, and each of [`Counts`] a second.
    rates: VecDeque<(i64, [f64; 3])>,
    changes: VecDeque<Change>,
}

#[derive(Serialize)]
struct Change {
    at_ms: i64,
    health: Health,
}

impl History {
    /// Runs until the process ends.
    pub async fn run(self: Arc<Self>, node: Arc<Node>) {
        loop {
            sleep(SAMPLE_EVERY).await;
            let mut seen = self.0.lock().await;
            let (at, group) = seen.look(&node).await;
            seen.sample(group.reports(), at, node.wall_ms());
        }
    }

    pub async fn group(&self, node: &Node) -> Arc<GroupReport> {
        self.0.lock().await.look(node).await.1
    }

    pub async fn with_group(&self, node: &Node) -> Value {
        let mut seen = self.0.lock().await;
        let (_, group) = seen.look(node).await;
        json!({"now_ms": node.wall_ms(), "group": *group, "rates": seen.rates, "changes": seen.changes})
    }
}

impl Seen {
    async fn look(&mut self, node: &Node) -> (Instant, Arc<GroupReport>) {
        if let Some(last) = self
            .last
            .as_ref()
            .filter(|(at, _)| at.elapsed() < FRESH_FOR)
        {
            return last.clone();
        }
        let group = report::of_group(node).await;
        // A summary may hold a figure that moves all the time.
        let is_same = self.last.as_ref().is_some_and(|(_, last)| {
            (&last.leader, last.health.state, &last.health.advice)
                == (&group.leader, group.health.state, &group.health.advice)
        });
        // Every start begins without a leader.
        let starts = self.changes.is_empty() && group.health.state == State::Unavailable;
        if !is_same && !starts {
            self.changes.truncate(CHANGES_MAX - 1);
            self.changes.push_front(Change {
                at_ms: node.wall_ms(),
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
                // A node that has started again counts from 0.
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
    fn rates_add_up_over_nodes_that_come_go_and_start_again() {
        let (mut seen, mut at) = (Seen::default(), Instant::now());
        for counts in [&[1000][..], &[1020, 500], &[1040, 540], &[1040], &[1040, 8]] {
            let report = |(node, count): (usize, &u64)| NodeReport {
                name: node.to_string(),
                messages_in: *count,
                ..NodeReport::default()
            };
            let reports: Vec<_> = counts.iter().enumerate().map(report).collect();
            at += SAMPLE_EVERY;
            seen.sample(reports.iter(), at, 0);
        }
        let rates: Vec<f64> = seen.rates.iter().map(|(_, rates)| rates[0]).collect();
        assert_eq!(rates, [10.0, 30.0, 0.0, 2.0]);
    }
}
