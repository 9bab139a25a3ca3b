//! Gives a new topic the readers that it has in the other broker groups.
//!
//! `mqadmin updateTopic` adds a topic to another broker group, and producers then use its queues. A
//! stopped consumer group has no offset there, so it would hold nothing, and could start at the end.
//! The nodes therefore ask the other groups for their readers, and the leader stores offsets for
//! them. A question stays open until every group has responded, and no reader lacks its offsets. Two
//! events open it:
//!
//! 1. A new topic has a write queue. Every node asks, so that the next leader completes the work.
//! 2. The topic's first message is due for deletion. That follows from the stored state alone, so it
//!    covers a restart. No message expires until that question is closed.

use std::time::Duration;

use quorumlog_api::Failure;
use quorumlog_client::status::UNKNOWN_READERS;
use quorumlog_protocol::names::{group_of, is_system_topic};
use quorumlog_raft::{Position, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{Command, Store, StoreError, SubscriptionGroupConfig};
use tokio::time::{Instant, sleep};

use super::Retention;
use super::hindrance::Hindrance;
use super::questions::INTERVAL;
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::memory::{is_young, recent_bytes};
use crate::handlers::naming::Inquiry;
use crate::handlers::pending::delivery::{self, PIPELINE};
use crate::routing::write::Write;

/// The time after a topic's first message in which a running consumer may not have found the new
/// queues yet. Clients need up to 50 s, and the rest covers different clocks.
const DISCOVERY: Duration = Duration::from_secs(300);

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
    let mut closed = Vec::<String>::new();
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
                node.questions.lock().open_new(topic.name, Instant::now());
                false
            }
            topic => topic.is_some(),
        });
        let ready = node.questions.lock().take_turns(Instant::now());
        let mut inquiry = Inquiry::default();
        for topic in ready {
            let leader = node.routing.accepts(WriteKind::Reclaim).then_some(&node);
            _ = ask(&node, leader, &topic, &mut inquiry).await;
        }
    }
}

/// Asks for the readers of the topics whose first message is before `end`. Returns the reason for
/// which no message may expire, if there is one. Only a `leader` adds the readers that it finds.
pub(super) async fn before_trim(
    node: &Retention,
    leader: Option<&Proposing<Retention>>,
    end: Position,
) -> Result<Option<Hindrance>, Failure> {
    let term = node.term();
    let positions = node.store.trimmed().max(node.questions.lock().listed(term))..end;
    if !positions.is_empty() && !sabotage::on(Sabotage::OtherReadersIgnored) {
        let topics = node.blocking(move |store| store.topics_beginning_in(positions));
        let mut topics = topics.await?.map_err(unreadable)?;
        topics.retain(|topic| is_shared(topic));
        node.questions.lock().open_due(topics, term, end);
    }
    let due = node.questions.lock().due();
    let mut inquiry = Inquiry::default();
    for topic in due {
        if let Some(hindrance) = ask(node, leader, &topic, &mut inquiry).await? {
            return Ok(Some(hindrance));
        }
    }
    Ok(None)
}

/// Returns whether a reader of `topic` in one broker group must read it in all of them.
fn is_shared(topic: &str) -> bool {
    group_of(topic).is_none() && !is_system_topic(topic)
}

/// Closes the question for the readers of `topic`, or returns the reason for which it stays open.
async fn ask(
    node: &Retention,
    leader: Option<&Proposing<Retention>>,
    topic: &str,
    inquiry: &mut Inquiry,
) -> Result<Option<Hindrance>, Failure> {
    let (mut writes, mut hindrance) = missing_offsets(node, topic, inquiry).await?;
    while !writes.is_empty() {
        let Some(leader) = leader else {
            hindrance = Some(Hindrance::UnknownReaders(topic.into()));
            break;
        };
        let some = writes.split_off(writes.len().saturating_sub(PIPELINE.messages_max));
        delivery::deliver(leader, some).await?;
    }
    if hindrance.is_none() {
        node.questions.lock().close(topic);
    }
    Ok(hindrance)
}

