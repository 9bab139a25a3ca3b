//! Cancellation of timer messages by a second message with `TIMER_DEL_UNIQKEY`.
//!
//! A cancellation is stored like a timer, so it is as durable as any send. The leader processes it
//! without waiting for its due time: it recalls the matching timers that were stored before it, and
//! then the cancellation itself. A new leader repeats both steps. A timer is not delivered while an
//! unprocessed cancellation could match it.

use quorumlog_raft::WriteKind;

use super::Pending;
use super::copy_forward::first_offset;
use super::delivery::{self, POLL_INTERVAL};
use crate::api::Refusal;
use crate::broker::context::Proposing;
use crate::broker::context::errors::unreadable;
use crate::broker::context::schedule::Schedule;
use crate::cluster::write::Write;
use crate::protocol::message::{Record, property};
use crate::protocol::names::TIMER_TOPIC;
use crate::store::{Command, Store, StoreError, TimerKind};

/// The due times of a cancellation and of its timer must differ by less than this many ms. RocketMQ
/// requires the same slot of its timer wheel, which is one second long.
const TOLERANCE_MS: i64 = 1_000;
/// Maximum number of cancellations in one batch. Each needs a lookup by key.
const BATCH_MAX: usize = 64;

/// Processes cancellations while this node is the leader.
///
/// This is a task of its own, because a recall waits for the replicas that the acknowledgement
/// policy requires, and must not delay unrelated timers.
pub(super) const SCHEDULE: Schedule<Pending> = Schedule {
    work: "cancel timer messages",
    needs: None,
    interval: POLL_INTERVAL,
    step: |node, ()| Box::pin(process_batch(node)),
};

/// Returns the group wall time before which no pending cancellation can match a timer. May block on
/// disk I/O.
pub(super) fn unaffected_before_ms(store: &Store) -> Result<i64, StoreError> {
    let first_ms = store.first_due_ms(TimerKind::Cancellation)?;
    Ok(first_ms.map_or(i64::MAX, |first_ms| first_ms - TOLERANCE_MS))
}

/// Processes one batch of cancellations, the most urgent first. Returns `true` if there were any.
async fn process_batch(node: &Proposing<Pending>) -> Result<bool, Refusal> {
    if node.store.pending_timers() == 0 || !node.cluster.accepts(WriteKind::State) {
        return Ok(false);
    }
    let next =
        node.blocking(|store| store.due_timers(TimerKind::Cancellation, i64::MAX, BATCH_MAX));
    let offsets = next.await?.map_err(unreadable)?;
    if offsets.is_empty() {
        return Ok(false);
    }
    let (mut of_timers, mut of_cancellations) = (Vec::new(), Vec::new());
    for message in delivery::read(node, TIMER_TOPIC, offsets).await? {
        let cancellation = Record::stored(&message);
        of_timers.extend(recall_matches(node, &cancellation).await?);
        of_cancellations.push(recall(&cancellation));
    }
    // A recall has no effect if retention has just moved its timer. The next batch finds the copy.
    let count = of_timers.len();
    if delivery::deliver(node, of_timers).await? == count {
        delivery::deliver(node, of_cancellations).await?;
    }
    Ok(true)
}

/// Builds the recalls of the pending timers that a cancellation matches.
async fn recall_matches(node: &Pending, cancellation: &Record<'_>) -> Result<Vec<Write>, Refusal> {
    let topic = cancellation.real_topic();
    let named = cancellation.properties().value(property::TIMER_DEL_UNIQKEY);
    let key = unique_key(topic, named.unwrap_or_default());
    let ((_, wanted_ms), sent_at) = (TimerKind::of(cancellation), first_offset(cancellation));
    let is_match = move |timer: &Record<'_>| {
        let (kind, due_ms) = TimerKind::of(timer);
        (timer.topic(), kind) == (TIMER_TOPIC, TimerKind::Message)
            && first_offset(timer) < sent_at
            && due_ms.abs_diff(wanted_ms) < TOLERANCE_MS as u64
    };
    let found = match delivery::find(node, topic, key, is_match).await? {
        // A repeated lookup would fail in the same way, and hold back all later timers.
        Err(error @ StoreError::TooManyKeys) => {
            tracing::warn!(topic, key, %error,
                "cannot find the timer that TIMER_DEL_UNIQKEY names; it is not cancelled");
            Vec::new()
        }
        found => found.map_err(unreadable)?,
    };
    let timers = found.iter().map(|message| Record::stored(message));
    Ok(timers.map(|timer| recall(&timer)).collect())
}

/// Returns the `UNIQ_KEY` in a value of `TIMER_DEL_UNIQKEY`. Some RocketMQ versions expect the form
/// `topic+key`, and others only the key.
fn unique_key<'a>(topic: &str, named: &'a str) -> &'a str {
    let key = named
        .strip_prefix(topic)
        .and_then(|rest| rest.strip_prefix('+'));
    key.unwrap_or(named)
}

fn recall(timer: &Record<'_>) -> Write {
    Command::Recall {
        offset: timer.queue_offset(),
        bytes: timer.len() as u32,
    }
    .into()
}
