//! Retention: decides which prefix of the log to delete.
//!
//! The leader records its decision as a trim entry, so that every replica drops the same messages.
//! The store applies the entry, and each node then deletes its own segment files. Pending messages
//! are never deleted: `copy_forward` first copies them to the end of the log. A trim also stops
//! before the messages that a consumer group still has to read, and before the dead letters that
//! `dead_letters` has yet to copy.
//!
//! At format level 2, a round first lets each topic expire on its own. `expiry` then proposes the
//! same prefix as an expiry of its queues, followed by the deletion of the empty segments.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumlog_api::{Cause, Failure, REPLY_WITHIN};
use quorumlog_client::status::DeletionEffect;
use quorumlog_config::RetentionConfig;
use quorumlog_raft::{Position, Refusal, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{
    Command, Due, ExpiryGoal, ExpiryRule, LetterRule, Store, StoreError, TrimPlan, expiry_commands,
};
use tokio::time::{Instant, sleep, timeout};

use super::dead_letters::{self, LetterPlan};
use super::effect::is_purged;
use super::fence::Ticket;
use super::hindrance::Hindrance;
use super::limits::CommonLimits;
use super::questions::INTERVAL;
use super::{Retention, agreement, expiry, holders, new_topics, offsets};
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::unreadable;
use crate::handlers::pending::copy_forward::{self, Candidates, Planner};
use crate::handlers::pending::{capacity, delivery};
use crate::routing::endpoint::Prepared;
use crate::routing::write::Write;

/// The maximum number of losses that one round logs.
const LOGGED_LOSSES_MAX: usize = 20;
/// A trim that deletes nothing.
const NO_TRIM: Command = Command::Trim {
    position: 0,
    mins: Vec::new(),
};

/// Returns the position up to which segments must be deleted regardless of age, or 0. `ends` holds
/// the end positions of the sealed segments, and `end` is the end of the log.
fn forced(keys: &RetentionConfig, disk_percent: u8, ends: &[Position], end: Position) -> Position {
    // Delete 1 % of the segments per round, and then measure disk usage again.
    let by_disk = if keys.force_enabled && disk_percent > keys.forced_percent {
        ends.len().div_ceil(100)
    } else {
        0
    };
    let by_disk = ends[..by_disk].last().copied().unwrap_or(0);
    by_disk.max(holders::beyond_size_limit(keys, ends, end))
}

/// Returns whether expired messages are to be deleted at this hour and disk usage.
fn deletes_expired(keys: &RetentionConfig, disk_percent: u8, hour: u32) -> bool {
    keys.delete_hours.contains(&hour) || disk_percent > keys.expired_percent
}

/// Runs a retention round on the leader at the configured interval. Never returns.
pub(crate) async fn run(node: Proposing<Retention>) {
    let (mut planner, mut last_error) = (Planner::default(), None);
    let mut logged_ms = None;
    loop {
        sleep(node.config.retention.interval).await;
        node.effect.save(&node).await;
        let result = match node.routing.group.gate(WriteKind::Reclaim) {
            Err(Refusal::WitnessFull) => Err(Failure::WitnessFull),
            Err(Refusal::DiskFull { .. } | Refusal::ReplicasFull) => {
                Ok(Progress::HeldBack(Hindrance::NoSpace))
            }
            _ if !node.routing.accepts(WriteKind::Reclaim) => {
                *node.unanswered.write() = None;
                Ok(Progress::Complete)
            }
            _ => round(&node, &mut planner).await,
        };
        let (hindrance, why) = match result {
            Ok(Progress::Complete | Progress::Partial) => (None, None),
            Ok(Progress::HeldBack(why)) => (Some(why.clone()), Some(why.to_string())),
            Err(refusal) => (None, Some(refusal.to_string())),
        };
        *node.hindrance.write() = hindrance;
        node.skipped.prune(&node.store);
        if let Some(why) = why.as_ref().filter(|_| why != last_error) {
            tracing::warn!("retention cannot delete old messages: {why}");
        }
        last_error = why;
        logged_ms = log_losses(&node, logged_ms);
        let available = node.routing.group.disk_available();
        capacity::set_disk_limit(&node.pending, log_bytes(&node), available);
    }
}

/// Logs the groups that have lost unread messages after log time `logged_ms`, because the counts do
/// not always survive a restart. Returns the time of the latest loss.
fn log_losses(node: &Retention, logged_ms: Option<i64>) -> Option<i64> {
    let latest_ms = node.store.latest_loss_ms();
    let Some(now_ms) = latest_ms.filter(|_| latest_ms > logged_ms) else {
        return logged_ms;
    };
    let mut losses = node.store.deleted_unread(None, now_ms);
    losses.retain(|loss| loss.age_ms.map(|age_ms| now_ms - age_ms) > logged_ms);
    let suppressed = losses.len().saturating_sub(LOGGED_LOSSES_MAX);
    for loss in losses.iter().take(LOGGED_LOSSES_MAX) {
        tracing::warn!(
            consumer_group = loss.group,
            topic = loss.topic,
            total = loss.messages,
            cause = loss.cause,
            suppressed,
            "retention deleted unread messages"
        );
    }
    latest_ms
}

/// The result of a retention round.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Progress {
    /// No segment is due for deletion any more.
    Complete,
    /// The next round can delete more.
    Partial,
    /// The oldest segment cannot be deleted, for the given reason.
    HeldBack(Hindrance),
}

