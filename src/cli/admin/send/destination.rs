//! The connection of `quorumlog send`, which accepts only `SEND_OK` as success.

use std::time::Instant;

use quorumlog_api::AckStatus;
use quorumlog_client::{NewMessage, SendError};
use quorumlog_protocol::message::property;
use serde::Serialize;
use serde_json::json;

use super::input::SendArgs;
use crate::CliError;
use crate::admin::broker::{Broker, CONNECT_TIMEOUT};
use crate::admin::output;

pub(super) const PRODUCER_GROUP: &str = "quorumlog_send";

/// The queue that has stored the previous message.
pub(super) struct Destination {
    pub broker: Broker,
    /// The queue id, or -1 until the broker has chosen a queue.
    pub queue: i32,
    names_group: bool,
    last_used: Instant,
}

/// The place of a sent message.
#[derive(Serialize)]
struct SendOutput<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    broker: Option<&'a str>,
    topic: &'a str,
    queue: i32,
    offset: i64,
    id: &'a str,
}

impl Destination {
    pub fn new(broker: Broker, args: &SendArgs, names_group: bool) -> Destination {
        Destination {
            broker,
            queue: args.queue.map_or(-1, i32::from),
            names_group,
            last_used: Instant::now(),
        }
    }

    /// Reconnects after a pause in the input. A node closes a connection after two idle minutes.
    pub fn refresh(&mut self, args: &SendArgs) -> Result<(), CliError> {
        if self.last_used.elapsed().as_secs() > 60 {
            let groups = args.common.servers.groups(CONNECT_TIMEOUT)?;
            let current = groups
                .iter()
                .find(|group| group.name == self.broker.group.name);
            self.broker = Broker::connect(current.unwrap_or(&self.broker.group))?;
        }
        self.last_used = Instant::now();
        Ok(())
    }

    /// Sends one message, prints its place, and sets the queue. The inner error means that the
    /// broker has definitely not stored the message.
    pub fn send(
        &mut self,
        args: &SendArgs,
        message: &NewMessage<'_>,
    ) -> Result<Result<(), CliError>, CliError> {
        let mut properties = message.properties.iter();
        let id = properties.find(|(name, _)| *name == property::UNIQ_KEY);
        let id = output::cell(&json!(id.map(|(_, id)| id)));
        let stored = match self
            .broker
            .execute(async |node| Ok(node.send(message).await))?
        {
            Ok(stored) => stored,
            Err(SendError::NotStored(remark)) => {
                return Ok(Err(CliError::new(format!("not stored: {remark}"))));
            }
            Err(SendError::Unknown(why)) => {
                return Err(CliError::new(format!(
                    "{why}. Run `quorumlog query {id}` to check whether the message was stored"
                )));
            }
        };
        let status = match stored.status {
            AckStatus::Replicated => None,
            AckStatus::NoSlave => Some("SLAVE_NOT_AVAILABLE"),
            AckStatus::SlaveTimeout => Some("FLUSH_SLAVE_TIMEOUT"),
        };
        if let Some(status) = status {
            return Err(CliError::new(format!(
                "{status}: message {id} is stored on fewer replicas than the replication mode \
                 requires, so a failover can lose it. Run `quorumlog status` to find the missing \
                 replica, and `quorumlog query {id}` before you send the message again"
            )));
        }
        self.queue = stored.queue_id;
        let (topic, queue, offset) = (message.topic, stored.queue_id, stored.queue_offset);
        let broker = self.names_group.then_some(self.broker.group.name.as_str());
        let json = SendOutput {
            broker,
            topic,
            queue,
            offset,
            id: &id,
        };
        let on = broker.map_or(String::new(), |name| format!(" on {name}"));
        let text = format!("sent to {topic}{on}: queue {queue}, offset {offset}, id {id}");
        output::print(args.common.json, &json, &text).map(Ok)
    }
}
