//! A blocking connection to one broker group, with the requests that several admin commands share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Once;
use std::time::Duration;

use quorumlog_client::{Call, ClientError, Connection, LastKnown, admin};
use quorumlog_protocol::body::stats::{Progress, QueueEnds};
use quorumlog_protocol::body::{MessageQueue, TopicSettings};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::names;
use quorumlog_protocol::remarks::RemarkCause;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use crate::client::{self, BrokerGroup};
use crate::{CliError, runtime};

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The request timeout. It exceeds the time for which a node waits for a leader.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The purpose of a command, which decides the meaning of a refused request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// After a refusal, the answer is unknown.
    Query,
    /// After a refusal, the change has failed. That includes a refused read that prepares it.
    Change,
}

pub(super) struct Broker {
    pub group: BrokerGroup,
    purpose: Purpose,
    connection: Connection,
    runtime: Runtime,
    /// Limits the warning about stale values to one per group.
    warned: Once,
}

impl Broker {
    /// Like [`Broker::connect_for`], with [`Purpose::Query`].
    pub fn connect(group: &BrokerGroup) -> Result<Broker, CliError> {
        Broker::connect_for(Purpose::Query, group)
    }

    /// Connects to the first node of the group that responds.
    pub fn connect_for(purpose: Purpose, group: &BrokerGroup) -> Result<Broker, CliError> {
        let runtime = runtime(&mut Builder::new_current_thread())?;
        let mut failures = Vec::new();
        for address in group.reachable_at().map_err(CliError::unknown)? {
            let opened = runtime.block_on(async {
                let connection = client::connector(CONNECT_TIMEOUT).connect(address).await?;
                // Any response shows that the node is alive. The user may lack this right.
                match connection.ask(&admin::broker_conf()).await {
                    Ok(_)
                    | Err(ClientError::Code {
                        code: response::NO_PERMISSION,
                        ..
                    }) => Ok(connection.with_timeout(REQUEST_TIMEOUT)),
                    Err(error) => Err(error),
                }
            });
            match opened {
                Ok(connection) => {
                    return Ok(Broker {
                        group: group.clone(),
                        purpose,
                        connection,
                        runtime,
                        warned: Once::new(),
                    });
                }
                Err(error) => failures.push(error.to_string()),
            }
        }
        Err(CliError::unknown(format!(
            "no broker responds: {}. Check that the brokers are running and that the addresses \
             use their listenPort",
            failures.join("; ")
        )))
    }

    pub fn execute<T>(
        &self,
        call: impl AsyncFnOnce(&Connection) -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        self.runtime
            .block_on(call(&self.connection))
            .map_err(|error| self.explain(error))
    }

    fn explain(&self, error: ClientError) -> CliError {
        let cause = error.remark_cause();
        match error {
            ClientError::Code { remark, .. } if !remark.starts_with('[') => match cause {
                Some(RemarkCause::LoginFailed) => {
                    CliError::new(format!("{remark}. {}", client::CREDENTIALS_HINT))
                }
                Some(RemarkCause::NoRight) => CliError::denied(remark),
                _ => CliError::new(remark),
            },
            error if error.is_refusal() && self.purpose == Purpose::Change => {
                CliError::refused(self.describe(&error))
            }
            error => CliError::unknown(self.describe(&error)),
        }
    }

    fn describe(&self, error: &ClientError) -> String {
        let address = self.connection.address();
        format!("{address}: {error}. Check the cluster with `quorumlog status`")
    }

    pub fn ask<T>(&self, call: &Call<T>) -> Result<T, CliError> {
        self.execute(async |node| node.ask(call).await)
    }

    /// Sends a call that needs admin rights, to the other nodes too if this node denies it.
    pub fn submit<T>(&self, call: &Call<T>) -> Result<T, CliError> {
        let ask = async |node: &Connection| node.ask(call).await;
        let connector = client::connector(2 * CONNECT_TIMEOUT);
        self.execute(async |node| {
            connector
                .retry_denied(ask(node).await, &self.group.addresses, ask)
                .await
        })
    }

    /// Returns whether the broker group is known to have format level 1.
    pub fn has_first_level(&self) -> bool {
        let info = self.execute(async |node| node.runtime_info().await);
        info.is_ok_and(|info| info.get("formatLevel").is_some_and(|level| level == "1"))
    }

    /// Returns `false` if the broker group is known to have no delayed, timer or half message.
    pub fn may_have_pending(&self) -> bool {
        let info = self.execute(async |node| node.runtime_info().await);
        !info.is_ok_and(|info| info.get("pendingBytes").is_some_and(|bytes| bytes == "0"))
    }

