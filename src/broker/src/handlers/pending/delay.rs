//! Background task that delivers delayed messages (delay levels) when they are due.
//!
//! Only the leader delivers. Each level is one queue of the schedule topic, and its messages become
//! due in queue order, so only the first undelivered message of a level needs to be checked.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_api::{Cause, Failure};
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::message::{Record, property, split_records};
use quorumlog_protocol::names::SCHEDULE_TOPIC;
use quorumlog_raft::WriteKind;
use quorumlog_store::ReadOutcome;

use super::Pending;
use super::delivery::{self, Drain, PIPELINE, POLL_INTERVAL};
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::schedule::Schedule;
use crate::handlers::context::{Context, Proposing};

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

/// Delivers batches of all levels in turn. A level that fails does not stop the others.
async fn deliver_levels(
    node: &Proposing<Pending>,
    levels: &mut Vec<Option<Next>>,
) -> Result<bool, Failure> {
    levels.resize(node.delay_queues() as usize, None);
    let progress = |index: usize| node.store.delay_progress(index as u32 + 1);
    let starts: Vec<i64> = (0..levels.len()).map(progress).collect();
    // Each level that may have more due messages, with its first offset that is not in flight.
    let mut turns: Vec<(usize, i64)> = starts.iter().copied().enumerate().collect();
    let mut drain = Drain::begin(node);
    let mut result = Ok(());
    while !turns.is_empty() && !drain.is_over() {
        for (index, from) in std::mem::take(&mut turns) {
            match deliver_level(node, &mut drain, index, from, &mut levels[index]).await {
                Ok(rest) => turns.extend(rest.map(|from| (index, from))),
                Err(why) => {
                    levels[index] = None;
                    result = Err(Cause::Failed.refusal(format!("level {}: {why}", index + 1)));
                }
            }
        }
    }
    drain.finish().await.and(result)?;
    let has_advanced = |(index, _): &(usize, i64)| progress(*index) > starts[*index];
    Ok(turns.iter().any(has_advanced))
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

/// Proposes one batch of a level's due messages, starting at the offset `from`. Returns the next
/// offset if more messages may be due.
async fn deliver_level(
    node: &Pending,
    drain: &mut Drain<'_>,
    index: usize,
    from: i64,
    next: &mut Option<Next>,
) -> Result<Option<i64>, Failure> {
    let queue = index as i32;
    let Some((_, end)) = node.store.queue_bounds(SCHEDULE_TOPIC, queue) else {
        return Ok(None);
    };
    if !is_to_be_read(*next, from, end, node.log_time_ms()) {
        return Ok(None);
    }
    drain.wait_for_room().await?;
    let Some(found) = read(node, queue, from).await? else {
        return Ok(None);
    };
    let now_ms = node.log_time_ms();
    let mut deliveries = Vec::new();
    let mut rest = None;
    for message in split_records(found) {
        let record = Record::stored(&message);
        let (offset, due_ms) = (record.queue_offset(), due_ms(node, &record));
        if due_ms > now_ms {
            *next = Some(Next { offset, due_ms });
            rest = None;
            break;
        }
        deliveries.push(delivery::when_due(node, &message));
        rest = Some(offset + 1);
    }
    drain.push(deliveries);
    Ok(rest.filter(|offset| *offset < end))
}

async fn read(node: &Pending, queue: i32, from: i64) -> Result<Option<Bytes>, Failure> {
    let host = node.address();
    let read = node.blocking(move |store| {
        store.read(SCHEDULE_TOPIC, queue, from, PIPELINE, &Filter::All, host)
    });
    Ok(match read.await?.map_err(unreadable)? {
        ReadOutcome::Found { records, .. } => Some(records),
        _ => None,
    })
}

#[cfg(test)]
mod tests;
