//! Counts the messages that this node delivers, and samples the counters to compute rates.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use jiff::civil::Date;
use parking_lot::{Mutex, MutexGuard};
use quorumlog_store::Store;
use quorumlog_store::state::counts::Count;
use tokio::time::Instant;

pub(crate) const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// The resolutions of the history, as (stride in samples, samples kept). The rows cover a minute,
/// an hour and a day.
const KEPT: [(u64, usize); 3] = [(1, 7), (60, 7), (360, 25)];
/// The number of counter shards. Threads use different shards to avoid lock contention.
const SHARDS: usize = 64;

/// The most pairs of a group and a topic that have rates of their own.
const PAIRS_MAX: usize = 50_000;

/// The consumer group and the topic whose deliveries are counted.
pub(crate) type Consumed = (Arc<str>, Arc<str>);

/// The counter for which a rate is computed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RateKey<'a> {
    Stored,
    Served,
    /// Pulls that found nothing.
    Missed,
    /// Timer messages that were delivered or recalled.
    TimersEnded,
    Topic(&'a str),
    /// The consumer group and the topic whose deliveries are counted.
    Group(&'a str, &'a str),
    /// The consumer group and the original topic whose send-backs are counted.
    SentBack(&'a str, &'a str),
}

#[derive(Default)]
struct Served {
    count: Count,
    /// The time and the next queue offset of the group's latest pull, by queue id.
    pulled: BTreeMap<i32, (Instant, i64)>,
}

/// The counts of one shard since the last collection, by group and topic.
#[derive(Default)]
#[repr(align(128))]
struct Shard(Mutex<HashMap<String, HashMap<String, Served, FixedState>, FixedState>>);

#[derive(Default)]
struct Collected {
    groups: BTreeMap<Consumed, Served>,
    total: Count,
}

/// A snapshot of all counters. The lists are sorted by key.
#[derive(Default)]
struct Sample {
    stored: Count,
    served: Count,
    missed: Count,
    timers_ended: Count,
    topics: Vec<(Arc<str>, Count)>,
    groups: Vec<(Consumed, Count)>,
    sent_back: Vec<(Consumed, Count)>,
}

/// Samples with their times, oldest first, a list for each row of [`KEPT`].
#[derive(Default)]
struct History([VecDeque<(Instant, Arc<Sample>)>; KEPT.len()]);

/// The message totals at the start of a local calendar day.
#[derive(Clone, Copy, Default)]
pub(crate) struct DayStart {
    /// The local day, or `None` before the first sample.
    day: Option<Date>,
    pub stored: u64,
    pub served: u64,
}

