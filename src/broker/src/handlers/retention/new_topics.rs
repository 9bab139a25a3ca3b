//! Gives a new topic the readers that it has in the other broker groups.
//!
//! `mqadmin updateTopic` adds a topic to another broker group, and producers then use its queues. A
//! stopped consumer group has no offset there, so it would hold nothing, and could start at the end.
//! The leader therefore asks the other groups for their readers, and stores the first offsets for
//! them. It asks at two times:
//!
//! 1. When a new topic has a write queue, so that a reader which returns starts at the first message.
//!    Every node lists the new topics, so that the next leader completes that work.
//! 2. Before the topic's first message is deleted. That follows from the stored state alone, so it
//!    covers a restart, and a broker group that was missing at the first time.

use std::collections::VecDeque;
use std::time::Duration;

use quorumlog_api::Failure;
use quorumlog_protocol::names::{group_of, is_system_topic};
use quorumlog_raft::{Position, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::Command;
use tokio::time::{Instant, sleep, timeout_at};

use super::hindrance::Hindrance;
use super::{Retention, offsets};
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::unreadable;
use crate::handlers::naming::{Silent, readers_elsewhere};
use crate::handlers::pending::delivery::{self, PIPELINE};
use crate::routing::write::Write;

const INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a topic waits for a leader, and for the responses of the other groups. After
/// this time, a name server has removed a group that has failed.
const PATIENCE: Duration = Duration::from_secs(120);

/// The time in a topic's life at which the leader asks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Age {
    New,
    Expired,
}

/// Asks for the readers of each topic that is created. Never returns.
pub(super) async fn watch(node: Proposing<Retention>) {
    // The replay after a start creates the old topics again.
    _ = node
        .routing
        .group
        .view()
        .wait_for(|view| view.replayed)
        .await;
    let mut created = node.store.topics_created();
    let (mut closed, mut waiting) = (Vec::<String>::new(), VecDeque::new());
    loop {
        sleep(INTERVAL).await;
        let from = std::mem::replace(&mut created, node.store.topics_created());
        if from < created {
            let new = node.blocking(move |store| store.topics_created_as(from..created));
            let names = new.await.into_iter().flatten().map(|topic| topic.name);
            closed.extend(names.filter(|name| is_shared(name)));
        }
        // A move creates its topics without write queues, and first chooses the readers itself.
        closed.retain(|name| match node.store.topic(name) {
            Some(topic) if topic.write_queues > 0 => {
                waiting.push_back((topic.name, Instant::now() + PATIENCE));
                false
            }
            topic => topic.is_some(),
        });
        let mut silent = Silent::default();
        for _ in 0..waiting.len() {
            let (topic, until) = waiting.pop_front().expect("the topics are counted");
            let leads = node.routing.accepts(WriteKind::State);
            if !(leads && add_readers(&node, &topic, Age::New, &mut silent).await == Ok(None))
                && Instant::now() < until
            {
                waiting.push_back((topic, until));
            }
        }
    }
}

/// Adds the readers of the topics whose first message is before the position `expired`. Returns the
/// reason for which the deletion of those messages must wait, if there is one.
pub(super) async fn before_trim(
    node: &Proposing<Retention>,
    expired: Position,
) -> Result<Option<Hindrance>, Failure> {
    let (mut hindrance, mut silent) = (None, Silent::default());
    for topic in unasked(node, expired).await? {
        let found = add_readers(node, &topic, Age::Expired, &mut silent).await?;
        hindrance = hindrance.or(found);
    }
    let term = node.routing.group.view().borrow().term;
    let mut asked = node.asked.lock();
    if let Some(why) = hindrance {
        asked.failing_since.take_if(|(then, _)| *then != term);
        let (_, since) = asked.failing_since.get_or_insert((term, Instant::now()));
        if since.elapsed() < PATIENCE {
            return Ok(Some(why));
        }
        tracing::warn!("retention no longer waits for the readers of a topic: {why}");
    }
    (asked.end, asked.failing_since) = (asked.end.max(expired), None);
    Ok(None)
}

/// Returns whether a trim up to the position `expired` is known to need no call of [`before_trim`].
/// A request waits for the result, so the questions have little time.
pub(super) async fn permits_trim(node: &Retention, expired: Position) -> Result<bool, Failure> {
    let (until, mut silent) = (Instant::now() + INTERVAL, Silent::default());
    for topic in unasked(node, expired).await? {
        let missing = missing_offsets(node, &topic, Age::Expired, &mut silent);
        if !matches!(timeout_at(until, missing).await, Ok((writes, None)) if writes.is_empty()) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn unasked(node: &Retention, expired: Position) -> Result<Vec<String>, Failure> {
    let positions = node.store.trimmed().max(node.asked.lock().end)..expired;
    if positions.is_empty() || sabotage::on(Sabotage::OtherReadersIgnored) {
        return Ok(Vec::new());
    }
    let topics = node.blocking(move |store| store.topics_beginning_in(positions));
    let mut topics = topics.await?.map_err(unreadable)?;
    topics.retain(|topic| is_shared(topic));
    Ok(topics)
}

/// Returns whether a reader of `topic` in one broker group must read it in all of them.
fn is_shared(topic: &str) -> bool {
    group_of(topic).is_none() && !is_system_topic(topic)
}

/// Returns the reason for which readers may still be missing, if there is one.
async fn add_readers(
    node: &Proposing<Retention>,
    topic: &str,
    age: Age,
    silent: &mut Silent,
) -> Result<Option<Hindrance>, Failure> {
    let (mut writes, hindrance) = missing_offsets(node, topic, age, silent).await;
    while !writes.is_empty() {
        let some = writes.split_off(writes.len().saturating_sub(PIPELINE.messages_max));
        delivery::deliver(node, some).await?;
    }
    Ok(hindrance)
}

/// Returns the writes that start the readers of the other broker groups at the first message, and
/// the reason for which further readers may be missing.
async fn missing_offsets(
    node: &Retention,
    topic: &str,
    age: Age,
    silent: &mut Silent,
) -> (Vec<Write>, Option<Hindrance>) {
    let (groups, is_complete) = readers_elsewhere(&node.naming, topic, silent).await;
    let mut hindrance = (!is_complete).then(|| Hindrance::UnknownReaders(topic.into()));
    let count = node
        .store
        .topic(topic)
        .map_or(0, |topic| topic.read_queues as i32);
    // A running pull consumer has no offset until it has received a message. It may have started at
    // the end, and would replay the older messages.
    let has_chosen_start = |group: &str| {
        let members = node.clients.registry().clustering_members(group);
        node.store.has_offsets(group, topic)
            || (age == Age::Expired && members.is_some_and(|members| !members.is_push))
    };
    let mut writes = Vec::new();
    for name in groups {
        if count == 0 || has_chosen_start(&name) {
            continue;
        }
        let Ok(group) = node.group_or_new(&name) else {
            hindrance = Some(Hindrance::MissingReader(name, topic.into()));
            continue;
        };
        writes.push(Write {
            first: vec![Command::EnsureGroup(group)],
            // A trim waits for these offsets, so a full disk accepts them.
            kind: WriteKind::Reclaim,
            ..offsets::start_at_first(&node.store, &name, topic, 0..count).into()
        });
    }
    (writes, hindrance)
}
