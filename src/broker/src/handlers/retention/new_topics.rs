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
//!
//! Both questions can miss a later reader, or a stopped broker group that no name server remembers.
//! An answer therefore expires with time, after an outage, and when the listed broker groups change.
//! The leader then asks again.
//!
//! A reader starts at the first message, because its position elsewhere does not show where it would
//! start here. Only a reader that is known to have begun at the end starts at the time of that event.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join;
use quorumlog_api::Failure;
use quorumlog_client::status::UNKNOWN_READERS;
use quorumlog_protocol::permission::PERM_WRITE;
use quorumlog_raft::{Position, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{Command, Store, StoreError};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::hindrance::Hindrance;
use super::offsets::{commit, start_at_first};
use super::questions::{INTERVAL, is_shared};
use super::{Retention, beginnings};
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::memory::{is_young, recent_bytes};
use crate::handlers::naming::Inquiry;
use crate::handlers::pending::delivery::{self, PIPELINE};
use crate::routing::write::Write;

/// The longest pause between two searches for outdated answers.
const GROUPS_INTERVAL: Duration = Duration::from_secs(60);
/// An answer expires after half of the retention time, or after this time.
const ANSWER_LIFETIME_MAX: Duration = Duration::from_hours(1);
/// Each question that has stayed open prolongs that pause by this time. It bounds the requests while
/// a broker group is lost.
const PAUSE_PER_OPEN_QUESTION: Duration = Duration::from_millis(100);
/// The longest time for which a consumer waits for answers. Go clients wait 3 s for an offset query.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);
/// A consumer group that was deleted here within this time may still await its deletion elsewhere.
const DELETION_TIME: Duration = Duration::from_secs(60);
/// One pass of a question writes the starts, one repeats the dropped starts, and one confirms them.
const PASSES_MAX: usize = 3;

/// The readers of the other broker groups that get offsets here.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    All,
    WithBeginning,
}

/// Asks for the readers of new topics, and repeats the outdated questions. Never returns.
pub(super) async fn watch(node: Proposing<Retention>) {
    // The replay after a start creates the old topics again.
    _ = node
        .routing
        .group
        .view()
        .wait_for(|view| view.replayed)
        .await;
    join(watch_topics(&node), watch_groups(&node)).await;
}

async fn watch_topics(node: &Proposing<Retention>) {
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
            let leader = node.routing.accepts(WriteKind::Reclaim).then_some(node);
            _ = ask(node, leader, &topic, &mut inquiry).await;
        }
    }
}

async fn watch_groups(node: &Proposing<Retention>) {
    let mut next = Instant::now();
    loop {
        sleep(INTERVAL).await;
        let now = Instant::now();
        if node.routing.leadership().is_certainly_lost() {
            node.questions.lock().note_outage();
            next = now;
        } else if now >= next && node.routing.group.view().borrow().leader.is_some() {
            let returned = *node.questions.lock().returned.get_or_insert(now);
            let open = ask_again(node).await;
            // The other broker groups may return a little later.
            let pause = ((now - returned) / 4).min(GROUPS_INTERVAL);
            next = Instant::now() + pause + PAUSE_PER_OPEN_QUESTION * open;
        }
    }
}

/// Waits for the first answers after an outage. A consumer that has read only the other broker groups
/// meanwhile would otherwise start at the end.
pub(crate) async fn first_answers(node: &Retention) {
    let returned = node.questions.lock().returned;
    let since = returned.map_or(Duration::ZERO, |returned| returned.elapsed());
    if let Some(rest) = WAIT_MAX.checked_sub(since) {
        sleep(rest).await;
    }
}

/// Repeats the questions whose answers are outdated. Returns the number that stay open.
async fn ask_again(node: &Proposing<Retention>) -> u32 {
    let Ok(topics) = node.blocking(Store::topic_names).await else {
        return 0;
    };
    node.questions.lock().retain_answers(&topics);
    let retained = Duration::from_hours(node.live().retention.hours.into());
    let lifetime = (retained / 2).clamp(GROUPS_INTERVAL, ANSWER_LIFETIME_MAX);
    let (mut inquiry, mut open) = (Inquiry::default(), 0);
    for topic in topics {
        consume_budget().await;
        if !is_shared(&topic) || !node.routing.accepts(WriteKind::Reclaim) {
            continue;
        }
        let groups = inquiry.groups(&node.naming).await;
        let is_outdated = node.questions.lock().is_outdated(&topic, &groups, lifetime);
        if is_outdated && is_writable(node, &topic) {
            let asked = ask(node, Some(node), &topic, &mut inquiry).await;
            open += u32::from(!matches!(asked, Ok(None)));
        }
    }
    open
}

/// Returns whether this broker group offers a topic to producers.
pub(super) fn is_writable(node: &Retention, topic: &str) -> bool {
    node.store.topic(topic).is_some_and(|topic| {
        topic.write_queues > 0 && topic.perm & node.live().permission & PERM_WRITE != 0
    })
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
    ask_all(node, leader, due).await
}

