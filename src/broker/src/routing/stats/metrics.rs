//! Histograms that only the HTTP port uses: request latencies, and rare events by topic. Recording
//! a value takes no lock.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash};
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use foldhash::fast::FixedState;
use prometheus::{Histogram, HistogramOpts};
use quorumlog_api::RequestKind;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::message::{Properties, property};
use quorumlog_protocol::names;
use quorumlog_store::{CommandOutcome, WriteOutcome};

use crate::routing::request::Request;
use crate::routing::write::{Change, Write};

/// The label for topics and groups beyond the series limit. It is not a valid topic or group name.
pub(crate) const OTHER: &str = "(other)";

/// The histogram buckets for request latency in ms, as in RocketMQ's metrics.
const CALL_MS: &[f64] = &[1., 3., 5., 7., 10., 100., 1000., 2000., 3000.];
const CREATE_MS: &[f64] = &[10., 100., 1000., 3000., 5000.];
const TIMER_SECONDS: &[f64] = &[60., 600., 3600., 43_200., 86_400., 259_200.];
const TRANSACTION_SECONDS: &[f64] = &[5., 60., 600., 3600., 43_200., 86_400.];
/// The histogram buckets for fsyncs, commits and the stages of a write, in seconds.
pub(super) const DISK_SECONDS: &[f64] = &[
    0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1., 2.5,
];

/// The maximum number of label combinations for request metrics. The number exceeds the
/// combinations that the endpoints can produce.
const CALLS_MAX: usize = 2048;
/// The maximum number of slots that linear probing tries for one key.
const PROBES: usize = 32;
/// The number of send latency buckets for each doubling of the latency. A bucket is 19 % wide.
const SEND_BUCKETS_PER_DOUBLING: f64 = 4.0;
/// The number of send latency buckets. The last bucket ends at 67 s, and includes longer sends.
const SEND_BUCKETS: usize = 105;

/// The labels of a request latency: the remoting codes and the type of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Call {
    pub request: i32,
    pub response: i32,
    pub long_polling: bool,
    pub one_way: bool,
    /// The method of a gRPC call. `request` is then the corresponding remoting code, and `response`
    /// the code in the response's status.
    pub grpc_method: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// A timer message was stored. The value is the time until it is due.
    TimerSet,
    /// A transaction was committed. For a commit and for a rollback, the value is the age of the
    /// half message.
    Commit,
    Rollback,
    DeadLetter,
}

/// The labels of an event: its type, its topic, and its consumer group or an empty string.
pub(crate) type EventLabels = (Event, String, String);

/// The histograms that the metrics endpoint exports.
pub(crate) struct Metrics {
    /// The address of the metrics listener.
    pub address: SocketAddr,
    /// The latency of log fsyncs, in seconds.
    pub syncs: Histogram,
    pub calls: Histograms<Call>,
    /// The number of sends in each latency bucket. The buckets of `calls` are too wide for a chart.
    sends: [AtomicU64; SEND_BUCKETS],
    /// The latency of topic and group creation, by request code and success.
    pub creations: Histograms<(i32, bool)>,
    events: Histograms<EventLabels>,
    other_events: Histograms<EventLabels>,
}

/// A fixed-size, insert-only hash table of histograms, which needs no lock.
pub(crate) struct Histograms<K>(Box<[OnceLock<(K, Histogram)>]>);

pub(super) fn histogram(bounds: &[f64]) -> Histogram {
    let options = HistogramOpts::new("unnamed", "The name is set on export.");
    Histogram::with_opts(options.buckets(bounds.to_vec())).expect("the bounds ascend")
}

impl<K: Clone + Eq + Hash> Histograms<K> {
    fn new(keys_max: usize) -> Histograms<K> {
        Histograms((0..keys_max).map(|_| OnceLock::new()).collect())
    }

    /// Records a value. Returns `false` if the table has no free slot for the key.
    fn observe(&self, key: &K, bounds: &[f64], value: f64) -> bool {
        let first = FixedState::default().hash_one(key) as u32 as usize;
        let found = (first..first + PROBES.min(self.0.len()))
            .map(|at| self.0[at % self.0.len()].get_or_init(|| (key.clone(), histogram(bounds))))
            .find(|(owner, _)| owner == key);
        found
            .inspect(|(_, histogram)| histogram.observe(value))
            .is_some()
    }

    pub fn iter(&self) -> impl Iterator<Item = &(K, Histogram)> {
        self.0.iter().filter_map(OnceLock::get)
    }
}

impl Metrics {
    /// Creates empty histograms. Events get at most `topics_max` separate series.
    pub fn new(address: SocketAddr, topics_max: usize) -> Metrics {
        Metrics {
            address,
            syncs: histogram(DISK_SECONDS),
            calls: Histograms::new(CALLS_MAX),
            sends: std::array::from_fn(|_| AtomicU64::new(0)),
            creations: Histograms::new(PROBES),
            events: Histograms::new(topics_max),
            other_events: Histograms::new(PROBES),
        }
    }

