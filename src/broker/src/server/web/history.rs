//! Recent message rates, send latencies, replica lag, leaders and health changes of the group.
//!
//! Every node samples the whole group, so the history survives the loss of the leader.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorumlog_client::status::{GroupReport, Health, NodeReport, Replica, State};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::handlers::Node;
use crate::handlers::status::report;

const SAMPLE_EVERY: Duration = Duration::from_secs(2);
/// Number of samples to keep, which covers five minutes.
const SAMPLES_MAX: usize = 150;
const CHANGES_MAX: usize = 12;
/// Time for which a group report is reused. This limits how often HTTP clients can make this node
/// query its peers.
const REPORT_MAX_AGE: Duration = Duration::from_millis(200);

/// The counters of one node at the previous sample.
struct Counted {
    at: Instant,
    /// The start time of the node's process. The counters of a restarted node begin at 0.
    started_ms: i64,
    /// Messages stored, messages delivered, and failed sends.
    counts: [u64; 3],
    latencies: BTreeMap<u64, u64>,
}

/// The activity of the group since the previous sample.
#[derive(Serialize)]
struct Sample {
    /// The wall-clock time, in ms since the Unix epoch.
    at_ms: i64,
    /// The per-second rates of [`Counted::counts`].
    rates: [f64; 3],
    /// The median and the 99th percentile of the send latency, or `None` if there was no send.
    latency_us: [Option<u64>; 2],
    /// The lag of each replica by its label, as far as a leader knows it. An unreachable replica
    /// never has the lag 0, because its last confirmation says nothing about its present state.
    lag_bytes: BTreeMap<String, Option<u64>>,
    /// The label of the leader, if an earlier sample had the leader of another term.
    new_leader: Option<String>,
}

#[derive(Default)]
pub(super) struct History {
    samples: Mutex<Samples>,
    latest: parking_lot::Mutex<Option<Arc<GroupReport>>>,
}

#[derive(Default)]
struct Samples {
    last: Option<(Instant, Arc<GroupReport>)>,
    /// The counters of each node, keyed by node name.
    counted: BTreeMap<String, Counted>,
    /// The term of the last sampled leader.
    term: Option<u64>,
    recent: VecDeque<Sample>,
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
            let mut samples = self.samples.lock().await;
            let (at, group) = samples.refresh(&node).await;
            *self.latest.lock() = Some(group.clone());
            let reports = Vec::from_iter(group.reports());
            samples.sample(&reports, group.leader.as_ref(), at, node.system_time_ms());
        }
    }

    /// Returns a recent group report.
    pub async fn group(&self, node: &Node) -> Arc<GroupReport> {
        self.samples.lock().await.refresh(node).await.1
    }

    /// Returns the report of the last sample, without waiting for the other nodes.
    pub fn latest(&self) -> Option<Arc<GroupReport>> {
        self.latest.lock().clone()
    }

    /// Returns a recent group report together with the samples and health changes, as JSON.
    pub async fn with_group(&self, node: &Node) -> Value {
        let mut samples = self.samples.lock().await;
        let (_, group) = samples.refresh(node).await;
        let (now_ms, recent, changes) = (node.system_time_ms(), &samples.recent, &samples.changes);
        json!({"now_ms": now_ms, "group": *group, "samples": recent, "changes": changes})
    }
}

impl Samples {
    /// Returns the cached group report or collects a new report, recording any change of health.
    async fn refresh(&mut self, node: &Node) -> (Instant, Arc<GroupReport>) {
        if let Some(last @ (at, _)) = &self.last
            && at.elapsed() < REPORT_MAX_AGE
        {
            return last.clone();
        }
        let group = report::of_group(&node.status).await;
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

    fn sample(
        &mut self,
        reports: &[&NodeReport],
        leader: Option<&String>,
        at: Instant,
        at_ms: i64,
    ) {
        let is_first = self.counted.is_empty();
        let (mut rates, mut latencies) = ([0.0; 3], BTreeMap::new());
        for report in reports {
            let now = Counted::of(report, at);
            if let Some(before) = self.counted.get(&report.name) {
                now.add_increase(before, &mut rates, &mut latencies);
            }
            self.counted.insert(report.name.clone(), now);
        }
        let leader = reports.iter().find(|node| Some(&node.name) == leader);
        let previous_term = leader.and_then(|leader| self.term.replace(leader.term));
        if is_first {
            return;
        }
        let replicas = leader
            .into_iter()
            .flat_map(|leader| &leader.leading.replicas);
        let lag = |replica: &Replica| {
            let responds = reports.iter().any(|node| node.name == replica.name);
            replica.lag_bytes.filter(|lag| responds || *lag > 0)
        };
        if self.recent.len() == SAMPLES_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(Sample {
            at_ms,
            rates: rates.map(|rate| (rate * 10.0).round() / 10.0),
            latency_us: [50, 99].map(|percent| percentile(&latencies, percent)),
            lag_bytes: replicas
                .map(|replica| (replica.label.clone(), lag(replica)))
                .collect(),
            new_leader: leader
                .filter(|leader| previous_term.is_some_and(|term| term != leader.term))
                .map(|leader| leader.label.clone()),
        });
    }
}

impl Counted {
    fn of(report: &NodeReport, at: Instant) -> Counted {
        let failed = report
            .traffic
            .refused
            .iter()
            .map(|refused| refused.count)
            .sum();
        Counted {
            at,
            started_ms: report.program.started_ms,
            counts: [
                report.traffic.messages_in,
                report.traffic.messages_out,
                failed,
            ],
            latencies: report.send_latency_us.clone(),
        }
    }

