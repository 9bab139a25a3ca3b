//! The offsets of the groups that hold messages, which must neither skip a message nor hold the log
//! for nothing.
//!
//! # Offsets below the minimum
//!
//! Such an offset is the mark of an abandoned group, so a reader must not keep one. The leader
//! raises each commit to the minimum, and each offset of a reader that a trim has passed. That
//! follows the trim, because each replica counts the lost messages from the old offset.
//!
//! # Offsets beyond the end
//!
//! A consumer would continue at the end of the queue. The leader therefore refuses such a commit of
//! a protected group. It moves a stored offset to the first message, before the queue can reach it.
//!
//! # Messages that no member wants
//!
//! A lite pull consumer commits only the messages that it has received, so with a rare tag its
//! offset stalls. When the group holds a segment that is due, the leader tests the messages against
//! the filter of a lasting [`agreement`], and commits past the unmatched messages. The client
//! continues to commit its older offset, which the leader raises again until the filter changes or
//! a reset intervenes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::ops::Range;

use quorumlog_api::{Cause, Failure};
use quorumlog_limits::{LogRateLimit, Pacer};
use quorumlog_protocol::filter::lists_tag;
use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::is_retry_topic;
use quorumlog_protocol::patterns::GroupPatterns;
use quorumlog_raft::{Position, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::format::command::QueueId;
use quorumlog_store::{
    Command, Holder, Overtaken, ReadLimits, ReadOutcome, Store, StoreError,
    SubscriptionGroupConfig, TopicConfig,
};

use super::Retention;
use super::agreement::{self, Selection};
use super::protection::admit_hold;
use super::skipped::{Key, Unmatched};
use crate::handlers::clients::subscription::is_by_tag;
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::unreadable;
use crate::handlers::pending::delivery::{self, PIPELINE};
use crate::routing::request::Request;
use crate::routing::write::{Guard, Write};

/// The most reads for one group and topic in a round. Each tests up to 4,096 tags, or 1 MiB of
/// messages for an SQL92 filter.
const READS_MAX: usize = 1024;
const FIRST_MATCH: ReadLimits = ReadLimits {
    messages_max: 1,
    bytes_max: 1,
};

/// Returns the offset to store for a client's commit of `offset`, and a guard for that write.
///
/// # Errors
///
/// Fails if the group is protected in the topic, and the offset is beyond the end of the queue, or
/// moves back during a deletion.
pub(crate) fn admit_commit(
    node: &Retention,
    group: &str,
    topic: &str,
    queue: i32,
    offset: i64,
) -> Result<(i64, Option<Guard>), Failure> {
    let store = &node.store;
    // Apply corrects an offset from a discarded branch.
    if store.resume_offset(group, topic, queue, offset).is_some() {
        return Ok((offset, None));
    }
    let is_protected = store.keeps_unread(group, topic);
    let (min, end) = store.queue_bounds(topic, queue).unwrap_or((0, 0));
    if is_protected && offset > end {
        return Err(Cause::InvalidParameter.refusal(format!(
            "the offset {offset} is beyond the end {end} of queue {queue} of {topic}, so the \
             protected group {group} would skip messages. Commit at most that end"
        )));
    }
    let skipped = node.skipped.around(group, topic, queue, offset.max(min));
    let skipped = skipped.filter(|known| is_still_unmatched(node, group, topic, known));
    let offset = skipped.map_or(offset.max(min), |known| known.offsets.end);
    // A trim that was planned with the stored offset must not follow a lower one.
    // Other groups are not fenced, because the commits of thousands would starve the trims.
    let moves_back = is_protected && store.consumer_offset(group, topic, queue) > Some(offset);
    let guard = moves_back.then(|| admit_hold(node));
    Ok((offset, guard.transpose()?))
}

/// Adds the offsets with which the readers of the `topics` start their new read queues to the `write`
/// that configures those topics. A consumer would otherwise choose its own start, and could skip
/// the messages that arrive while it is away.
///
/// # Errors
///
/// Fails if the offsets would exceed a limit.
pub(crate) fn start_new_queues(
    node: &Retention,
    request: &Request,
    topics: &[TopicConfig],
    mut write: Write,
) -> Result<Write, Failure> {
    let store = &node.store;
    let mut gained = BTreeMap::new();
    for topic in topics {
        let before = store.topic(&topic.name).map(|before| before.read_queues);
        if let Some(before) = before.filter(|before| *before < topic.read_queues) {
            gained.insert(&*topic.name, before as i32..topic.read_queues as i32);
            // The queues must exist before their offsets. The repetition in `write` changes nothing.
            write.first.push(Command::PutTopic(topic.clone()));
        }
    }
    if gained.is_empty() {
        return Ok(write);
    }
    let names = BTreeSet::from_iter(gained.keys().copied());
    let disposable = node.voter_limits.common(node).keys.disposable_groups;
    for (group, topic) in Pacer::unblocking(|| store.readers_of(&names, &disposable)) {
        let is_new = |queue: &i32| store.consumer_offset(&group, &topic, *queue).is_none();
        let queues: Vec<_> = gained[&*topic].clone().filter(is_new).collect();
        let charges = node.charge_offsets(request, &group, &topic, &queues)?;
        write.guards.push(Box::new(charges));
        write
            .first
            .push(start_at_first(store, &group, &topic, queues));
    }
    Ok(write)
}

/// Returns the command that sets a group's offsets in `queues` to their first messages.
pub(super) fn start_at_first(
    store: &Store,
    group: &str,
    topic: &str,
    queues: impl IntoIterator<Item = i32>,
) -> Command {
    let first = |queue| store.queue_bounds(topic, queue).map_or(0, |(min, _)| min);
    Command::ResetOffsets {
        group: group.into(),
        topic: topic.into(),
        offsets: queues
            .into_iter()
            .map(|queue| (queue, first(queue)))
            .collect(),
        by_pull: false,
    }
}

/// Raises the offsets of the readers that a trim has passed to the minimum of their queues.
pub(super) async fn raise_overtaken(
    node: &Proposing<Retention>,
    disposable: GroupPatterns,
) -> Result<(), Failure> {
    let overtaken = node.blocking(move |store| store.overtaken_readers(&disposable));
    for some in overtaken.await?.chunks(PIPELINE.messages_max) {
        propose(node, some.iter().map(Overtaken::raise).collect()).await?;
    }
    Ok(())
}

/// Returns the commits that move a group's offsets in a kept topic back from beyond the end.
pub(crate) fn repairs(store: &Store, group: &str, topic: &str) -> Vec<Command> {
    if !store.keeps_unread(group, topic) {
        return Vec::new();
    }
    let since = store.applied_term_and_end().1;
    let queues = store.lag(group, topic).into_iter();
    let beyond = queues.filter(|queue| queue.offset > Some(queue.end));
    let repair = |queue| {
        let offset = store.kept_start(group, topic, queue)?;
        Some(commit(&(group.into(), topic.into(), queue), offset, since))
    };
    beyond.filter_map(|queue| repair(queue.queue)).collect()
}

/// Proposes the [`repairs`] of all protected groups.
pub(super) async fn repair_all(node: &Proposing<Retention>) -> Result<(), Failure> {
    let found = node.blocking(|store| {
        let mut commits = Vec::new();
        for group in protected(store) {
            let topics = group.kept_topics_and_retries().into_iter();
            commits.extend(topics.flat_map(|topic| repairs(store, &group.name, &topic)));
        }
        commits
    });
    propose(node, found.await?).await
}

fn protected(store: &Store) -> impl Iterator<Item = SubscriptionGroupConfig> {
    let names = store.protected_groups().into_iter();
    names.filter_map(|name| store.group(&name))
}

/// Apply drops this commit if a reset or a deletion follows the position `since`.
pub(super) fn commit((group, topic, queue): &Key, offset: i64, since: Position) -> Command {
    let (group, topic, queue) = (group.clone(), topic.clone(), *queue);
    Command::CommitPulled {
        group,
        queue: QueueId { topic, queue },
        offset,
        since,
    }
}

/// A trim may wait for these commands, so a full disk accepts them.
pub(super) async fn propose(
    node: &Proposing<Retention>,
    commands: Vec<Command>,
) -> Result<(), Failure> {
    let write = |command: Command| Write {
        kind: WriteKind::Reclaim,
        ..command.into()
    };
    let writes = commands.into_iter().map(write).collect();
    delivery::deliver(node, writes).await.map(drop)
}

/// Returns whether the result of a test still holds, and no reset asks for those messages.
fn is_still_unmatched(node: &Retention, group: &str, topic: &str, tested: &Unmatched) -> bool {
    let filter = Selection::of(node, group, topic).map(|now| now.hash());
    let is_reset = node
        .store
        .may_have_replaced_offsets(tested.since, group, topic);
    (filter == Some(tested.filter) && !is_reset) || sabotage::on(Sabotage::OutdatedSkipKept)
}

/// Commits past the messages before position `end` that the `holders` do not want. Returns
/// whether it has committed anything. After an error, a group holds the log for all its messages.
pub(super) async fn skip_unmatched(
    node: &Proposing<Retention>,
    holders: &[Holder],
    end: Position,
) -> bool {
    if !agreement::exists(node) {
        return false;
    }
    let _turn = node.skipped.turn.lock().await;
    let log = |error: &Failure| tracing::debug!(%error, "cannot skip unmatched messages");
    let mut skips = Vec::new();
    for holder in holders {
        // Ten thousand groups without members would otherwise hold a worker for milliseconds.
        tokio::task::coop::consume_budget().await;
        for topic in &holder.topics {
            let found = unmatched(node, &holder.group, topic, end).await;
            skips.extend(found.inspect_err(log).unwrap_or_default());
        }
    }
    let mut commits = Vec::new();
    for (key, tested) in skips {
        let offsets = &tested.offsets;
        // The consumer may have moved during the reads, in either direction.
        let (group, topic, queue) = &key;
        let (min, _) = node.store.queue_bounds(topic, *queue).unwrap_or((0, 0));
        let start = node.store.kept_start(group, topic, *queue);
        let start = start.or_else(|| node.store.consumer_offset(group, topic, *queue));
        let is_within = |start: i64| {
            let first = start.max(min);
            first < offsets.end && node.store.messages_in(topic, *queue, first..offsets.start) == 0
        };
        if start.is_some_and(is_within)
            && is_still_unmatched(node, group, topic, &tested)
            && !sabotage::on(Sabotage::UnmatchedMessagesHold)
        {
            static LINES: LogRateLimit = LogRateLimit::new();
            if let Some(suppressed) = LINES.allow() {
                tracing::info!(
                    group,
                    topic,
                    queue,
                    ?offsets,
                    suppressed,
                    "a consumer group skips the messages that its filter excludes"
                );
            }
            commits.push(commit(&key, offsets.end, tested.since));
            node.skipped.add(key, tested);
        }
    }
    !commits.is_empty() && propose(node, commits).await.inspect_err(log).is_ok()
}

/// Returns the first unread offsets of each queue, as far as they precede `end` and do not match.
async fn unmatched(
    node: &Retention,
    group: &str,
    topic: &str,
    end: Position,
) -> Result<Vec<(Key, Unmatched)>, Failure> {
    let since = node.store.applied_term_and_end().1;
    // A retry has matched once.
    let selection = agreement::lasting(node, group, topic).filter(|_| !is_retry_topic(topic));
    let Some(selection) = selection else {
        return Ok(Vec::new());
    };
    let filter = selection.hash();
    let (name, topic_name) = (group, topic);
    let (group, topic, host) = (group.to_string(), topic.to_string(), node.address());
    let found = node.blocking(move |store| -> Result<_, StoreError> {
        let unread = store.unread_before(&group, &topic, end)?;
        let reads = READS_MAX.div_ceil(unread.len().max(1));
        let mut found = Vec::new();
        for (queue, offsets) in unread {
            let key = (group.clone(), topic.clone(), queue);
            let wanted = first_wanted(store, &key, &selection, offsets.clone(), reads, host)?;
            let offsets = offsets.start..wanted;
            if !offsets.is_empty() {
                found.push((
                    key,
                    Unmatched {
                        offsets,
                        filter,
                        since,
                    },
                ));
            }
        }
        Ok(found)
    });
    let mut found: Vec<_> = found.await?.map_err(unreadable)?;
    if !found.is_empty() && !agreement::confirm(node, name, topic_name, filter).await {
        found.clear();
    }
    Ok(found)
}

/// Returns the first of the `offsets` that matches or was not tested, or else their end. May block.
fn first_wanted(
    store: &Store,
    (_, topic, queue): &Key,
    Selection {
        filter,
        subscription,
        ..
    }: &Selection,
    offsets: Range<i64>,
    reads: usize,
    host: SocketAddrV4,
) -> Result<i64, StoreError> {
    let mut from = offsets.start;
    for _ in 0..reads {
        match store.read(topic, *queue, from, FIRST_MATCH, filter, host)? {
            ReadOutcome::NoneMatched { next, .. } if next < offsets.end => from = next,
            ReadOutcome::Found { records, .. } if !sabotage::on(Sabotage::MatchesSkipped) => {
                let record = Record::stored(&records);
                // The client drops a message whose tag only has the same hash.
                let data = &subscription.data;
                let is_wanted = !is_by_tag(&data.expression_type)
                    || lists_tag(&data.expression, record.properties().hot().tags);
                if is_wanted || record.queue_offset() >= offsets.end {
                    return Ok(record.queue_offset().min(offsets.end));
                }
                from = record.queue_offset() + 1;
            }
            ReadOutcome::NoneMatched { .. } | ReadOutcome::Found { .. } => return Ok(offsets.end),
            _ => break,
        }
    }
    Ok(from)
}