    pub fn find_topic(&self, name: &str) -> Result<Option<TopicSettings>, CliError> {
        self.ask(&admin::topic(name))
    }

    /// Returns the sorted names of all topics.
    pub fn topics(&self) -> Result<Vec<String>, CliError> {
        Ok(self
            .ask(&admin::topics())?
            .topic_config_table
            .into_keys()
            .collect())
    }

    /// Returns the sorted names of all consumer groups, except RocketMQ's system groups.
    pub fn groups(&self) -> Result<Vec<String>, CliError> {
        let all = self.group_configs()?.into_keys();
        Ok(all.filter(|name| !names::is_system_group(name)).collect())
    }

    /// Returns RocketMQ's `SubscriptionGroupConfig` of every group, by its name.
    pub fn group_configs(&self) -> Result<BTreeMap<String, Value>, CliError> {
        Ok(self.ask(&admin::groups())?.subscription_group_table)
    }

    /// Returns RocketMQ's `ConsumerConnection` of a group, or null if no consumer is connected.
    pub fn consumer_connections(&self, group: &str) -> Result<Value, CliError> {
        Ok(self.ask(&admin::consumers(group))?.unwrap_or_default())
    }

    /// Returns a group's number of connected consumers, and whether they use broadcasting mode.
    pub fn consumers(&self, group: &str) -> Result<(usize, bool), CliError> {
        let body = self.consumer_connections(group)?;
        Ok((
            body["connectionSet"].as_array().map_or(0, Vec::len),
            body["messageModel"] == "BROADCASTING",
        ))
    }

    pub fn queues(&self, topic: &str) -> Result<Vec<(MessageQueue, QueueEnds)>, CliError> {
        self.last_known(&admin::queues(topic))
    }

    /// Returns the offset of the first message in a queue that was stored at or after `ms`.
    pub fn offset_at(&self, topic: &str, queue_id: i32, ms: i64) -> Result<i64, CliError> {
        self.ask(&admin::offset_at(topic, queue_id, ms))
    }

    /// Returns a group's offsets per queue in `topic`, or in all topics that the group consumes.
    pub fn progress(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Vec<(MessageQueue, Progress)>, CliError> {
        self.last_known(&admin::progress(group, topic))
    }

    /// Returns the offset at which a pull consumer of `group` continues in a queue. `progress` is
    /// the queue's row of the statistics, whose offset is exact only if no message is in flight.
    pub fn committed_offset(
        &self,
        group: &str,
        queue: &MessageQueue,
        progress: &Progress,
    ) -> Result<i64, CliError> {
        if progress.pull_offset == progress.consumer_offset {
            return Ok(progress.consumer_offset);
        }
        let found = self.ask(&admin::consumer_offset(group, &queue.topic, queue.queue_id))?;
        Ok(found.unwrap_or(progress.consumer_offset))
    }

    /// Returns a group's offsets in all topics that it consumes here, and also in `topics`. A
    /// consumer group has no offsets in a broker group that was added while its consumers were
    /// down.
    pub fn progress_with(
        &self,
        group: &str,
        topics: &BTreeSet<String>,
    ) -> Result<Vec<(MessageQueue, Progress)>, CliError> {
        let mut queues = BTreeMap::from_iter(self.progress(group, None)?);
        let known = BTreeSet::from_iter(queues.keys().map(|queue| queue.topic.clone()));
        for topic in topics.difference(&known) {
            queues.extend(self.progress(group, Some(topic))?);
        }
        let mut queues = Vec::from_iter(queues);
        queues.sort_by(|(a, _), (b, _)| a.topic.cmp(&b.topic));
        Ok(queues)
    }

    /// Returns a result, and prints a warning if it may be stale.
    fn last_known<T>(&self, call: &Call<LastKnown<T>>) -> Result<T, CliError> {
        let LastKnown { value, warning } = self.ask(call)?;
        if let Some(warning) = warning {
            let warn = || note!("warning: {}", self.group.label(&warning));
            self.warned.call_once(warn);
        }
        Ok(value)
    }
}

pub(super) fn lag(queues: &[(MessageQueue, Progress)]) -> i64 {
    queues.iter().map(|(_, progress)| progress.lag()).sum()
}

/// Returns the number of messages in a queue.
pub(super) fn messages((_, ends): &(MessageQueue, QueueEnds)) -> i64 {
    ends.messages.unwrap_or(ends.max_offset - ends.min_offset)
}

/// Returns the error message for a topic that no broker group has.
pub(super) fn no_such_topic(name: &str) -> String {
    format!(
        "topic {name} does not exist. See `quorumlog topic list`, or create it with `quorumlog \
         topic create {name}`"
    )
}
