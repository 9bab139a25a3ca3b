//! Delivery and recall of timer messages.
//!
//! The leader delivers each timer message when it is due, unless its producer has recalled it.
//! Delivery and recall are both log entries, and only the first of them to be applied takes effect.
//! The timer topic also holds cancellations, and delayed messages that retention has moved.

use bytes::Bytes;
use quorumlog_api::{
    AckStatus, Cause, ClientResponse, Failure, Outcome, RecallRequest, RecallResponse,
};
use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_protocol::recall::RecallHandle;
use quorumlog_raft::WriteKind;
use quorumlog_store::{
    Command, CommandOutcome, KeySearch, PendingMessage, StoreError, TimerKind, WriteOutcome,
};

use super::delivery::{self, Drain, PIPELINE, POLL_INTERVAL};
use super::unprocessed::{TimerAction, Unprocessed};
use super::{Pending, cancellation, copy_forward};
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::{truncate_for_remark, unreadable};
use crate::handlers::context::schedule::Schedule;
use crate::routing::endpoint::{Endpoint, Prepared, client};
use crate::routing::request::Request;
use crate::routing::write::Write;

pub(super) const ENDPOINTS: &[Endpoint<Pending>] =
    &[client!(Recall => write async recall, State, recalled)];

/// Upper bound in milliseconds on the difference between two leaders' estimates of log time.
const CLOCK_SKEW_MAX_MS: i64 = 3_000;
/// The number of due timers of one kind that a step lists.
const LISTED_MAX: usize = 16 * PIPELINE.messages_max;

/// Delivers timer messages when they are due.
pub(super) const SCHEDULE: Schedule<Pending, Unprocessed> = Schedule {
    work: "deliver timer messages",
    needs: None,
    interval: POLL_INTERVAL,
    step: |node, cancellations| Box::pin(deliver_due(node, cancellations)),
};

/// Delivers the earliest due timer messages. Returns `true` if more messages may be due.
async fn deliver_due(
    node: &Proposing<Pending>,
    cancellations: &mut Unprocessed,
) -> Result<bool, Failure> {
    if node.store.pending_timers() == 0 {
        return Ok(false);
    }
    // A follower also scans, to advance its cursor. Otherwise, on becoming the leader, it would
    // first have to skip every timer delivered since it started.
    let leads = node.routing.accepts(WriteKind::Messages);
    let limit = if leads { LISTED_MAX } else { 1 };
    let (log_time_ms, wall_time_ms) = (node.log_time_ms(), node.wall_time_ms());
    let due = node.blocking(move |store| -> Result<_, StoreError> {
        // This call only advances the cursor of the cancellations.
        store.due_timers(TimerKind::Cancellation, wall_time_ms, 1)?;
        let mut due = store.due_timers(TimerKind::Delayed, log_time_ms, limit)?;
        due.extend(store.due_timers(TimerKind::Message, wall_time_ms, limit)?);
        Ok(due)
    });
    let due = due.await?.map_err(unreadable)?;
    if !leads || due.is_empty() {
        return Ok(false);
    }
    let mut drain = Drain::begin(node);
    let mut rest = due.as_slice();
    let mut has_writes = false;
    while !rest.is_empty() && !drain.is_over() {
        drain.wait_for_room().await?;
        let offsets = &rest[..rest.len().min(PIPELINE.messages_max)];
        let messages = delivery::read(node, TIMER_TOPIC, offsets.to_vec()).await?;
        let writes = prepare(node, cancellations, &messages).await?;
        if writes.is_empty() {
            break;
        }
        has_writes = true;
        rest = &rest[messages.len()..];
        drain.push(writes);
    }
    drain.finish().await?;
    // If all timers wait, an immediate next step would have the same timers.
    Ok(has_writes && (due.len() >= limit || !rest.is_empty()))
}

/// Builds the writes that deliver or discard the due timer `messages`.
async fn prepare(
    node: &Pending,
    cancellations: &mut Unprocessed,
    messages: &[Bytes],
) -> Result<Vec<Write>, Failure> {
    let actions = cancellations.decide(node, messages).await?;
    let mut writes = Vec::new();
    for (message, action) in messages.iter().zip(actions) {
        let timer = Record::stored(message);
        // Group wall time may have stepped backward during the reads.
        let (kind, due_ms) = TimerKind::of(&timer);
        if kind == TimerKind::Message && due_ms >= node.wall_time_ms() {
            continue;
        }
        match action {
            TimerAction::Deliver => writes.push(delivery::when_due(node, message)),
            TimerAction::Discard => writes.push(discard(&timer)),
            TimerAction::Wait => {}
        }
    }
    Ok(writes)
}