/// Returns the size of the retained log in bytes.
fn log_bytes(node: &Retention) -> u64 {
    let trimmed = node.store.trimmed();
    node.store.segment_ends().1.saturating_sub(trimmed)
}

/// Returns the disk usage in percent by which a round decides.
async fn reducible_usage(node: &Retention) -> u8 {
    // Ignore disk usage until the last round's segments are deleted, or too much would be trimmed.
    if !is_purged(node) {
        return 0;
    }
    let (percent, keys) = (node.routing.group.disk_percent(), &node.live().retention);
    if keys.force_enabled
        && percent > keys.forced_percent
        && !node.effect.permits_forced_deletion(node).await
    {
        return keys.forced_percent;
    }
    percent
}

async fn round(node: &Proposing<Retention>, planner: &mut Planner) -> Result<Progress, Failure> {
    if node.routing.group.reader().first_position() > node.store.trimmed()
        && let Some(command) = node
            .blocking(Store::trim_purged)
            .await?
            .map_err(unreadable)?
    {
        delivery::deliver(node, vec![command.into()]).await?;
    }
    let mut disk_percent = reducible_usage(node).await;
    let CommonLimits { keys, unreported } = &node.voter_limits.common(node);
    let (ends, end) = node.store.segment_ends();
    let hour = node.local_time().hour().unsigned_abs().into();
    let is_requested = node.expiry_requested.swap(false, Ordering::Relaxed);
    let mut due = Due {
        expired: 0,
        forced: forced(keys, disk_percent, &ends, end),
    };
    if is_requested || deletes_expired(keys, disk_percent, hour) {
        due.expired = expired(node, keys).await?;
    }
    let mut asked = new_topics::before_trim(node, Some(node), due.end()).await;
    if asked != Ok(None) {
        due.expired = 0;
    }
    if expiry::is_enabled(node) {
        let before = node.store.trimmed();
        let unanswered = expiry::expire_topics(node, &rule(node, keys, due)).await?;
        asked = asked.map(|earlier| earlier.or(unanswered));
        // The freed segments may end the need for a forced deletion.
        if node.store.trimmed() > before {
            tracing::info!(
                position = node.store.trimmed(),
                "retention deleted old messages"
            );
            disk_percent = 0;
            due.forced = forced(keys, disk_percent, &ends, end);
        }
    }
    *node.unanswered.write() = asked.clone().ok().flatten();
    let before = node.store.trimmed();
    let mut target = Target::sparing_unread(node, keys, due).await?;
    if target.position < due.end() && agreement::exists(node) {
        let disposable = keys.disposable_groups.clone();
        let survey = node.blocking(move |store| store.survey(due, &disposable));
        let holders = survey.await?.map_err(unreadable)?.holders;
        if offsets::skip_unmatched(node, &holders, due.end()).await {
            target = Target::sparing_unread(node, keys, due).await?;
        }
    }
    let progress = match delete_up_to(node, planner, due.forced, target).await {
        Ok(Progress::Complete) if node.store.trimmed() == before => {
            without_deletion(node, keys, due).await
        }
        progress => progress,
    };
    let raised = offsets::raise_overtaken(node, keys.disposable_groups.clone()).await;
    let waits = asked != Ok(None) || unreported.is_some();
    let progress = progress.and_then(|progress| {
        let hindrance = raised.and(asked)?;
        Ok(hindrance.map_or(progress, Progress::HeldBack))
    });
    if is_requested && (progress == Ok(Progress::Partial) || waits) {
        node.expiry_requested.store(true, Ordering::Relaxed);
    }
    let position = node.store.trimmed();
    let is_forced = keys.force_enabled && disk_percent > keys.forced_percent;
    // A deferred trim completes between the rounds.
    if is_forced && (position > before || node.store.deferred_trim().is_some()) {
        *node.forced_deletion.write() = Some(Instant::now());
    }
    if is_forced && position > before {
        tracing::warn!(
            position,
            disk_percent,
            "disk usage exceeds diskSpaceCleanForciblyRatio: deleted the oldest messages even if \
             they had not expired"
        );
    } else if position > before {
        tracing::info!(position, "retention deleted old messages");
    }
    match unreported {
        Some(why) if !ends.is_empty() => {
            progress.and(Ok(Progress::HeldBack(Hindrance::Unreported(*why))))
        }
        _ => progress,
    }
}

