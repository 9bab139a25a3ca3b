//! Cancellation of timer messages by a second message with `TIMER_DEL_UNIQKEY`.
//!
//! A cancellation is stored like a timer, so it is as durable as any send. The leader processes it
//! without waiting for its due time: it recalls the matching timers that were stored before it, and
//! then the cancellation itself. A new leader repeats both steps.
//!
//! The delivery of timers does not wait for those lookups. It compares each due timer with the
//! pending cancellations (see `unprocessed`), and recalls the timer if one matches. A cancellation
//! stays pending until its timers are recalled, so one of the two tasks always applies it.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_api::Failure;
use quorumlog_protocol::message::{Record, property};
use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_raft::WriteKind;
use quorumlog_store::{Command, DueTimer, KeySearch, Store, StoreError, TimerKind};
use xxhash_rust::xxh3::xxh3_128;

use super::Pending;
use super::copy_forward::first_offset;
use super::delivery::{self, POLL_INTERVAL};
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::schedule::Schedule;
use crate::handlers::context::{Proposing, key_search};
use crate::routing::write::Write;

/// The due times of a cancellation and of its timer must differ by less than this many ms. RocketMQ
/// requires the same slot of its timer wheel, which is one second long.
pub(super) const TOLERANCE_MS: i64 = 1_000;
/// Maximum number of cancellations in one batch. Each needs a lookup by key.
const BATCH_MAX: usize = 64;
/// The number of the most urgent cancellations that a batch is chosen from. If all of them are
/// [`Deferred`], later cancellations stay pending, and the delivery of timers applies them.
const LISTED_MAX: usize = 4_096;

/// The cancellations whose lookup was incomplete, by queue offset, with [`Identity::end_ms`]. They
/// stay pending until the delivery of timers has passed that time.
type Deferred = BTreeMap<i64, i64>;

/// Processes cancellations while this node is the leader.
///
/// This is a task of its own, because a recall waits for the replicas that the acknowledgement
/// policy requires, and must not delay unrelated timers.
pub(super) const SCHEDULE: Schedule<Pending, Deferred> = Schedule {
    work: "cancel timer messages",
    needs: None,
    interval: POLL_INTERVAL,
    step: |node, deferred| Box::pin(process_batch(node, deferred)),
};

/// The values by which a cancellation is matched with a timer message.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    /// The [`name_hash`] of the topic and of the timer's unique key.
    pub name: u128,
    pub due_ms: i64,
    /// The queue offset at which the record was first stored.
    pub sent_at: Option<i64>,
}

impl Identity {
    pub(super) fn of_cancellation(record: &Record<'_>) -> Identity {
        Identity::new(record, named_key(record))
    }

    /// Returns `None` if no cancellation can match the record.
    pub(super) fn of_timer(record: &Record<'_>) -> Option<Identity> {
        let key = record.properties().hot().unique_key?;
        let is_timer =
            record.topic() == TIMER_TOPIC && TimerKind::of(record).0 == TimerKind::Message;
        is_timer.then(|| Identity::new(record, key))
    }

    fn new(record: &Record<'_>, key: &str) -> Identity {
        Identity {
            name: name_hash(record.real_topic(), key),
            due_ms: TimerKind::of(record).1,
            sent_at: first_offset(record),
        }
    }

    /// Returns the time before which all matching records are due.
    pub(super) fn end_ms(&self) -> i64 {
        self.due_ms.saturating_add(TOLERANCE_MS)
    }

    /// Returns whether a record with this due time can match.
    pub(super) fn is_near(&self, due_ms: i64) -> bool {
        due_ms.abs_diff(self.due_ms) < TOLERANCE_MS as u64
    }

    pub(super) fn cancels(&self, timer: &Identity) -> bool {
        self.name == timer.name && timer.sent_at < self.sent_at && self.is_near(timer.due_ms)
    }
}

/// Returns a hash that stands for a topic and a unique key, which may be 32 KiB long.
fn name_hash(topic: &str, key: &str) -> u128 {
    let length = topic.len().to_le_bytes();
    xxh3_128(&[length.as_slice(), topic.as_bytes(), key.as_bytes()].concat())
}

