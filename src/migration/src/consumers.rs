//! Finds the connected consumers, and asks Java clients for their queues and offsets.
//!
//! The request for a client's running info (307) also covers the lite pull consumer of 5.x, for
//! which the request for its offsets (223) returns nothing. Other libraries implement it
//! differently, or not at all, and are not asked.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::admin;
use quorumlog_protocol::body::offsets::read_rows;
use quorumlog_protocol::names::is_retry_topic;
use serde::Deserialize;

use super::broker::Broker;
use super::error::MoveError;
use super::evidence::{Filter, Members, Report};

/// RocketMQ's `ConsumerConnection`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Connections {
    connection_set: Vec<Connection>,
    consume_type: String,
    message_model: String,
    subscription_table: BTreeMap<String, Filter>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Connection {
    client_id: String,
    pub language: String,
}

impl Connections {
    /// Returns the consumers of a group at one broker group, or `None` if none is connected.
    pub async fn of(broker: &Broker, group: &str) -> Result<Option<Connections>, MoveError> {
        let found = broker.ask(&admin::consumers::<Connections>(group)).await?;
        Ok(found.filter(|found| !found.connection_set.is_empty()))
    }

    fn is_broadcasting(&self) -> bool {
        self.message_model == "BROADCASTING"
    }

    /// Returns whether a member may ignore a refused send-back. Go and C++ clients do not report
    /// their own versions.
    pub fn may_lose_send_backs(&self) -> bool {
        let mut members = self.connection_set.iter();
        !self.is_broadcasting() && members.any(|member| matches!(&*member.language, "GO" | "CPP"))
    }
}

/// The clients whose queues an observation needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ask {
    /// Only the clients whose offsets no broker knows. A client that hangs delays each request.
    Broadcasters,
    Everyone,
}

/// The connected consumers by group, and the broadcasting consumers that have left.
#[derive(Clone, Default)]
pub(super) struct Consumers {
    pub groups: BTreeMap<String, Members>,
    /// The clients whose running info has no queues. A gRPC client dumps its threads for each
    /// request, so it is asked only once.
    queueless: BTreeSet<String>,
    /// The groups and client ids that [`Consumers::departures`] has returned.
    departed: BTreeSet<(String, String)>,
}

impl Consumers {
    /// Replaces the members of `groups`.
    pub async fn refresh(
        &mut self,
        brokers: &[&Broker],
        groups: &BTreeSet<String>,
        ask: Ask,
    ) -> Result<(), MoveError> {
        for group in groups {
            let mut members = Members::default();
            for broker in brokers {
                if let Some(found) = Connections::of(broker, group).await? {
                    self.add(&mut members, found, broker, group, ask).await?;
                }
            }
            if let Some(earlier) = self.groups.remove(group) {
                members.remember(earlier);
            }
            if !members.clients.is_empty() {
                self.groups.insert(group.clone(), members);
            }
        }
        Ok(())
    }

    /// Returns the group and the id of each broadcasting client that has left, once.
    pub fn departures(&mut self) -> Vec<(String, String)> {
        let groups = self.groups.iter();
        groups
            .flat_map(|(group, members)| members.departed().map(|id| (group.clone(), id.clone())))
            .filter(|client| self.departed.insert(client.clone()))
            .collect()
    }

    async fn add(
        &mut self,
        members: &mut Members,
        found: Connections,
        broker: &Broker,
        group: &str,
        ask: Ask,
    ) -> Result<(), MoveError> {
        members.is_broadcasting |= found.is_broadcasting();
        members.polls |= found.consume_type == "CONSUME_ACTIVELY";
        let subscriptions = found.subscription_table.into_iter();
        members
            .subscriptions
            .extend(subscriptions.filter(|(topic, _)| !is_retry_topic(topic)));
        let is_asked = ask == Ask::Everyone || members.is_broadcasting;
        for connection in found.connection_set {
            let client = members
                .clients
                .entry(connection.client_id.clone())
                .or_default();
            client.brokers.insert(broker.name().to_string());
            if is_asked && connection.language == "JAVA" && client.brokers.len() == 1 {
                client.queues = self.queues_of(broker, group, &connection.client_id).await?;
            }
        }
        Ok(())
    }

    /// Returns a client's offset in each of its queues, or `None` if it does not report them.
    async fn queues_of(
        &mut self,
        broker: &Broker,
        group: &str,
        client: &str,
    ) -> Result<Option<Report>, MoveError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct ProcessQueueInfo {
            commit_offset: i64,
        }
        if self.queueless.contains(client) {
            return Ok(None);
        }
        let call = admin::running_info(group, client);
        let body = broker.execute(async |node| node.ask(&call).await).await?;
        let rows = read_rows::<ProcessQueueInfo>(&body, "mqTable");
        if rows.is_none() && !body.is_empty() {
            self.queueless.insert(client.to_string());
        }
        Ok(rows.map(|rows| {
            let mut report = Report::new();
            for (queue, info) in rows
                .into_iter()
                .filter(|(queue, _)| !is_retry_topic(&queue.topic))
            {
                let offsets = report
                    .entry(queue.topic)
                    .or_default()
                    .entry(queue.broker_name);
                offsets
                    .or_default()
                    .insert(queue.queue_id, info.commit_offset);
            }
            report
        }))
    }
}