/// Returns the result of a round that has tried to delete nothing, although a segment may be due.
async fn without_deletion(
    node: &Retention,
    keys: &RetentionConfig,
    due: Due,
) -> Result<Progress, Failure> {
    let hindrance = if due.end() > node.store.trimmed() {
        let disposable = keys.disposable_groups.clone();
        let now_ms = node.log_time_ms();
        let first =
            node.blocking(
                move |store| match holders::kept_in_oldest(store, due, now_ms)? {
                    Some(topic) => Ok(Some(Hindrance::Kept(topic))),
                    None => holders::of_oldest(store, due, &disposable),
                },
            );
        first.await?.map_err(unreadable)?
    } else if node.routing.check_space(WriteKind::Messages).is_err() && is_purged(node) {
        match node.deletion_effect() {
            DeletionEffect::Frees => Some(Hindrance::NothingDue),
            DeletionEffect::FreesNothing => Some(Hindrance::FreesNothing),
            // The space may still return, so no snapshot is to blame yet.
            DeletionEffect::Awaited => None,
        }
    } else {
        None
    };
    Ok(hindrance.map_or(Progress::Complete, Progress::HeldBack))
}

fn rule(node: &Retention, keys: &RetentionConfig, due: Due) -> ExpiryRule {
    ExpiryRule {
        due,
        disposable: keys.disposable_groups.clone(),
        now_ms: node.log_time_ms(),
    }
}

/// The position up to which a round deletes.
#[derive(Clone)]
struct Target {
    position: Position,
    rule: ExpiryRule,
    /// The protections that `position` respects.
    ticket: Ticket,
    /// The dead letters that must be copied first.
    letters: LetterRule,
}

impl Target {
    /// Returns the part of the `due` segments that no consumer group holds.
    async fn sparing_unread(
        node: &Retention,
        keys: &RetentionConfig,
        due: Due,
    ) -> Result<Target, Failure> {
        let ticket = node.fence.ticket(node.term());
        let rule = rule(node, keys, due);
        let mut plan = TrimPlan {
            position: due.end(),
            ..TrimPlan::default()
        };
        if due.end() > node.store.trimmed() {
            let rule = rule.clone();
            let planned = node.blocking(move |store| store.plan_trim(&rule));
            plan = planned.await?.map_err(unreadable)?;
        }
        Ok(Target {
            position: plan.position,
            rule,
            ticket,
            letters: LetterRule {
                count_max: keys.dead_letters,
                consumed: Arc::new(plan.consumed_letters),
            },
        })
    }
}

