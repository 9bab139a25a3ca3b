//! Reads and changes the state of ordered topics at both broker groups and at all name servers.

use std::collections::BTreeMap;

use quorumlog_client::split_addresses;
use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::permission::{PERM_READ, PERM_READ_WRITE};

use super::broker::Broker;
use super::context::{Context, hosts};
use super::error::MoveError;
use super::handover::{Handover, ReplicaFence};
use super::name_servers::NameServer;
use super::pin::{Listing, Pin, QueueList};

/// A replica of the old group, with its topics at the time of the connection.
struct OldReplica {
    broker: Broker,
    topics: BTreeMap<String, TopicSettings>,
}

/// A name server, with its `ORDER_TOPIC_CONFIG` at the time of the connection.
struct OrderTable {
    server: NameServer,
    is_enabled: Option<bool>,
    entries: BTreeMap<String, String>,
}

/// The connections for one observation. The next observation finds the leaders again.
pub(super) struct Survey {
    /// The registered replicas of the old group, with the leader first.
    replicas: Vec<OldReplica>,
    /// The leader of the new group.
    pub new: Broker,
    tables: Vec<OrderTable>,
}

impl Survey {
    pub async fn open(context: &Context, from: &str, into: &str) -> Result<Survey, MoveError> {
        let mut replicas = Vec::new();
        for broker in context.replicas(from).await? {
            let topics = broker.topics().await?.topic_config_table;
            replicas.push(OldReplica { broker, topics });
        }
        let mut tables = Vec::new();
        for server in context.all_name_servers().await? {
            let is_enabled = server.order_switch().await?;
            let entries = match is_enabled {
                Some(_) => server.order_entries().await?,
                None => BTreeMap::new(),
            };
            tables.push(OrderTable {
                server,
                is_enabled,
                entries,
            });
        }
        Ok(Survey {
            replicas,
            new: context.leader(into).await?,
            tables,
        })
    }

    /// Returns the leader of the old group.
    pub fn old(&self) -> &Broker {
        &self.replicas[0].broker
    }

    fn old_topic(&self, topic: &str) -> Result<&TopicSettings, MoveError> {
        self.replicas[0]
            .topics
            .get(topic)
            .ok_or_else(|| missing(self.old(), topic))
    }

    /// Returns whether RocketMQ's queues show all messages of its log.
    pub async fn has_dispatched(&self) -> Result<bool, MoveError> {
        let behind = self.old().runtime().await?.remove("dispatchBehindBytes");
        Ok(behind
            .and_then(|bytes| bytes.parse::<i64>().ok())
            .is_some_and(|bytes| bytes <= 0))
    }

    /// Returns the state of a topic. One observation cannot show that the topic has drained.
    pub async fn handover(&self, topic: &str) -> Result<Handover, MoveError> {
        let fences = self.replicas.iter().map(|replica| ReplicaFence {
            is_marked: replica.topics.get(topic).is_some_and(|found| found.order),
            is_read_only: !replica.broker.is_writable(),
        });
        let conf = &self.old().conf;
        let peers = conf
            .value("dLegerPeers")
            .filter(|_| conf.is_on("enableDLegerCommitLog"));
        let at_new = self.new.find_topic(topic).await?;
        let mut state = Handover {
            old_name: self.old().name().to_string(),
            new_name: self.new.name().to_string(),
            queues: self.old_topic(topic)?.write_queue_nums as i32,
            old: fences.collect(),
            old_peers: split_addresses(peers.unwrap_or_default()).count(),
            is_version_4: self.old().is_version_4(),
            is_copied: at_new.is_some(),
            is_new_open: at_new.is_some_and(|found| found.write_queue_nums > 0),
            ..Handover::default()
        };
        for table in &self.tables {
            let route = table.server.route(topic).await?;
            state.is_new_unlisted |= !hosts([&route]).contains(&state.new_name);
            state.listings.push(Listing {
                live: QueueList::live(&route),
                entry: table
                    .entries
                    .get(topic)
                    .map(|entry| QueueList::parse(entry)),
                is_enabled: table.is_enabled,
            });
        }
        Ok(state)
    }

    /// Fails if `orderMessageEnable` would change the route of a topic other than `moved`, or tie
    /// such a topic to the group `closing`.
    pub async fn check_other_entries(
        &self,
        moved: &[String],
        closing: Option<&str>,
    ) -> Result<(), MoveError> {
        let mut errors = Vec::new();
        for table in self
            .tables
            .iter()
            .filter(|table| table.is_enabled != Some(true))
        {
            for (topic, entry) in table
                .entries
                .iter()
                .filter(|(topic, _)| !moved.contains(topic))
            {
                let route = table.server.route(topic).await?;
                let entry = QueueList::parse(entry);
                let is_harmless = entry == QueueList::live(&route)
                    && closing.is_none_or(|name| !entry.contains(name));
                if !is_harmless && !route.queue_datas.is_empty() {
                    errors.push(MoveError::OldEntry {
                        topic: topic.clone(),
                        server: table.server.address().to_string(),
                    });
                }
            }
        }
        MoveError::join(errors)
    }

    /// Stores the entries of all topics before it activates any.
    pub async fn pin(&self, pins: &[(&str, Pin)]) -> Result<(), MoveError> {
        for table in self
            .tables
            .iter()
            .filter(|table| table.is_enabled.is_some())
        {
            for (topic, pin) in pins {
                table
                    .server
                    .put_order_entry(topic, &pin.entry.to_string())
                    .await?;
            }
            if table.is_enabled == Some(false) && pins.iter().any(|(_, pin)| pin.is_shared) {
                table.server.enable_order_switch().await?;
            }
        }
        Ok(())
    }

    /// Sets `order=true` on each replica, because a follower can lead before it has copied the
    /// topics. RocketMQ 4 ignores the flag, but registers, and then takes it from the entry.
    pub async fn mark(&self, topic: &str) -> Result<(), MoveError> {
        let marked = TopicSettings {
            order: true,
            ..self.old_topic(topic)?.clone()
        };
        for replica in &self.replicas {
            // In RocketMQ 4, an update clears the flag until the broker has registered again.
            if replica.topics.get(topic).is_none_or(|found| !found.order) {
                replica.broker.put_topic(&marked, "").await?;
            }
        }
        Ok(())
    }

    pub async fn close_old(&self) -> Result<(), MoveError> {
        // A closed leader must imply closed followers, even if this process is killed.
        for replica in self.replicas.iter().rev() {
            replica.broker.permit(PERM_READ).await?;
        }
        Ok(())
    }

    /// Gives a topic no write queues in the new group, or as many as in the old group, so that each
    /// key keeps its queue id.
    pub async fn set_new_open(&self, topic: &str, is_open: bool) -> Result<(), MoveError> {
        let old = self.old_topic(topic)?;
        let mut new = self
            .new
            .find_topic(topic)
            .await?
            .ok_or_else(|| missing(&self.new, topic))?;
        new.order = true;
        new.write_queue_nums = 0;
        if is_open {
            new.write_queue_nums = old.write_queue_nums;
            new.read_queue_nums = new.read_queue_nums.max(old.read_queue_nums);
            new.perm |= PERM_READ_WRITE;
        }
        self.new.put_topic(&new, "").await
    }
}

fn missing(broker: &Broker, topic: &str) -> MoveError {
    MoveError::UnknownTopic {
        topic: topic.to_string(),
        broker: broker.name().to_string(),
    }
}
