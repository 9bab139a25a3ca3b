//! Retention: decides which prefix of the log to delete.
//!
//! The leader records its decision as a trim entry, so that every replica drops the same messages.
//! The store applies the entry, and each node then deletes its own segment files. Pending messages
//! are never deleted: if their segments must go, they are first copied to the end of the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chrono::{Local, TimeZone, Timelike};
use quorumlog_raft::{Position, WriteKind};
use tokio::time::{Instant, sleep};

use super::delivery::{self, PIPELINE};
use crate::api::Refusal;
use crate::broker::context::errors::unreadable;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::Prepared;
use crate::cluster::request::REPLY_WITHIN;
use crate::config::RetentionConfig;
use crate::protocol::message::Record;
use crate::store::{Command, Store};

/// Maximum number of segments whose pending messages one round copies to the end of the log. The
/// copies need disk space before the old segments are freed.
const MOVED_SEGMENTS_MAX: usize = 4;
const TOO_MANY_PENDING: &str = "more than half of the log consists of pending messages, so retention cannot free space: \
               new delayed messages are rejected until pending messages are delivered, or the disks or fileReservedBytes are enlarged";
/// A trim that deletes nothing.
const NO_TRIM: Command = Command::Trim {
    position: 0,
    mins: Vec::new(),
};

/// Returns the position up to which segments must be deleted regardless of age, or 0. `ends` holds
/// the end positions of the sealed segments, and `end` is the end of the log.
fn forced(keys: &RetentionConfig, disk_percent: u8, ends: &[Position], end: Position) -> Position {
    let by_size = keys
        .bytes
        .map_or(0, |kept| ends.partition_point(|at| end - at >= kept));
    // Delete 1 % of the segments per round, and then measure disk usage again.
    let by_disk = if keys.force_enabled && disk_percent > keys.forced_percent {
        ends.len().div_ceil(100)
    } else {
        0
    };
    ends[..by_size.max(by_disk)].last().copied().unwrap_or(0)
}

/// Returns whether expired messages are to be deleted at this hour and disk usage.
fn deletes_expired(keys: &RetentionConfig, disk_percent: u8, hour: u32) -> bool {
    keys.delete_hours.contains(&hour) || disk_percent > keys.expired_percent
}

/// Rejects a new delayed or timer message while pending messages prevent retention from freeing
/// space. They could otherwise fill the disks and block all other sends.
pub(crate) fn check_pending_capacity(node: &Node) -> Result<(), Refusal> {
    if node.retention_blocked.load(Ordering::Relaxed) {
        Err(Refusal::Busy(TOO_MANY_PENDING.into()))
    } else {
        Ok(())
    }
}

/// Runs a retention round on the leader at the configured interval. Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    let mut last_error = None;
    loop {
        sleep(node.config.retention.interval).await;
        // Ignore disk usage until the last round's segments are deleted, or too much would be
        // trimmed.
        let reader = node.cluster.group.reader();
        let is_purged = reader
            .segment_at(reader.first_position())
            .is_some_and(|(_, end)| end > node.store.trimmed());
        if !node.cluster.accepts(WriteKind::State) {
            node.retention_blocked.store(false, Ordering::Relaxed);
            continue;
        }
        let percent = if is_purged {
            node.cluster.group.disk_percent()
        } else {
            0
        };
        let why = round(&node, percent).await.err().map(|why| why.to_string());
        if let Some(why) = why.as_ref().filter(|_| why != last_error) {
            tracing::warn!("retention cannot delete old messages: {why}");
        }
        last_error = why;
    }
}