/// Deletes segments up to `target`, as far as one round of copies permits. The segments up
/// to position `forced` are deleted even if that frees little space.
async fn delete_up_to(
    node: &Proposing<Retention>,
    planner: &mut Planner,
    forced: Position,
    target: Target,
) -> Result<Progress, Failure> {
    let wanted = target.position;
    // The disk reserve holds only one round of copies, so the previous round must free its space.
    let lacks_space = || !node.routing.accepts(WriteKind::Messages) && !is_purged(node);
    let room = if lacks_space() {
        Room::NONE
    } else {
        Room::of(node)
    };
    let previous = node.store.trimmed();
    let Some(is_held) = trim(node, &target, room).await? else {
        return Ok(Progress::Partial);
    };
    let start = node.store.trimmed();
    if start >= wanted {
        return Ok(Progress::Complete);
    }
    // A deferred trim waits for popped messages, not for pending messages.
    if lacks_space() || node.store.deferred_trim().is_some() || (is_held && start > previous) {
        return Ok(Progress::Partial);
    }
    if is_held {
        return Ok(Progress::HeldBack(Hindrance::Popped));
    }
    copy_and_trim(node, planner, forced, target).await
}

/// Copies the dead letters or the pending messages that hold the oldest segments, and deletes those
/// segments. The disk reserve holds the copies of only one of the two kinds.
async fn copy_and_trim(
    node: &Proposing<Retention>,
    planner: &mut Planner,
    forced: Position,
    mut target: Target,
) -> Result<Progress, Failure> {
    let letters = letter_candidates(node, forced, &target).await?;
    let reach = letters.ends.last().copied();
    let plan = match reach {
        Some(_) => {
            dead_letters::plan(node, target.letters.clone(), letters, log_bytes(node)).await?
        }
        None => LetterPlan::Wait,
    };
    match plan {
        LetterPlan::Copy(before) => {
            dead_letters::copy_before(node, target.letters.clone(), before).await?;
        }
        LetterPlan::Abandon(before) => (target.position, target.letters.count_max) = (before, 0),
        LetterPlan::Wait => {
            // If most of the log is pending, forced copies would rewrite it without shrinking it.
            let can_shrink = node.store.pending_bytes() <= log_bytes(node) / 2;
            let pending = candidates(node, if can_shrink { forced } else { 0 }, target.position);
            let before = planner.plan(node, pending).await?;
            let Some(before) = before.filter(|_| before > reach) else {
                let owner = dead_letters::main_owner(node, target.letters.clone(), reach).await?;
                let why = owner.map_or(Hindrance::Pending, Hindrance::DeadLetters);
                return Ok(Progress::HeldBack(why));
            };
            copy_forward::copy_before(node, before).await?;
        }
    }
    // The measurement of free space does not include these copies yet.
    trim(node, &target, Room::NONE).await?;
    Ok(Progress::Partial)
}

/// Returns the segments up to position `wanted`.
fn candidates(node: &Retention, forced: Position, wanted: Position) -> Candidates {
    let mut ends = node.store.segment_ends().0;
    ends.retain(|end| *end <= wanted);
    Candidates {
        start: node.store.trimmed(),
        forced: ends.partition_point(|end| *end <= forced),
        ends,
    }
}

/// Returns the segments that only dead letters hold. A copy from a later segment would free nothing.
async fn letter_candidates(
    node: &Retention,
    forced: Position,
    target: &Target,
) -> Result<Candidates, Failure> {
    let mut reach = 0;
    if target.letters.count_max > 0 && !node.store.dead_letter_counts().is_empty() {
        let wanted = target.position;
        let trim = node.blocking(move |store| store.trim_up_to(wanted));
        if let Some(Command::Trim { position, .. }) = trim.await?.map_err(unreadable)? {
            reach = position;
        }
    }
    Ok(candidates(node, forced, reach))
}

