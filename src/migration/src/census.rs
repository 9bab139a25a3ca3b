//! Reads who consumes which topic, and how far, from several broker groups.
//!
//! A reader that any of the groups knows counts in all of them. Offsets are read before the ends of
//! the queues, so that a race can only overstate a lag.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::rocketmq::tables::Tables;
use quorumlog_client::{Connection, Pull, admin};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::names::{self, TOOLS_GROUP};
use quorumlog_protocol::permission::PERM_READ;

use super::backlog::Backlog;
use super::broker::Broker;
use super::consumers::{Ask, Consumers};
use super::context::Context;
use super::error::MoveError;
use super::evidence::{
    Consumption, Filter, NOT_CONNECTED, Presence, Queues, Reader, UNREPORTED, next_offset,
};
use super::pending::queue_counts;

/// RocketMQ 5 stores how far a broadcasting group has pulled, under the group's name and this
/// suffix (`BroadcastOffsetManager`). That is the only trace of a stopped group.
const BROADCAST_SUFFIX: &str = "@broadcast";

/// The consumers and the offsets at one time.
pub(super) struct Census {
    /// The topics and the offsets of each broker group, by its name.
    pub tables: BTreeMap<String, Tables>,
    /// The readers of each topic.
    readers: BTreeMap<String, BTreeSet<Reader>>,
    consumers: Consumers,
    /// The consumer groups that have neither offsets nor a known topic.
    traceless: BTreeSet<String>,
}

/// The progress of some topics in one broker group.
#[derive(Default)]
pub(super) struct Progress {
    /// The topics that the broker group has.
    pub topics: BTreeMap<String, Consumption>,
    /// The store time of the newest message in ms since the Unix epoch. RocketMQ's is 0.
    pub last_message_ms: i64,
}

impl Progress {
    pub fn backlog(&self) -> Vec<Backlog> {
        self.topics
            .iter()
            .flat_map(|(topic, now)| now.backlog(topic, &now.queues))
            .collect()
    }
}

impl Census {
    /// Observes all consumer groups.
    pub async fn of_all(
        context: &Context,
        brokers: &[Broker],
        ask: Ask,
    ) -> Result<Census, MoveError> {
        let mut groups = BTreeSet::new();
        for broker in brokers {
            groups.extend(broker.groups().await?.subscription_group_table.into_keys());
        }
        groups.retain(|group| !names::is_system_group(group));
        Box::pin(Census::take(
            context,
            &brokers.iter().collect::<Vec<_>>(),
            groups,
            ask,
        ))
        .await
    }

    /// Observes only the offsets in `topics`. The number of requests does not depend on the other
    /// consumer groups.
    pub async fn of_topics(
        context: &Context,
        brokers: &[&Broker],
        topics: &[String],
    ) -> Result<Census, MoveError> {
        let mut groups = BTreeSet::new();
        for (group, members) in &context.consumers.lock().await.groups {
            if members.topics().any(|topic| topics.contains(topic)) {
                groups.insert(group.clone());
            }
        }
        for broker in brokers {
            for topic in topics {
                groups.extend(broker.readers(topic).await?);
            }
        }
        Box::pin(Census::take(context, brokers, groups, Ask::Broadcasters)).await
    }

    async fn take(
        context: &Context,
        brokers: &[&Broker],
        groups: BTreeSet<String>,
        ask: Ask,
    ) -> Result<Census, MoveError> {
        let mut consumers = context.consumers.lock().await;
        consumers.refresh(brokers, &groups, ask).await?;
        for (group, client) in consumers.departures() {
            context.step(format!(
                "The broadcasting client {client:?} of {group} has left, and its last offsets \
                 still count. If it will not return with that id, repeat the command."
            ));
        }
        let mut tables = BTreeMap::new();
        for broker in brokers {
            let offsets = broker.offsets(&groups).await?;
            let topics = broker.topics().await?;
            tables.insert(
                broker.name().to_string(),
                Tables {
                    topics,
                    offsets,
                    ..Tables::default()
                },
            );
        }
        let readers = readers_of(&tables, &consumers);
        let mut traceless = groups;
        for reader in readers.values().flatten() {
            traceless.remove(&reader.group);
        }
        Ok(Census {
            tables,
            readers,
            consumers: consumers.clone(),
            traceless,
        })
    }

    /// Returns the readers of a topic, except RocketMQ's tools.
    pub fn readers(&self, topic: &str) -> impl Iterator<Item = &Reader> {
        let all = self.readers.get(topic).into_iter().flatten();
        all.filter(|reader| !names::is_system_group(&reader.group))
    }

    /// Returns the consumer groups without an offset or a connection. Stopped broadcasting
    /// consumers look like that.
    pub fn invisible_groups(&self) -> Vec<String> {
        self.traceless
            .iter()
            .filter(|group| !self.consumers.groups.contains_key(*group))
            .cloned()
            .collect()
    }

    /// Returns a row for each connected group that may read any topic, and commits no offset.
    pub fn opaque_groups(&self, destination: &str) -> Vec<Backlog> {
        let groups = self.consumers.groups.iter();
        groups
            .filter(|(group, members)| members.is_opaque() && self.traceless.contains(*group))
            .map(|(group, _)| Backlog {
                group: Some(group.clone()),
                broker: Some(destination.to_string()),
                ..Backlog::new(UNREPORTED, None, None)
            })
            .collect()
    }

    fn read_queues(&self, broker: &str, topic: &str) -> i32 {
        let settings = self.tables[broker].topics.topic_config_table.get(topic);
        let readable = settings.filter(|found| found.perm & PERM_READ != 0);
        readable.map_or(0, |found| found.read_queue_nums as i32)
    }