pub(crate) struct Traffic {
    missed: AtomicU64,
    longest_read_ms: AtomicU64,
    /// The traffic totals at the start of yesterday and of today.
    day_starts: Mutex<[DayStart; 2]>,
    shards: Vec<Shard>,
    collected: Mutex<Collected>,
    sent_back: Mutex<BTreeMap<Consumed, Count>>,
    history: Mutex<History>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Default for Traffic {
    fn default() -> Traffic {
        let mut history = History::default();
        history.keep(0, Instant::now(), Sample::default());
        Traffic {
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
            missed: AtomicU64::new(0),
            longest_read_ms: AtomicU64::new(0),
            day_starts: Mutex::default(),
            collected: Mutex::default(),
            sent_back: Mutex::default(),
            history: Mutex::new(history),
        }
    }
}

impl Traffic {
    /// Counts one response with messages. For a pull, `pulled` is its queue id and next offset.
    pub fn count(
        &self,
        group: &str,
        topic: &str,
        messages: usize,
        bytes: usize,
        pulled: Option<(i32, i64)>,
    ) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS);
        let mut shard = lock(&self.shards[SHARD.with(|shard| *shard)].0);
        let served = shard
            .entry_ref(group)
            .or_default()
            .entry_ref(topic)
            .or_default();
        served.count += Count {
            messages: messages as u64,
            bytes: bytes as u64,
            times: 1,
        };
        if let Some((queue, next)) = pulled {
            served.pulled.insert(queue, (Instant::now(), next));
        }
    }

    /// Counts a message of `topic` that a group sent back for a retry or as a dead letter.
    pub fn count_send_back(&self, group: &str, topic: &str) {
        let mut counts = lock(&self.sent_back);
        let key = (group.into(), topic.into());
        if counts.len() >= PAIRS_MAX && !counts.contains_key(&key) {
            return;
        }
        let count = counts.entry(key).or_default();
        count.messages += 1;
        count.times += 1;
    }

    /// Counts a pull that found nothing.
    pub fn count_miss(&self) {
        self.missed.fetch_add(1, Ordering::Relaxed);
    }

    fn missed(&self) -> Count {
        Count {
            times: self.missed.load(Ordering::Relaxed),
            ..Count::default()
        }
    }

    /// Records the latency of a read that blocked on the disk.
    pub fn record_disk_read(&self, time: Duration) {
        self.longest_read_ms
            .fetch_max(time.as_millis() as u64, Ordering::Relaxed);
    }

    pub fn longest_read_ms(&self) -> u64 {
        self.longest_read_ms.load(Ordering::Relaxed)
    }

    pub fn day_starts(&self) -> [DayStart; 2] {
        *lock(&self.day_starts)
    }

    fn collect(&self) -> MutexGuard<'_, Collected> {
        let mut all = lock(&self.collected);
        let counted = self
            .shards
            .iter()
            .flat_map(|shard| std::mem::take(&mut *lock(&shard.0)));
        for (group, topics) in counted {
            let group = Arc::<str>::from(group);
            for (topic, new) in topics {
                all.total += new.count;
                let key = (group.clone(), topic.into());
                if all.groups.len() >= PAIRS_MAX && !all.groups.contains_key(&key) {
                    continue;
                }
                let known = all.groups.entry(key).or_default();
                known.count += new.count;
                for (queue, pulled) in new.pulled {
                    let last = known.pulled.entry(queue).or_insert(pulled);
                    *last = pulled.max(*last);
                }
            }
        }
        all
    }

    /// Returns the deliveries since this node started, sorted by group and topic.
    pub fn served(&self) -> Vec<(Consumed, Count)> {
        let all = self.collect();
        all.groups
            .iter()
            .map(|(key, served)| (key.clone(), served.count))
            .collect()
    }

    /// Returns the total deliveries to all groups, including deleted groups.
    pub fn served_total(&self) -> Count {
        self.collect().total
    }

    /// Returns the next offset of a group's latest pull from this node, by queue id.
    pub fn pulled(&self, group: &str, topic: &str) -> BTreeMap<i32, i64> {
        let all = self.collect();
        let served = all.groups.get(&(group.into(), topic.into()));
        let pulled = served.into_iter().flat_map(|served| &served.pulled);
        pulled.map(|(queue, (_, next))| (*queue, *next)).collect()
    }

    /// Returns the increase of a counter over approximately `window`, and the exact duration that
    /// the increase covers.
    pub fn during(&self, store: &Store, window: Duration, of: RateKey<'_>) -> (Count, Duration) {
        let (age, before) = lock(&self.history).nearest(Instant::now(), window);
        let count = match of {
            RateKey::Stored => store.stored_total().count.since(before.stored),
            RateKey::Served => self.served_total().since(before.served),
            RateKey::Missed => self.missed().since(before.missed),
            RateKey::TimersEnded => store.timers_ended().since(before.timers_ended),
            RateKey::Topic(topic) => store
                .stored_in(topic)
                .count
                .since(find(&before.topics, &topic.into())),
            RateKey::Group(group, topic) => {
                let key = (group.into(), topic.into());
                let now = self.collect().groups.get(&key).map(|served| served.count);
                now.unwrap_or_default().since(find(&before.groups, &key))
            }
            RateKey::SentBack(group, topic) => {
                let key = (group.into(), topic.into());
                let now = lock(&self.sent_back).get(&key).copied();
                now.unwrap_or_default().since(find(&before.sent_back, &key))
            }
        };
        (count, age)
    }

    /// Samples the traffic counters, and drops the counters of deleted groups and topics.
    pub(crate) fn sample(&self, store: &Store, number: u64, day: Date) {
        let exists = |(group, topic): &Consumed| {
            store.group(group).is_some() && store.topic(topic).is_some()
        };
        self.collect().groups.retain(|key, _| exists(key));
        lock(&self.sent_back).retain(|key, _| exists(key));
        let topics = store.stored();
        let sample = Sample {
            stored: store.stored_total().count,
            served: self.served_total(),
            missed: self.missed(),
            timers_ended: store.timers_ended(),
            topics: topics
                .iter()
                .map(|(topic, stored)| (topic.clone(), stored.count))
                .collect(),
            groups: self.served(),
            sent_back: Vec::from_iter(lock(&self.sent_back).clone()),
        };
        let now = DayStart {
            day: Some(day),
            stored: sample.stored.messages,
            served: sample.served.messages,
        };
        match &mut *lock(&self.day_starts) {
            [_, today] if today.day.is_none() => today.day = now.day,
            [yesterday, today] if today.day != now.day => {
                *yesterday = std::mem::replace(today, now)
            }
            _ => {}
        }
        lock(&self.history).keep(number, Instant::now(), sample);
    }
}

fn find<K: Ord>(sorted: &[(K, Count)], key: &K) -> Count {
    let at = sorted.binary_search_by(|(other, _)| other.cmp(key));
    at.map(|at| sorted[at].1).unwrap_or_default()
}

impl History {
    fn keep(&mut self, number: u64, at: Instant, sample: Sample) {
        let sample = Arc::new(sample);
        for (kept, (every, count)) in self.0.iter_mut().zip(KEPT) {
            if number.is_multiple_of(every) {
                kept.push_back((at, sample.clone()));
                kept.drain(..kept.len().saturating_sub(count));
            }
        }
    }

    /// Returns the sample whose age is closest to `window`, together with that age.
    fn nearest(&self, now: Instant, window: Duration) -> (Duration, Arc<Sample>) {
        let aged = self
            .0
            .iter()
            .flatten()
            .map(|(at, sample)| (now - *at, sample.clone()));
        aged.min_by_key(|(age, _)| age.abs_diff(window))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_add_up_and_the_latest_pull_wins() {
        let traffic = Traffic::default();
        for next in [7, 9, 3] {
            std::thread::scope(|threads| {
                threads.spawn(|| traffic.count("g", "t", 2, 100, Some((1, next))));
            });
        }
        let count = Count {
            messages: 6,
            bytes: 300,
            times: 3,
        };
        assert_eq!(traffic.served(), [(("g".into(), "t".into()), count)]);
        assert_eq!(traffic.served_total(), count);
        assert_eq!(traffic.pulled("g", "t"), [(1, 3)].into());
    }

    #[test]
    fn a_bounded_history_covers_every_window() {
        let (mut history, mut now) = (History::default(), Instant::now());
        for number in 0..=3 * 8640 {
            now += SAMPLE_EVERY;
            history.keep(number, now, Sample::default());
        }
        assert_eq!(history.0.iter().flatten().count(), 39);
        for window in [10, 60, 600, 3600, 86_400].map(Duration::from_secs) {
            assert_eq!(history.nearest(now, window).0, window);
        }
    }
}