/// Returns the end of the newest expired segment, or 0 if there is none.
async fn expired(node: &Retention, keys: &RetentionConfig) -> Result<Position, Failure> {
    let age_ms = i64::from(keys.hours) * 3_600_000;
    let now_ms = node.log_time_ms();
    let end = node.blocking(move |store| store.older_than(age_ms, now_ms));
    end.await?.map_err(unreadable)
}

/// Returns the command that deletes the segments up to `target`, as far as they precede all pending
/// messages and kept dead letters, and their POP messages in flight fit into `room`. Also returns
/// whether `room` holds back a segment.
async fn trim_command(
    node: &Retention,
    target: &Target,
    room: Room,
) -> Result<(Option<Command>, bool), Failure> {
    let (start, mut wanted) = (node.store.trimmed(), target.position);
    if wanted <= start {
        return Ok((None, false));
    }
    let letters = target.letters.clone();
    let planned = node.blocking(move |store| -> Result<_, StoreError> {
        if !sabotage::on(Sabotage::KeptLettersTrimmed) {
            wanted = store.trim_limit(wanted, &store.letter_floors(&letters, wanted)?)?;
        }
        let Some(whole @ Command::Trim { position, .. }) = store.trim_up_to(wanted)? else {
            return Ok((None, false));
        };
        let mut ends = store.segment_ends().0;
        ends.retain(|end| (start + 1..=position).contains(end));
        let count = room.segments(start, &ends, &store.evicted_bytes_by_segment(&ends)?);
        if count == ends.len() {
            return Ok((Some(whole), false));
        }
        let end = ends[..count].last().copied().unwrap_or(0);
        Ok((store.trim_up_to(end)?, true))
    });
    planned.await?.map_err(unreadable)
}

/// Proposes the trim of [`trim_command`]. Returns whether `room` holds back a segment, or `None` if
/// `target` is outdated, or its segments wait for evicted messages at level 2.
async fn trim(
    node: &Proposing<Retention>,
    target: &Target,
    room: Room,
) -> Result<Option<bool>, Failure> {
    let (command, is_held) = trim_command(node, target, room).await?;
    if let Some(Command::Trim { position, .. }) = command
        && expiry::is_enabled(node)
    {
        let planned = expiry::plan(node, &target.rule, ExpiryGoal::Segments(position)).await?;
        expiry::execute(node, planned, target.ticket).await?;
        return Ok((node.store.trimmed() >= position).then_some(is_held));
    }
    if let Some(command) = command {
        let Some(guard) = node.fence.admit_trim(target.ticket, node.term()) else {
            return Ok(None);
        };
        let queued = node
            .proposer
            .command(Instant::now() + REPLY_WITHIN, &command);
        drop(guard);
        queued.await?;
    }
    Ok(Some(is_held))
}

/// The disk space in bytes for the copies of the POP messages in flight that a trim evicts.
///
/// Each group needs its own copy, so the copies can be larger than the deleted segments. A trim
/// whose copies do not fit could never finish, and would leave no space for acknowledgements.
#[derive(Clone, Copy, Debug)]
struct Room {
    /// Space outside the disk reserve.
    spare: u64,
    /// Space in the disk reserve. A trim may use only as much of it as it frees.
    reserved: u64,
}

impl Room {
    const NONE: Room = Room {
        spare: 0,
        reserved: 0,
    };

    /// Takes only a part of the free space, because clients keep writing and popping.
    fn of(node: &Retention) -> Room {
        let (group, reserve) = (&node.routing.group, node.config.disk_reserve);
        Room {
            spare: group.disk_available() / 4,
            reserved: group.disk_free().min(reserve).saturating_sub(reserve / 2) / 2,
        }
    }

    /// Returns the largest number of leading segments whose copies fit. The segments lie between
    /// `start` and `ends`, and `evicted` holds the size of the copies of each segment.
    fn segments(self, start: Position, ends: &[Position], evicted: &[u64]) -> usize {
        let (mut copied, mut count) = (0, 0);
        for (at, (end, bytes)) in ends.iter().zip(evicted).enumerate() {
            copied += bytes;
            if copied <= self.spare + self.reserved.min(end - start) {
                count = at + 1;
            }
        }
        count
    }
}