async fn round(node: &Node, disk_percent: u8) -> Result<(), Refusal> {
    let keys = &node.live().retention;
    if node.cluster.group.reader().first_position() > node.store.trimmed()
        && let Some(command) = node
            .blocking(Store::trim_purged)
            .await?
            .map_err(unreadable)?
    {
        node.cluster
            .write(&command, Instant::now() + REPLY_WITHIN)
            .await?;
    }
    let (ends, end) = node.store.segment_ends();
    let Some(&oldest) = ends.first() else {
        node.retention_blocked.store(false, Ordering::Relaxed);
        return Ok(());
    };
    let forced = forced(keys, disk_percent, &ends, end);
    let now = Local.timestamp_millis_opt(node.system_time_ms()).earliest();
    let expired = deletes_expired(keys, disk_percent, now.map_or(0, |now| now.hour()));
    let moved = match forced {
        0 => Ok(Moved::All),
        _ => {
            move_waiting(
                node,
                forced.min(ends[ends.len().min(MOVED_SEGMENTS_MAX) - 1]),
                end - node.store.trimmed(),
            )
            .await
        }
    };
    let too_much = matches!(moved, Ok(Moved::TooMuchPending));
    node.retention_blocked.store(too_much, Ordering::Relaxed);
    let command = match trim(node, forced, expired).await? {
        Some(command) => command,
        None => return moved.and_then(|_| check_pending_capacity(node)),
    };
    node.cluster
        .write(&command, Instant::now() + REPLY_WITHIN)
        .await?;
    let position = node.store.trimmed();
    if position >= oldest && keys.force_enabled && disk_percent > keys.forced_percent {
        tracing::warn!(
            position,
            disk_percent,
            "disk usage exceeds diskSpaceCleanForciblyRatio: deleted the oldest messages even if they had not expired"
        );
    } else if position >= oldest {
        tracing::info!(position, "retention deleted old messages");
    }
    Ok(())
}

/// Returns the command that trims the log up to `forced` and, if `expired` is set, also trims
/// expired messages. Returns `None` if there is nothing to trim.
async fn trim(node: &Node, forced: Position, expired: bool) -> Result<Option<Command>, Refusal> {
    if forced == 0 && !expired {
        return Ok(None);
    }
    let (age_ms, now_ms) = (
        i64::from(node.live().retention.hours) * 3_600_000,
        node.log_time_ms(),
    );
    let command = node.blocking(move |store| {
        if expired {
            store.trim_up_to(forced.max(store.older_than(age_ms, now_ms)?))
        } else {
            store.trim_up_to(forced)
        }
    });
    command.await?.map_err(unreadable)
}

pub(crate) async fn delete_expired(node: &Node) -> Result<Prepared, Refusal> {
    Ok(trim(node, 0, true).await?.unwrap_or(NO_TRIM).into())
}

/// Result of [`move_waiting`].
enum Moved {
    All,
    /// More than half of the log is pending, so copies would free too little space.
    TooMuchPending,
}

/// Copies the pending messages located before position `before` to the ends of their queues, so
/// that their segments can be deleted. Stops if pending messages exceed half of `log_bytes`.
async fn move_waiting(node: &Node, before: Position, log_bytes: u64) -> Result<Moved, Refusal> {
    loop {
        let (mut moves, host) = (Vec::new(), node.address());
        for waiting in node.store.pending_queues(PIPELINE.messages_max) {
            let read = node.blocking(move |store| {
                store.messages_at_offsets(
                    waiting.topic,
                    waiting.queue,
                    &waiting.offsets,
                    PIPELINE.bytes_max,
                    host,
                )
            });
            let messages = read.await?.map_err(unreadable)?;
            let old = messages
                .iter()
                .filter(|message| (Record::stored(message).physical_offset() as u64) < before);
            moves.extend(old.map(delivery::to_end_of_queue));
        }
        if moves.is_empty() {
            return Ok(Moved::All);
        }
        if node.store.pending_bytes() > log_bytes / 2 {
            return Ok(Moved::TooMuchPending);
        }
        delivery::deliver(node, moves).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn keys(text: &str) -> RetentionConfig {
        Config::parse(text, "test").unwrap().retention
    }

    #[test]
    fn size_and_disk_limits_force_deletion_regardless_of_age() {
        let ends: Vec<Position> = (1..=200).map(|number| number << 20).collect();
        for (text, disk_percent, expected) in [
            ("", 85, 0),
            ("", 86, 2),
            ("cleanFileForciblyEnable=false", 100, 0),
            ("fileReservedBytes=10485760", 0, 190),
            ("fileReservedBytes=10485762", 0, 189),
            ("fileReservedBytes=1073741824", 86, 2),
        ] {
            assert_eq!(
                forced(&keys(text), disk_percent, &ends, (200 << 20) + 1),
                expected << 20,
                "{text} at {disk_percent}"
            );
        }
    }

    #[test]
    fn expired_messages_are_deleted_at_the_configured_hours_or_disk_usage() {
        for (text, disk_percent, hour, expected) in [
            ("", 75, 3, false),
            ("", 0, 4, true),
            ("", 76, 3, true),
            ("deleteWhen=01;16", 0, 16, true),
            ("deleteWhen=01;16", 0, 4, false),
        ] {
            assert_eq!(
                deletes_expired(&keys(text), disk_percent, hour),
                expected,
                "{text} at {disk_percent}, {hour}"
            );
        }
    }
}