    /// Records the latency of a request. It is never inlined, so profiles show its cost.
    #[inline(never)]
    pub fn answered(&self, call: Call, took: Duration) {
        self.calls
            .observe(&call, CALL_MS, took.as_secs_f64() * 1000.0);
        if let request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE =
            call.request
        {
            let bucket = ((took.as_secs_f64() * 1e6).log2() * SEND_BUCKETS_PER_DOUBLING).ceil();
            self.sends[(bucket as usize).min(SEND_BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of sends in each latency bucket that is not empty. The key is the upper
    /// bound of the bucket, in microseconds.
    pub fn send_latencies(&self) -> BTreeMap<u64, u64> {
        let mut latencies = BTreeMap::new();
        for (bucket, count) in self.sends.iter().enumerate() {
            let bound = (bucket as f64 / SEND_BUCKETS_PER_DOUBLING).exp2().ceil();
            *latencies.entry(bound as u64).or_default() += count.load(Ordering::Relaxed);
        }
        latencies.retain(|_, count| *count > 0);
        latencies
    }

    /// Records the duration of a topic or group creation, on the node that served the request.
    pub(in crate::routing) fn served(&self, request: &Request, succeeded: bool) {
        if let RequestKind::Admin(
            code
            @ (request::UPDATE_AND_CREATE_TOPIC | request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP),
        ) = request.body.kind()
        {
            let ms = request.arrived.elapsed().as_secs_f64() * 1000.0;
            self.creations.observe(&(code, succeeded), CREATE_MS, ms);
        }
    }

    /// Counts ended transactions, timer messages and dead letters.
    #[inline(never)]
    pub(crate) fn written(&self, write: &Write, outcome: &WriteOutcome) {
        if let Some(end) = &write.ends
            && matches!(
                outcome,
                WriteOutcome::Stored { .. } | WriteOutcome::Command(CommandOutcome::Done)
            )
        {
            let event = if end.commits {
                Event::Commit
            } else {
                Event::Rollback
            };
            self.count(event, &end.topic, "", end.age_ms);
        }
        let (
            Change::Messages(messages) | Change::Requeue(_, messages),
            WriteOutcome::Stored {
                duplicate: false, ..
            }
            | WriteOutcome::Held {
                duplicate: false, ..
            },
        ) = (&write.change, outcome)
        else {
            return;
        };
        let properties =
            || Properties(messages.each.first().map_or(&[], |first| &first.properties));
        let topic = |name| properties().value(name).unwrap_or(&messages.topic);
        if messages.topic == names::TIMER_TOPIC {
            let due_ms: i64 = properties().number(property::TIMER_OUT_MS).unwrap_or(0);
            let ahead_ms = due_ms.saturating_sub(messages.common.store_ms);
            self.count(Event::TimerSet, topic(property::REAL_TOPIC), "", ahead_ms);
        } else if names::is_dlq_topic(&messages.topic) && !write.change.moves_dead_letter() {
            // The client controls this property, so validate it before using it as a label.
            let origin = Some(topic(property::RETRY_TOPIC))
                .filter(|topic| names::check_topic(topic).is_ok());
            let group = names::group_of(&messages.topic).unwrap_or_default();
            self.count(Event::DeadLetter, origin.unwrap_or(OTHER), group, 0);
        }
    }

    pub fn count(&self, event: Event, topic: &str, group: &str, ms: i64) {
        let bounds = match event {
            Event::TimerSet => TIMER_SECONDS,
            _ => TRANSACTION_SECONDS,
        };
        let seconds = ms.max(0) as f64 / 1000.0;
        if !self
            .events
            .observe(&(event, topic.into(), group.into()), bounds, seconds)
        {
            self.other_events
                .observe(&(event, OTHER.into(), OTHER.into()), bounds, seconds);
        }
    }

    pub fn events(&self) -> impl Iterator<Item = &(EventLabels, Histogram)> {
        self.events.iter().chain(self.other_events.iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metrics(topics_max: usize) -> Metrics {
        Metrics::new(([127, 0, 0, 1], 1).into(), topics_max)
    }

    #[test]
    fn events_of_too_many_topics_are_counted_together() {
        for topics_max in [0, 5] {
            let metrics = metrics(topics_max);
            (0..200).for_each(|n| metrics.count(Event::Commit, &format!("t{}", n % 100), "", 1));
            let counts: Vec<u64> = metrics
                .events()
                .map(|(_, seen)| seen.get_sample_count())
                .collect();
            assert_eq!((counts.len(), counts.iter().sum()), (topics_max + 1, 200));
        }
    }

    #[test]
    fn only_sends_are_counted_in_the_bucket_above_their_latency() {
        let metrics = metrics(0);
        for (request, us) in [(10, 0), (310, 1000), (320, 1020), (11, 5), (310, u64::MAX)] {
            let call = Call {
                request,
                response: 0,
                long_polling: false,
                one_way: false,
                grpc_method: None,
            };
            metrics.answered(call, Duration::from_micros(us));
        }
        let expected = [(1, 1), (1024, 2), (1 << 26, 1)];
        assert_eq!(metrics.send_latencies(), expected.into());
    }
}