/// Prepares the deletion of the expired segments that need no copies. The following rounds copy
/// pending and popped messages, and delete the other expired segments.
pub(crate) async fn delete_expired(node: &Retention) -> Result<Prepared, Failure> {
    let CommonLimits { keys, unreported } = node.voter_limits.common(node);
    // A success would claim that the segments beyond this node's limit are deleted.
    let own_hours = node.live().retention.hours;
    if keys.hours != own_hours {
        let differs = || {
            format!(
                "fileReservedTime is {own_hours} on the leader, but {} on another voter. Correct \
                 the files, or choose one value with `quorumlog config set`",
                keys.hours
            )
        };
        return Err(match unreported {
            Some(why) => Failure::Busy(why.to_string()),
            None => Cause::Failed.refusal(differs()),
        });
    }
    let mut expired = expired(node, &keys).await?;
    // The request waits, so the questions have little time. The next round completes them.
    let asked = timeout(INTERVAL, new_topics::before_trim(node, None, expired)).await;
    if asked != Ok(Ok(None)) {
        expired = 0;
    }
    let target = Target::sparing_unread(node, &keys, Due { expired, forced: 0 }).await?;
    let (mut command, _) = trim_command(node, &target, Room::NONE).await?;
    let mut first = Vec::new();
    if let Some(Command::Trim { position, .. }) = command
        && expiry::is_enabled(node)
    {
        let planned = expiry::plan(node, &target.rule, ExpiryGoal::Segments(position)).await?;
        // A larger plan would exceed one write. Apply then ignores `Free`, and the rounds continue.
        first.extend(expiry_commands(planned).into_iter().next());
        command = Some(Command::Free { position });
    }
    let busy = || Failure::Busy("a consumer group is being changed: retry".into());
    let guard = node.fence.admit_trim(target.ticket, node.term());
    let guards = vec![guard.ok_or_else(busy)?];
    node.expiry_requested.store(true, Ordering::Relaxed);
    Ok(Prepared::Write(Write {
        first,
        guards,
        ..command.unwrap_or(NO_TRIM).into()
    }))
}

#[cfg(test)]
mod tests {
    use quorumlog_config::Config;

    use super::*;

    fn keys(text: &str) -> RetentionConfig {
        Config::parse(text, "test").unwrap().retention
    }

    #[test]
    fn size_and_disk_limits_force_deletion_regardless_of_age() {
        let ends: Vec<Position> = (1..=200).map(|number| number << 20).collect();
        for (text, disk_percent, expected) in [
            ("", 100, 0),
            ("cleanFileForciblyEnable=true", 85, 0),
            ("cleanFileForciblyEnable=true", 86, 2),
            ("fileReservedBytes=10485760", 0, 190),
            ("fileReservedBytes=10485762", 0, 189),
            (
                "fileReservedBytes=1073741824\ncleanFileForciblyEnable=true",
                86,
                2,
            ),
        ] {
            assert_eq!(
                forced(&keys(text), disk_percent, &ends, (200 << 20) + 1),
                expected << 20,
                "{text} at {disk_percent}"
            );
        }
    }

    #[test]
    fn a_trim_evicts_only_what_fits_and_uses_the_reserve_only_if_it_frees_as_much() {
        // Columns: spare and reserved bytes, copies from segments of 100 bytes, deleted segments.
        for (spare, reserved, evicted, expected) in [
            (0, 0, [0, 0, 1], 2),
            (0, 150, [100, 100, 0], 1),
            (0, 150, [120, 0, 40], 2),
            (0, 1_000, [400, 0, 0], 0),
            (300, 150, [400, 0, 51], 2),
            (1_000, 0, [400, 400, 200], 3),
        ] {
            let count = Room { spare, reserved }.segments(1_000, &[1_100, 1_200, 1_300], &evicted);
            assert_eq!(count, expected, "{spare} {reserved} {evicted:?}");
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