/// Builds the recall of a cancelled timer. Like a delivery, it needs only a majority: a replica
/// that lacks it also lacks the later recall of the cancellation.
fn discard(timer: &Record<'_>) -> Write {
    Write {
        waits: false,
        ..cancellation::recall(timer)
    }
}

fn failed(cause: Cause, why: &str) -> Failure {
    cause.refusal(format!("recall failed, {why}"))
}

fn too_late() -> Failure {
    failed(
        Cause::IllegalOperation,
        "the message has already been delivered or recalled",
    )
}

fn foreign_handle() -> Failure {
    let why = "recallHandle does not refer to a timer message of this topic and broker";
    failed(Cause::IllegalOperation, why)
}

fn concurrent_change() -> Failure {
    Failure::Busy(
        "the message was concurrently delivered, recalled or moved: retry the recall".to_string(),
    )
}

fn handle_of(request: &RecallRequest) -> Result<RecallHandle, Failure> {
    let handle = RecallHandle::decode(&request.handle);
    handle.ok_or_else(|| failed(Cause::IllegalOperation, "recallHandle is invalid"))
}

/// Validates a recall, and prepares its log entry if the timer message is still pending.
async fn recall(node: &Pending, _: &Request, request: &RecallRequest) -> Result<Prepared, Failure> {
    if !node.live().timers.recall {
        let why = "operation is forbidden: set recallMessageEnable=true on all nodes";
        return Err(failed(Cause::Forbidden, why));
    }
    let topic = request.topic.as_str();
    if node.store.topic(topic).is_none() {
        let why = format!("the topic[{}] not exist", truncate_for_remark(topic));
        return Err(failed(Cause::TopicNotFound, &why));
    }
    let handle = handle_of(request)?;
    if (&*handle.topic, &*handle.broker_name) != (topic, &*node.config.broker_name) {
        return Err(foreign_handle());
    }
    if node.store.is_pending(PendingMessage::Timer(handle.offset)) {
        // Retention may have moved the message and trimmed its old location since the check above.
        let message = original(node, &handle)
            .await?
            .ok_or_else(concurrent_change)?;
        return Ok(Command::Recall {
            offset: handle.offset,
            bytes: message.len() as u32,
        }
        .into());
    }
    if let Some(message) = moved(node, &handle).await? {
        let offset = Record::stored(&message).queue_offset();
        return Ok(Command::Recall {
            offset,
            bytes: message.len() as u32,
        }
        .into());
    }
    let due_ms = match original(node, &handle).await? {
        Some(message) => TimerKind::of(&Record::stored(&message)).1,
        None if delivery::is_trimmed(node, TIMER_TOPIC, handle.offset) => handle.due_ms,
        None => return Err(foreign_handle()),
    };
    // A message that is no longer pending well before its due time must have been recalled, so a
    // repeated recall succeeds. Group wall time may have been past the due time before a step.
    let latest_ms = node.wall_time_ms().max(node.store.clock().wall_peak_ms);
    if due_ms > latest_ms.saturating_add(CLOCK_SKEW_MAX_MS) {
        Ok(success(&handle).into())
    } else {
        Err(too_late())
    }
}

/// Reads the timer message at the offset in `handle`, if the offset exists.
async fn original(node: &Pending, handle: &RecallHandle) -> Result<Option<Bytes>, Failure> {
    let mut found = delivery::read(node, TIMER_TOPIC, vec![handle.offset]).await?;
    let is_foreign = found.first().is_some_and(|message| {
        let record = Record::stored(message);
        record.real_topic() != handle.topic
            || record.properties().hot().unique_key != Some(&handle.unique_key)
    });
    if is_foreign {
        return Err(foreign_handle());
    }
    Ok(found.pop())
}

/// Returns the pending copy of a timer message that retention has moved.
async fn moved(node: &Pending, handle: &RecallHandle) -> Result<Option<Bytes>, Failure> {
    let offset = handle.offset;
    let is_copy = move |record: &Record<'_>| copy_forward::first_offset(record) == Some(offset);
    let search = KeySearch::pending(&handle.topic, &handle.unique_key, is_copy, node.address());
    let found = delivery::find(node, search.among_timers_before(i64::MAX));
    Ok(found.await?.pop())
}

fn recalled(_: &Pending, request: &Request, outcome: WriteOutcome) -> Outcome {
    if outcome != WriteOutcome::Command(CommandOutcome::Done) {
        return Err(concurrent_change());
    }
    Ok(success(&handle_of(request.payload())?))
}

fn success(handle: &RecallHandle) -> ClientResponse {
    ClientResponse::Recall(RecallResponse {
        status: AckStatus::Replicated,
        unique_key: handle.unique_key.clone(),
    })
}
