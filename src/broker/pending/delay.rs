//! Background task that delivers delayed messages (delay levels) when they are due.
//!
//! Only the leader delivers. Each level is one queue of the schedule topic, and its messages become
//! due in queue order, so only the first undelivered message of a level needs to be checked.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::WriteKind;

use super::Pending;
use super::delivery::{self, PIPELINE, POLL_INTERVAL};
use crate::api::{Cause, Refusal};
use crate::broker::context::errors::unreadable;
use crate::broker::context::schedule::Schedule;
use crate::broker::context::{Context, Proposing};
use crate::protocol::filter::Filter;
use crate::protocol::message::{Record, property, split_records};
use crate::protocol::names::SCHEDULE_TOPIC;
use crate::store::{ReadOutcome, Wait};

/// The first undelivered message of a level. It is cached to avoid disk reads until it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Next {
    offset: i64,
    /// The due time in log time.
    due_ms: i64,
}

/// Returns whether the message at offset `progress` exists and may be due.
fn is_to_be_read(next: Option<Next>, progress: i64, end: i64, now_ms: i64) -> bool {
    let known = next.filter(|next| next.offset == progress);
    progress < end && known.is_none_or(|next| next.due_ms <= now_ms)
}

/// Delivers the due messages of all delay levels.
pub(super) const SCHEDULE: Schedule<Pending, Vec<Option<Next>>> = Schedule {
    work: "deliver delayed messages",
    needs: Some(WriteKind::Messages),
    interval: POLL_INTERVAL,
    step: |node, levels| Box::pin(deliver_levels(node, levels)),
};

/// Delivers one batch of each level. A level that fails does not stop the others.
async fn deliver_levels(
    node: &Proposing<Pending>,
    levels: &mut Vec<Option<Next>>,
) -> Result<bool, Refusal> {
    levels.resize(node.delay_queues() as usize, None);
    let mut result = Ok(false);
    for (index, level) in levels.iter_mut().enumerate() {
        match deliver_level(node, index, level).await {
            Ok(left) => result = result.map(|more| more || left),
            Err(why) => {
                *level = None;
                result = Err(Cause::Failed.refusal(format!("level {}: {why}", index + 1)));
            }
        }
    }
    result
}

/// Returns the delay of a level. A level beyond the configured levels uses the last delay.
fn delay_of(levels: &[Duration], index: usize) -> Duration {
    let level = levels.get(index).or(levels.last());
    level.copied().unwrap_or_default()
}

/// Returns the log time at which a record of the schedule topic is due.
pub(super) fn due_ms(node: &Context, record: &Record<'_>) -> i64 {
    let delay = delay_of(&node.config.delay_levels, record.queue_id() as usize);
    let start_ms: Option<i64> = record.properties().number(property::DELAY_START_MS);
    start_ms
        .unwrap_or(0)
        .saturating_add(delay.as_millis() as i64)
}

/// Delivers one batch of a level's due messages. Returns `true` if more messages may be due.
async fn deliver_level(
    node: &Proposing<Pending>,
    index: usize,
    next: &mut Option<Next>,
) -> Result<bool, Refusal> {
    let queue = index as i32;
    let number = index as u32 + 1;
    let Some((_, end)) = node.store.queue_bounds(SCHEDULE_TOPIC, queue) else {
        return Ok(false);
    };
    let progress = node.store.delay_progress(number);
    if !is_to_be_read(*next, progress, end, node.log_time_ms()) {
        return Ok(false);
    }
    let Some(found) = read(node, queue, progress).await? else {
        return Ok(false);
    };
    let now_ms = node.log_time_ms();
    let mut deliveries = Vec::new();
    for message in split_records(found) {
        let record = Record::stored(&message);
        let due_ms = due_ms(node, &record);
        if due_ms > now_ms {
            let offset = record.queue_offset();
            *next = Some(Next { offset, due_ms });
            break;
        }
        deliveries.push(delivery::when_due(node, &message));
    }
    delivery::deliver(node, deliveries).await?;
    let now = node.store.delay_progress(number);
    Ok(now > progress && is_to_be_read(*next, now, end, now_ms))
}

async fn read(node: &Pending, queue: i32, from: i64) -> Result<Option<Bytes>, Refusal> {
    let host = node.address();
    let read = node.blocking(move |store| {
        store.read(
            SCHEDULE_TOPIC,
            queue,
            from,
            PIPELINE,
            &Filter::All,
            host,
            Wait::Yes,
        )
    });
    Ok(match read.await?.map_err(unreadable)? {
        ReadOutcome::Found { records, .. } => Some(records),
        _ => None,
    })
}

#[cfg(test)]
mod tests;