/// Processes one batch of cancellations, the most urgent first. Returns `true` if there were any.
async fn process_batch(
    node: &Proposing<Pending>,
    deferred: &mut Deferred,
) -> Result<bool, Failure> {
    if node.store.pending_timers() == 0 || !node.routing.accepts(WriteKind::State) {
        deferred.clear();
        return Ok(false);
    }
    let limit = LISTED_MAX.min(BATCH_MAX + deferred.len());
    let next =
        node.blocking(move |store| store.due_timers(TimerKind::Cancellation, i64::MAX, limit));
    let mut offsets = next.await?.map_err(unreadable)?;
    if offsets.is_empty() {
        return Ok(false);
    }
    // This read follows the listing, so it includes every timer that those cancellations match.
    let first_ms = node.blocking(first_timer_ms).await?.map_err(unreadable)?;
    deferred.retain(|_, end_ms| first_ms < *end_ms);
    if deferred.len() > LISTED_MAX {
        // An evicted cancellation is still pending, so the eviction costs only another lookup.
        let listed: BTreeSet<i64> = offsets.iter().copied().collect();
        deferred.retain(|offset, _| listed.contains(offset));
    }
    offsets.retain(|offset| !deferred.contains_key(offset));
    offsets.truncate(BATCH_MAX);
    if offsets.is_empty() {
        return Ok(false);
    }
    let (mut of_timers, mut of_cancellations) = (Vec::new(), Vec::new());
    for message in delivery::read(node, TIMER_TOPIC, offsets).await? {
        let cancellation = Record::stored(&message);
        if first_ms < Identity::of_cancellation(&cancellation).end_ms() {
            of_timers.extend(recall_matches(node, &cancellation, deferred).await?);
        }
        if !deferred.contains_key(&cancellation.queue_offset()) {
            of_cancellations.push(recall(&cancellation));
        }
    }
    // A recall has no effect if retention has just moved its timer. The next batch finds the copy.
    let count = of_timers.len();
    if delivery::deliver(node, of_timers).await? == count {
        delivery::deliver(node, of_cancellations).await?;
    }
    Ok(true)
}

/// Returns the earliest due time of the pending timer messages. May block on disk I/O.
fn first_timer_ms(store: &Store) -> Result<i64, StoreError> {
    let from = DueTimer {
        due_ms: 0,
        offset: 0,
    };
    let first = store.timers_from(TimerKind::Message, from, i64::MAX, 1)?;
    Ok(first.first().map_or(i64::MAX, |timer| timer.due_ms))
}

/// Builds the recalls of the pending timers that a cancellation matches. Defers the cancellation if
/// there may be more.
async fn recall_matches(
    node: &Pending,
    cancellation: &Record<'_>,
    deferred: &mut Deferred,
) -> Result<Vec<Write>, Failure> {
    let (topic, key) = (cancellation.real_topic(), named_key(cancellation));
    let target = Identity::of_cancellation(cancellation);
    let is_match = move |record: &Record<'_>| {
        Identity::of_timer(record).is_some_and(|timer| target.cancels(&timer))
    };
    let search = KeySearch::pending(topic, key, is_match, node.address());
    let search = key_search::complete(node, None, search.among_timers_before(target.end_ms()));
    // A damaged candidate is logged. It would fail every repetition, and block later cancellations.
    let search = search.await?.map_err(unreadable).ok();
    if !search.as_ref().is_some_and(KeySearch::is_exhaustive) {
        deferred.insert(cancellation.queue_offset(), target.end_ms());
    }
    let found = search
        .and_then(|search| search.messages().ok())
        .unwrap_or_default();
    let timers = found.iter().map(|message| Record::stored(message));
    Ok(timers.map(|timer| recall(&timer)).collect())
}

/// Returns the `UNIQ_KEY` in a cancellation's `TIMER_DEL_UNIQKEY`. Some RocketMQ versions expect
/// the form `topic+key`, and others only the key.
fn named_key<'a>(cancellation: &Record<'a>) -> &'a str {
    let named = cancellation.properties().value(property::TIMER_DEL_UNIQKEY);
    let named = named.unwrap_or_default();
    let key = named
        .strip_prefix(cancellation.real_topic())
        .and_then(|rest| rest.strip_prefix('+'));
    key.unwrap_or(named)
}

pub(super) fn recall(timer: &Record<'_>) -> Write {
    Command::Recall {
        offset: timer.queue_offset(),
        bytes: timer.len() as u32,
    }
    .into()
}