/// Returns the writes that give the readers of the other broker groups an offset in each queue, and
/// the reason for which further readers may be missing.
async fn missing_offsets(
    node: &Retention,
    topic: &str,
    inquiry: &mut Inquiry,
) -> Result<(Vec<Write>, Option<Hindrance>), Failure> {
    let count = node.store.topic(topic).map_or(0, |it| it.read_queues);
    if count == 0 {
        return Ok((Vec::new(), None));
    }
    let (readers, is_complete) = inquiry.readers(&node.naming, topic).await;
    let holds = |group: &str| {
        let disposable = node.voter_limits.common(node).keys.disposable_groups;
        !disposable.matches(group)
    };
    let waits = !is_complete && holds(UNKNOWN_READERS);
    let mut hindrance = waits.then(|| Hindrance::UnknownReaders(topic.into()));
    let mut missing = Vec::new();
    for (name, passed_ms) in readers {
        let is_missing = |queue: &i32| node.store.consumer_offset(&name, topic, *queue).is_none();
        let queues = Vec::from_iter((0..count as i32).filter(is_missing));
        if queues.is_empty() {
            continue;
        }
        match node.group_or_new(&name) {
            Ok(group) => missing.push(Missing {
                group,
                queues,
                passed_ms,
            }),
            Err(_) if !holds(&name) => {}
            Err(_) => hindrance = Some(Hindrance::MissingReader(name, topic.into())),
        }
    }
    if missing.is_empty() {
        return Ok((Vec::new(), hindrance));
    }
    let (topic, recent) = (topic.to_string(), recent_bytes(&node.config));
    let commands = node.blocking(move |store| start_commands(store, &topic, missing, recent));
    let write = |(group, start): (Command, Command)| Write {
        first: vec![group],
        // A trim waits for these offsets, so a full disk accepts them.
        kind: WriteKind::Reclaim,
        ..start.into()
    };
    let commands = commands.await?.map_err(unreadable)?;
    Ok((commands.into_iter().map(write).collect(), hindrance))
}

/// A reader, and the queues in which it has no offset.
struct Missing {
    group: SubscriptionGroupConfig,
    queues: Vec<i32>,
    /// The store time of the latest message that it has passed in another broker group.
    passed_ms: Option<i64>,
}

/// Returns the commands that create each reader, and store its [`start_time`]. May block.
fn start_commands(
    store: &Store,
    topic: &str,
    missing: Vec<Missing>,
    recent: u64,
) -> Result<Vec<(Command, Command)>, StoreError> {
    let first_ms = store.first_store_time(topic)?;
    let mut commands = Vec::new();
    for Missing {
        group,
        queues,
        passed_ms,
    } in missing
    {
        let offset = |queue| {
            let time = start_time(first_ms, passed_ms, is_young(store, topic, queue, recent));
            let offset = match time {
                Some(ms) => store.offset_by_time(topic, queue, ms, false)?,
                None => store.queue_bounds(topic, queue).map_or(0, |(min, _)| min),
            };
            Ok((queue, offset))
        };
        let start = Command::ResetOffsets {
            group: group.name.clone(),
            topic: topic.into(),
            offsets: queues
                .into_iter()
                .map(offset)
                .collect::<Result<_, StoreError>>()?,
            by_pull: false,
        };
        commands.push((Command::EnsureGroup(group), start));
    }
    Ok(commands)
}

/// Returns the store time at which a reader starts a queue, or `None` for its first message.
///
/// A group that has passed a message elsewhere long after this topic's first one may have been
/// created since, at the end of the queues. It must not replay the older messages, unless the queue
/// [`is_young`].
fn start_time(first_ms: Option<i64>, passed_ms: Option<i64>, is_young: bool) -> Option<i64> {
    let found_ms = first_ms? + DISCOVERY.as_millis() as i64;
    passed_ms.filter(|passed_ms| *passed_ms >= found_ms && !is_young)
}
