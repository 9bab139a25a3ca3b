//! Delivers delayed messages when their time has come: on the leader, level by level.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::WriteKind;
use tokio::time::sleep;

use super::delivery::{self, LOOK_EVERY, PAUSE, PIPELINE};
use crate::broker::context::errors::unreadable;
use crate::broker::context::node::Node;
use crate::cluster::refusal::Refusal;
use crate::cluster::wait_for_change;
use crate::protocol::filter::Filter;
use crate::protocol::message::{Record, split_records};
use crate::protocol::names::SCHEDULE_TOPIC;
use crate::store::{ReadOutcome, Wait};

/// The first undelivered message of a level, so that an idle level costs a look-up and no read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Next {
    offset: i64,
    due_ms: i64,
}

/// Whether the message at `progress` has to be read now.
fn is_to_be_read(next: Option<Next>, progress: i64, end: i64, now_ms: i64) -> bool {
    let known = next.filter(|next| next.offset == progress);
    progress < end && known.is_none_or(|next| next.due_ms <= now_ms)
}

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>) {
    let mut view = node.cluster.group.view();
    loop {
        if !node.cluster.accepts(WriteKind::Messages) {
            wait_for_change(&mut view, PAUSE).await;
            continue;
        }
        let mut levels = Vec::new();
        while node.cluster.accepts(WriteKind::Messages) {
            levels.resize(node.delay_queues() as usize, None);
            let mut more = false;
            for (index, level) in levels.iter_mut().enumerate() {
                match deliver_level(&node, index, level).await {
                    Ok(left) => more |= left,
                    Err(why) => {
                        tracing::warn!(
                                                    level = index + 1,
                        %why,
                                                    "cannot deliver delayed messages, retrying"
                                                );
                        *level = None;
                        sleep(PAUSE).await;
                    }
                }
            }
            if !more {
                sleep(LOOK_EVERY).await;
            }
        }
    }
}

/// How long messages wait in a level; beyond the configured ones, as long as in the last of them.
fn delay_of(levels: &[Duration], index: usize) -> Duration {
    let level = levels.get(index).or(levels.last());
    level.copied().unwrap_or_default()
}

/// Delivers what is due of one level, up to one pipeline full. `true`: more may be due.
async fn deliver_level(
    node: &Node,
    index: usize,
    next: &mut Option<Next>,
) -> Result<bool, Refusal> {
    let queue = index as i32;
    let number = index as u32 + 1;
    let Some((_, end)) = node.store.queue_bounds(SCHEDULE_TOPIC, queue) else {
        return Ok(false);
    };
    let progress = node.store.delay_progress(number);
    if !is_to_be_read(*next, progress, end, node.now_ms()) {
        return Ok(false);
    }
    let Some(found) = read(node, queue, progress).await? else {
        return Ok(false);
    };
    let delay_ms = delay_of(&node.config.delay_levels, index).as_millis() as i64;
    let now_ms = node.now_ms();
    let mut deliveries = Vec::new();
    for message in split_records(found) {
        let record = Record::stored(&message);
        let due_ms = record.store_ms().saturating_add(delay_ms);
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

async fn read(node: &Node, queue: i32, from: i64) -> Result<Option<Bytes>, Refusal> {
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
