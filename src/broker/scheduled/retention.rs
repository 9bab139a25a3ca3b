//! Retention: decides which prefix of the log to delete.
//!
//! The leader records its decision as a trim entry, so that every replica drops the same messages.
//! The store applies the entry, and each node then deletes its own segment files. Pending messages
//! are never deleted: `copy_forward` first copies them to the end of the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chrono::{Local, TimeZone, Timelike};
use quorumlog_raft::{Position, WriteKind};
use tokio::time::sleep;

use super::copy_forward::{self, Candidates, Planner};
use super::{capacity, delivery};
use crate::api::Refusal;
use crate::broker::context::errors::unreadable;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::Prepared;
use crate::config::RetentionConfig;
use crate::store::{Command, Store};

const HELD_BACK: &str = "pending messages fill more than half of the oldest segments, so copying them would free too little space. \
    Deletion resumes when they are delivered, or when more segments are due for deletion";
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

/// Runs a retention round on the leader at the configured interval. Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    let (mut planner, mut last_error) = (Planner::default(), None);
    loop {
        sleep(node.config.retention.interval).await;
        let mut limit = capacity::disk_limit(log_bytes(&node), node.cluster.group.disk_free());
        if node.cluster.accepts(WriteKind::Reclaim) {
            let why = match round(&node, &mut planner).await {
                Ok(Progress::Complete | Progress::Partial) => None,
                Ok(Progress::HeldBack { is_forced }) => {
                    // More pending messages would fill the disks and block all other sends.
                    if is_forced {
                        limit = limit.min(log_bytes(&node) / 2);
                    }
                    Some(HELD_BACK.to_string())
                }
                Err(refusal) => Some(refusal.to_string()),
            };
            if let Some(why) = why.as_ref().filter(|_| why != last_error) {
                tracing::warn!("retention cannot delete old messages: {why}");
            }
            last_error = why;
        }
        node.pending_disk_limit.store(limit, Ordering::Relaxed);
    }
}

/// The result of a retention round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// No segment is due for deletion any more.
    Complete,
    /// The next round can delete more.
    Partial,
    /// Pending messages hold back the oldest segment.
    HeldBack {
        /// Whether the size limit or disk usage demands the deletion of that segment.
        is_forced: bool,
    },
}

/// Returns the size of the retained log in bytes.
fn log_bytes(node: &Node) -> u64 {
    let trimmed = node.store.trimmed();
    node.store.segment_ends().1.saturating_sub(trimmed)
}

/// Returns whether this node has deleted the files of all trimmed segments.
fn is_purged(node: &Node) -> bool {
    let reader = node.cluster.group.reader();
    let oldest = reader.segment_at(reader.first_position());
    oldest.is_some_and(|(_, end)| end > node.store.trimmed())
}

async fn round(node: &Node, planner: &mut Planner) -> Result<Progress, Refusal> {
    if node.cluster.group.reader().first_position() > node.store.trimmed()
        && let Some(command) = node
            .blocking(Store::trim_purged)
            .await?
            .map_err(unreadable)?
    {
        delivery::deliver(node, vec![command.into()]).await?;
    }
    // Ignore disk usage until the last round's segments are deleted, or too much would be trimmed.
    let disk_percent = if is_purged(node) {
        node.cluster.group.disk_percent()
    } else {
        0
    };
    let keys = &node.live().retention;
    let (ends, end) = node.store.segment_ends();
    let forced = forced(keys, disk_percent, &ends, end);
    let now = Local.timestamp_millis_opt(node.system_time_ms()).earliest();
    let is_requested = node.expiry_requested.swap(false, Ordering::Relaxed);
    let wanted =
        if is_requested || deletes_expired(keys, disk_percent, now.map_or(0, |now| now.hour())) {
            forced.max(expired(node).await?)
        } else {
            forced
        };
    let before = node.store.trimmed();
    let progress = delete_up_to(node, planner, forced, wanted).await;
    if is_requested && progress == Ok(Progress::Partial) {
        node.expiry_requested.store(true, Ordering::Relaxed);
    }
    let position = node.store.trimmed();
    if position > before && keys.force_enabled && disk_percent > keys.forced_percent {
        tracing::warn!(
            position,
            disk_percent,
            "disk usage exceeds diskSpaceCleanForciblyRatio: deleted the oldest messages even if they had not expired"
        );
    } else if position > before {
        tracing::info!(position, "retention deleted old messages");
    }
    progress
}

/// Deletes segments up to position `wanted`, as far as one round of copies permits. The segments up
/// to position `forced` are deleted even if that frees little space.
async fn delete_up_to(
    node: &Node,
    planner: &mut Planner,
    forced: Position,
    wanted: Position,
) -> Result<Progress, Refusal> {
    trim(node, wanted).await?;
    let start = node.store.trimmed();
    if start >= wanted {
        return Ok(Progress::Complete);
    }
    // The disk reserve holds only one round of copies, so the previous round must free its space.
    let lacks_space = !node.cluster.accepts(WriteKind::Messages) && !is_purged(node);
    // A deferred trim waits for popped messages, not for pending messages.
    if lacks_space || node.store.deferred_trim().is_some() {
        return Ok(Progress::Partial);
    }
    let mut ends = node.store.segment_ends().0;
    ends.retain(|end| *end <= wanted);
    // If most of the log is pending, forced copies would rewrite the log without shrinking it.
    let can_shrink = node.store.pending_bytes() <= log_bytes(node) / 2;
    let candidates = Candidates {
        start,
        forced: ends.partition_point(|end| can_shrink && *end <= forced),
        ends,
    };
    let Some(before) = planner.plan(node, candidates).await? else {
        let is_forced = start < forced;
        return Ok(Progress::HeldBack { is_forced });
    };
    copy_forward::copy_before(node, before).await?;
    trim(node, wanted).await?;
    Ok(Progress::Partial)
}

/// Returns the end of the newest expired segment, or 0 if there is none.
async fn expired(node: &Node) -> Result<Position, Refusal> {
    let age_ms = i64::from(node.live().retention.hours) * 3_600_000;
    let now_ms = node.log_time_ms();
    let end = node.blocking(move |store| store.older_than(age_ms, now_ms));
    end.await?.map_err(unreadable)
}

/// Returns the command that deletes the segments up to position `wanted` that precede all pending
/// messages, or `None` if there is no such segment.
async fn trim_command(node: &Node, wanted: Position) -> Result<Option<Command>, Refusal> {
    if wanted <= node.store.trimmed() {
        return Ok(None);
    }
    let command = node.blocking(move |store| store.trim_up_to(wanted));
    command.await?.map_err(unreadable)
}

async fn trim(node: &Node, wanted: Position) -> Result<(), Refusal> {
    if let Some(command) = trim_command(node, wanted).await? {
        delivery::deliver(node, vec![command.into()]).await?;
    }
    Ok(())
}

/// Prepares the deletion of the expired segments that precede all pending messages. The following
/// rounds copy pending messages and delete the other expired segments.
pub(crate) async fn delete_expired(node: &Node) -> Result<Prepared, Refusal> {
    let command = trim_command(node, expired(node).await?).await?;
    node.expiry_requested.store(true, Ordering::Relaxed);
    Ok(command.unwrap_or(NO_TRIM).into())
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