/// Asks for the readers of the `topics`, until a question stays open. Returns the reason for that.
pub(super) async fn ask_all(
    node: &Retention,
    leader: Option<&Proposing<Retention>>,
    topics: BTreeSet<String>,
) -> Result<Option<Hindrance>, Failure> {
    let mut inquiry = Inquiry::default();
    for topic in topics {
        if let Some(hindrance) = ask(node, leader, &topic, &mut inquiry).await? {
            return Ok(Some(hindrance));
        }
    }
    Ok(None)
}

/// Closes the question for the readers of `topic`, or returns the reason for which it stays open.
async fn ask(
    node: &Retention,
    leader: Option<&Proposing<Retention>>,
    topic: &str,
    inquiry: &mut Inquiry,
) -> Result<Option<Hindrance>, Failure> {
    let hindrance = start(node, leader, topic, Readers::All, inquiry).await?;
    if hindrance.is_none() {
        let groups = inquiry.groups(&node.naming).await;
        node.questions.lock().close(topic, groups, Instant::now());
    }
    Ok(hindrance)
}

/// Stores the missing offsets of `readers`. Returns the reason for which some may still be missing.
pub(super) async fn start(
    node: &Retention,
    leader: Option<&Proposing<Retention>>,
    topic: &str,
    readers: Readers,
    inquiry: &mut Inquiry,
) -> Result<Option<Hindrance>, Failure> {
    // Apply drops a start by time that follows a reset, so only a pass without writes succeeds.
    for _ in 0..PASSES_MAX {
        let (mut writes, hindrance) = missing_offsets(node, topic, readers, inquiry).await?;
        if writes.is_empty() {
            return Ok(hindrance);
        }
        let Some(leader) = leader else { break };
        while !writes.is_empty() {
            let some = writes.split_off(writes.len().saturating_sub(PIPELINE.messages_max));
            delivery::deliver(leader, some).await?;
        }
    }
    Ok(Some(Hindrance::UnknownReaders(topic.into())))
}

/// Returns the writes that give the readers of the other broker groups an offset in each queue, and
/// the reason for which further readers may be missing.
async fn missing_offsets(
    node: &Retention,
    topic: &str,
    wanted: Readers,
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
    let is_new = node.questions.lock().is_new(topic);
    let mut writes = Vec::new();
    for (name, since_ms) in readers {
        consume_budget().await;
        // A group with some offsets has chosen its queues, and one with starts will store those.
        let is_here =
            || node.store.has_offsets(&name, topic) || node.starts.lock().has(topic, &name);
        if (wanted == Readers::WithBeginning && since_ms.is_none()) || (!is_new && is_here()) {
            continue;
        }
        let is_missing = |queue: &i32| node.store.consumer_offset(&name, topic, *queue).is_none();
        let queues: Vec<_> = (0..count as i32).filter(is_missing).collect();
        if queues.is_empty() || node.is_group_deleted_within(&name, DELETION_TIME) {
            continue;
        }
        match node.group_or_new(&name) {
            Ok(group) => {
                let mut first = vec![Command::EnsureGroup(group)];
                // A third broker group may ask this one.
                let age_ms = || Some(node.wall_time_ms().saturating_sub(since_ms?));
                first.extend(beginnings::record(node, &name, topic, age_ms));
                first.extend(starts(node, name, topic, queues, since_ms).await?);
                let last = first.pop().expect("a queue lacks its offset");
                writes.push(Write {
                    first,
                    // A trim waits for these offsets, so a full disk accepts them.
                    kind: WriteKind::Reclaim,
                    ..last.into()
                });
            }
            Err(_) if !holds(&name) => {}
            Err(_) => hindrance = Some(Hindrance::MissingReader(name, topic.into())),
        }
    }
    Ok((writes, hindrance))
}

/// Returns the commands that start a reader in `queues`, at the time `since_ms` if there is one.
async fn starts(
    node: &Retention,
    group: String,
    topic: &str,
    queues: Vec<i32>,
    since_ms: Option<i64>,
) -> Result<Vec<Command>, Failure> {
    let Some(since_ms) = since_ms.filter(|_| !node.store.keeps_unread(&group, topic)) else {
        return Ok(vec![start_at_first(&node.store, &group, topic, queues)]);
    };
    let (topic, recent) = (topic.to_string(), recent_bytes(&node.config));
    let found = node.blocking(move |store| -> Result<_, StoreError> {
        let position = store.applied_term_and_end().1;
        let start = |queue| {
            let takes_all = is_young(store, &topic, queue, recent);
            let from_ms = if takes_all { 0 } else { since_ms };
            let offset = store.offset_by_time(&topic, queue, from_ms, false)?;
            Ok(commit(
                &(group.clone(), topic.clone(), queue),
                offset,
                position,
            ))
        };
        queues.into_iter().map(start).collect()
    });
    found.await?.map_err(unreadable)
}