    pub fn presence(&self, reader: &Reader, broker: &str, topic: &str) -> Presence {
        if reader.group.ends_with(BROADCAST_SUFFIX) {
            return Presence::Missing(NOT_CONNECTED);
        }
        self.consumers
            .groups
            .get(&reader.group)
            .map_or(Presence::Absent, |members| {
                members.presence(reader, broker, topic, self.read_queues(broker, topic))
            })
    }

    /// Returns whether a group has no consumer, and is abandoned in a topic of each of the `brokers`
    /// in which it has offsets.
    pub async fn is_abandoned(
        &self,
        brokers: &[Broker],
        group: &str,
        topic: &str,
    ) -> Result<bool, MoveError> {
        if self.consumers.groups.contains_key(group) {
            return Ok(false);
        }
        let mut is_abandoned = false;
        for broker in brokers {
            let queues = 0..self.read_queues(broker.name(), topic);
            let tables = &self.tables[broker.name()];
            if queues
                .clone()
                .any(|queue| tables.offset(topic, group, queue).is_some())
            {
                let ask =
                    async |node: &Connection| node.is_abandoned(group, topic, queues.clone()).await;
                is_abandoned = Box::pin(broker.execute(ask)).await?;
                if !is_abandoned {
                    break;
                }
            }
        }
        Ok(is_abandoned)
    }

    /// Reads the queues of `topics` in one of the observed broker groups.
    pub async fn progress(
        &self,
        broker: &Broker,
        topics: &[String],
    ) -> Result<Progress, MoveError> {
        let counts = queue_counts(&self.tables[broker.name()], &broker.conf);
        let mut progress = Progress::default();
        for (topic, count) in topics
            .iter()
            .filter_map(|topic| counts.get_key_value(topic))
        {
            let mut queues = Queues::new();
            if broker.is_quorumlog() {
                for (queue, ends) in broker.current(&admin::queues(topic)).await? {
                    queues.insert(queue.queue_id, ends.min_offset..ends.max_offset);
                    progress.last_message_ms =
                        progress.last_message_ms.max(ends.last_update_timestamp);
                }
            } else {
                queues.extend((0..).zip(broker.ranges(topic, *count).await?));
            }
            let mut now = Consumption {
                read_queues: self.read_queues(broker.name(), topic),
                queues,
                ..Consumption::default()
            };
            for reader in self.readers.get(topic).into_iter().flatten() {
                self.add_offsets(&mut now, reader, broker, topic).await?;
            }
            progress.topics.insert(topic.clone(), now);
        }
        Ok(progress)
    }

    async fn add_offsets(
        &self,
        now: &mut Consumption,
        reader: &Reader,
        broker: &Broker,
        topic: &str,
    ) -> Result<(), MoveError> {
        let members = self.consumers.groups.get(&reader.group);
        let tables = &self.tables[broker.name()];
        let mut offsets = match members.zip(reader.client.as_ref()) {
            Some((members, client)) => members.clients[client].offsets(broker.name(), topic),
            None => now
                .queues
                .keys()
                .map(|id| (*id, tables.next_offset(topic, &reader.group, *id)))
                .collect(),
        };
        if let Some(filter) = members.and_then(|members| members.uncommitted_filter(topic)) {
            now.unskipped.insert(reader.clone(), offsets.clone());
            for (id, queue) in &now.queues {
                let pull = Pull {
                    group: TOOLS_GROUP.to_string(),
                    topic: topic.to_string(),
                    queue_id: *id,
                    offset: next_offset(&offsets, *id, queue),
                };
                offsets.insert(
                    *id,
                    skip_unsubscribed(broker, pull, filter, queue.end).await?,
                );
            }
        }
        now.offsets.insert(reader.clone(), offsets);
        Ok(())
    }
}

fn readers_of(
    tables: &BTreeMap<String, Tables>,
    consumers: &Consumers,
) -> BTreeMap<String, BTreeSet<Reader>> {
    let mut readers = BTreeMap::<String, BTreeSet<Reader>>::new();
    for (topic, group, _) in tables.values().flat_map(|tables| tables.offsets.rows()) {
        readers
            .entry(topic.to_string())
            .or_default()
            .insert(Reader::group(group));
    }
    for (group, members) in &consumers.groups {
        for topic in members.topics().collect::<BTreeSet<_>>() {
            let readers = readers.entry(topic.clone()).or_default();
            readers.remove(&Reader::group(&format!("{group}{BROADCAST_SUFFIX}")));
            if members.is_broadcasting {
                // Any stored offsets are from an earlier use of the name.
                readers.remove(&Reader::group(group));
                let clients = members.clients.keys().cloned();
                readers.extend(clients.map(|id| Reader {
                    client: Some(id),
                    ..Reader::group(group)
                }));
            } else {
                readers.insert(Reader::group(group));
            }
        }
    }
    readers
}

/// Returns the offset after the messages from `pull` on that `filter` excludes. It passes no
/// matching message, and commits no offset.
async fn skip_unsubscribed(
    broker: &Broker,
    mut pull: Pull,
    filter: &Filter,
    end: i64,
) -> Result<i64, MoveError> {
    let Filter {
        expression_type,
        sub_string,
    } = filter;
    while pull.offset < end {
        let pulled = broker
            .execute(async |node| node.pull_filtered(&pull, expression_type, sub_string).await)
            .await;
        match pulled {
            Ok(pulled)
                if matches!(
                    pulled.code,
                    response::PULL_RETRY_IMMEDIATELY | response::PULL_NOT_FOUND
                ) && pulled.next_offset > pull.offset =>
            {
                pull.offset = pulled.next_offset;
            }
            Err(error) if error.code().is_none() => return Err(error),
            // A broker that rejects the filter also rejects the consumer, whose lag thus remains.
            _ => break,
        }
    }
    Ok(pull.offset)
}
