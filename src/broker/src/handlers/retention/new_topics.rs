//! Gives a new topic the readers that it has in the other broker groups.
//!
//! `mqadmin updateTopic` adds a topic to another broker group, and producers then use its queues. A
//! stopped consumer group has no offset there, so it would hold nothing, and could start at the end.
//! The leader therefore asks the other groups for their readers, and stores the first offsets for
//! them. Every node lists the new topics, so that the next leader completes that work.

use std::collections::VecDeque;
use std::time::Duration;

use quorumlog_api::Failure;
use quorumlog_protocol::names::{group_of, is_system_topic};
use quorumlog_raft::WriteKind;
use quorumlog_store::Command;
use tokio::time::{Instant, sleep};

use super::{Retention, offsets};
use crate::handlers::context::Proposing;
use crate::handlers::naming::readers_elsewhere;
use crate::handlers::pending::delivery::{self, PIPELINE};
use crate::routing::write::Write;

const INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a new topic waits for a leader, and for the responses of the other groups.
const PATIENCE: Duration = Duration::from_secs(600);

/// Never returns.
pub(super) async fn watch(node: Proposing<Retention>) {
    // The replay after a start creates the old topics again.
    _ = node
        .routing
        .group
        .view()
        .wait_for(|view| view.replayed)
        .await;
    let mut created = node.store.topics_created();
    let mut waiting = VecDeque::new();
    loop {
        sleep(INTERVAL).await;
        let from = std::mem::replace(&mut created, node.store.topics_created());
        if from < created {
            let new = node.blocking(move |store| store.topics_created_as(from..created));
            let mut new = new.await.unwrap_or_default();
            // A move creates its topics without write queues, and chooses the readers itself.
            new.retain(|topic| {
                topic.write_queues > 0
                    && group_of(&topic.name).is_none()
                    && !is_system_topic(&topic.name)
            });
            waiting.extend(
                new.into_iter()
                    .map(|topic| (topic.name, Instant::now() + PATIENCE)),
            );
        }
        for _ in 0..waiting.len() {
            let (topic, until) = waiting.pop_front().expect("the topics are counted");
            let leads = node.routing.accepts(WriteKind::State);
            let result = match leads {
                true => add_readers(&node, &topic).await,
                false => Err(Failure::Busy("this node does not lead".into())),
            };
            match result {
                Err(_) if Instant::now() < until => waiting.push_back((topic, until)),
                Err(error) if leads => tracing::warn!(
                    topic, %error,
                    "the consumer groups that read this new topic in other broker groups hold its \
                     messages here only after they have connected"
                ),
                _ => {}
            }
        }
    }
}

async fn add_readers(node: &Proposing<Retention>, topic: &str) -> Result<(), Failure> {
    let (groups, is_complete) = readers_elsewhere(&node.naming, topic).await;
    let count = node
        .store
        .topic(topic)
        .map_or(0, |topic| topic.read_queues as i32);
    // A group with an offset has chosen its start.
    let groups = groups
        .iter()
        .filter(|group| !node.store.has_offsets(group, topic));
    let groups: Vec<_> = groups
        .filter_map(|group| node.group_or_new(group).ok())
        .collect();
    for some in groups.chunks(PIPELINE.messages_max) {
        let writes = some.iter().map(|group| Write {
            first: vec![Command::EnsureGroup(group.clone())],
            ..offsets::start_at_first(&node.store, &group.name, topic, 0..count).into()
        });
        delivery::deliver(node, writes.collect()).await?;
    }
    is_complete
        .ok_or_else(|| Failure::Busy("a name server or a broker group does not respond".into()))
}