    /// Adds the node's activity since `before` to the group's rates and latency histogram.
    fn add_increase(&self, before: &Counted, rates: &mut [f64; 3], sends: &mut BTreeMap<u64, u64>) {
        let has_restarted = self.started_ms != before.started_ms;
        let increase = |now: u64, then| now.saturating_sub(if has_restarted { 0 } else { then });
        let seconds = (self.at - before.at).as_secs_f64();
        for (at, rate) in rates.iter_mut().enumerate() {
            *rate += increase(self.counts[at], before.counts[at]) as f64 / seconds;
        }
        for (bound, count) in &self.latencies {
            let then = before.latencies.get(bound).copied().unwrap_or(0);
            *sends.entry(*bound).or_default() += increase(*count, then);
        }
    }
}

/// Returns the upper bound of the bucket that holds a percentile, or `None` without any value.
fn percentile(histogram: &BTreeMap<u64, u64>, percent: u64) -> Option<u64> {
    let rank = (histogram.values().sum::<u64>() * percent).div_ceil(100);
    let mut seen = 0;
    histogram.iter().find_map(|(bound, count)| {
        seen += count;
        (seen >= rank.max(1)).then_some(*bound)
    })
}

#[cfg(test)]
mod tests {
    use quorumlog_client::status::{ProgramReport, TrafficReport};

    use super::*;

    #[test]
    fn samples_are_summed_over_nodes_that_join_leave_and_restart() {
        let (mut samples, mut at) = (Samples::default(), Instant::now());
        for counts in [&[1000][..], &[1020, 500], &[1040, 540], &[1040], &[1040, 8]] {
            // The sends of node 0 take 100 µs, and those of node 1 take 200 µs.
            let report = |(node, count): (u64, &u64)| NodeReport {
                name: node.to_string(),
                send_latency_us: [(100 * (node + 1), *count)].into(),
                program: ProgramReport {
                    started_ms: i64::from(*count == 8),
                    ..ProgramReport::default()
                },
                traffic: TrafficReport {
                    messages_in: *count,
                    ..TrafficReport::default()
                },
                ..NodeReport::default()
            };
            let reports: Vec<_> = (0..).zip(counts).map(report).collect();
            at += SAMPLE_EVERY;
            samples.sample(&Vec::from_iter(&reports), None, at, 0);
        }
        let found = samples
            .recent
            .iter()
            .map(|sample| (sample.rates[0], sample.latency_us));
        let expected = [
            (10.0, [Some(100); 2]),
            (30.0, [Some(200); 2]),
            (0.0, [None; 2]),
            (2.0, [Some(200); 2]),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }

    #[test]
    fn each_new_term_is_marked_once_also_after_a_time_without_a_leader() {
        let (mut samples, mut at) = (Samples::default(), Instant::now());
        // The term 0 stands for a sample without a leader.
        for term in [0, 1, 1, 0, 1, 0, 2, 2, 4] {
            let report = NodeReport {
                term,
                label: term.to_string(),
                ..NodeReport::default()
            };
            at += SAMPLE_EVERY;
            samples.sample(&[&report], (term > 0).then_some(&report.name), at, 0);
        }
        let marks = samples
            .recent
            .into_iter()
            .filter_map(|sample| sample.new_leader);
        assert_eq!(Vec::from_iter(marks), ["2", "4"]);
    }

    #[test]
    fn one_slow_send_in_fifty_is_in_the_99th_percentile_only() {
        let histogram = [(1, 0), (100, 49), (9000, 1)].into();
        let found = [50, 99].map(|percent| percentile(&histogram, percent));
        assert_eq!(found, [Some(100), Some(9000)]);
    }
}
