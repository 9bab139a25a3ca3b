//! A blocking connection to one broker group, with the requests that several admin commands share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Once;
use std::time::Duration;

use quorumlog_client::{ClientError, Connection, Request, Response};
use quorumlog_protocol::body::offsets::read_rows;
use quorumlog_protocol::body::stats::{Progress, QueueEnds};
use quorumlog_protocol::body::{MessageQueue, TopicSettings};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::names;
use quorumlog_protocol::remarks::RemarkCause;
use serde::de::DeserializeOwned;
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
                match connection
                    .call(&Request::new(code::GET_BROKER_CONFIG))
                    .await
                {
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

    pub fn call(&self, request: Request) -> Result<Response, CliError> {
        self.execute(async |node| node.call(&request).await)
    }

    /// Sends a request, and returns `None` if the response has the code `absent`.
    pub fn find(&self, request: Request, absent: i32) -> Result<Option<Response>, CliError> {
        self.execute(async |node| match node.call(&request).await {
            Err(ClientError::Code { code, .. }) if code == absent => Ok(None),
            reply => reply.map(Some),
        })
    }

    /// Runs a request that needs admin rights. After `NO_PERMISSION` the request is retried on the
    /// other nodes, because a node on this machine accepts it without `adminWhitelist`.
    pub fn change<T>(
        &self,
        request: impl AsyncFn(&Connection) -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        let mut done = self.runtime.block_on(request(&self.connection));
        for node in &self.group.addresses {
            if let Err(ClientError::Code {
                code: response::NO_PERMISSION,
                ..
            }) = done
            {
                match client::call_first(node, 2 * CONNECT_TIMEOUT, &request)
                    .map_err(|error| error.source)
                {
                    Err(ClientError::Connect { .. }) => {}
                    other => done = other,
                }
            }
        }
        self.execute(async |_| done)
    }

    /// Like [`Broker::change`], for a request whose response has no content.
    pub fn submit(&self, request: &Request) -> Result<(), CliError> {
        self.change(async |node| node.call(request).await.map(drop))
    }

    /// Sends a request and decodes the field `name` of the JSON response body.
    pub fn member<T: DeserializeOwned>(&self, request: Request, name: &str) -> Result<T, CliError> {
        let mut body: Value =
            serde_json::from_slice(&self.call(request)?.body).map_err(unreadable)?;
        serde_json::from_value(body.get_mut(name).map(Value::take).unwrap_or_default())
            .map_err(unreadable)
    }

    pub fn find_topic(&self, name: &str) -> Result<Option<TopicSettings>, CliError> {
        let request = Request::new(code::GET_TOPIC_CONFIG).with("topic", name);
        let found = self.find(request, response::TOPIC_NOT_EXIST)?;
        found
            .map(|reply| serde_json::from_slice(&reply.body).map_err(unreadable))
            .transpose()
    }

    /// Returns the sorted names of all topics.
    pub fn topics(&self) -> Result<Vec<String>, CliError> {
        let request = Request::new(code::GET_ALL_TOPIC_CONFIG);
        let topics: BTreeMap<String, Value> = self.member(request, "topicConfigTable")?;
        Ok(topics.into_keys().collect())
    }

    /// Returns the sorted names of all consumer groups, except RocketMQ's system groups.
    pub fn groups(&self) -> Result<Vec<String>, CliError> {
        let all = self.group_configs()?.into_keys();
        Ok(all.filter(|name| !names::is_system_group(name)).collect())
    }

    /// Returns RocketMQ's `SubscriptionGroupConfig` of every group, by its name.
    pub fn group_configs(&self) -> Result<BTreeMap<String, Value>, CliError> {
        let request = Request::new(code::GET_ALL_SUBSCRIPTIONGROUP_CONFIG);
        self.member(request, "subscriptionGroupTable")
    }

    /// Returns RocketMQ's `ConsumerConnection` of a group, or null if no consumer is connected.
    pub fn consumer_connections(&self, group: &str) -> Result<Value, CliError> {
        let request = Request::new(code::GET_CONSUMER_CONNECTION_LIST).with("consumerGroup", group);
        match self.find(request, response::CONSUMER_NOT_ONLINE)? {
            Some(reply) => serde_json::from_slice(&reply.body).map_err(unreadable),
            None => Ok(Value::Null),
        }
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
        self.rows(Request::new(code::GET_TOPIC_STATS_INFO).with("topic", topic))
    }

    /// Returns the offset of the first message in a queue that was stored at or after `ms`.
    pub fn offset_at(&self, topic: &str, queue_id: i32, ms: i64) -> Result<i64, CliError> {
        let search = Request::new(code::SEARCH_OFFSET_BY_TIMESTAMP).with("topic", topic);
        let found = self.call(search.with("queueId", queue_id).with("timestamp", ms))?;
        found.number("offset").map_err(unreadable)
    }

    /// Returns a group's offsets per queue in `topic`, or in all topics that the group consumes.
    pub fn progress(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Vec<(MessageQueue, Progress)>, CliError> {
        let request = Request::new(code::GET_CONSUME_STATS).with("consumerGroup", group);
        self.rows(request.with("topic", topic.unwrap_or_default()))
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
        let query = Request::new(code::QUERY_CONSUMER_OFFSET)
            .with("consumerGroup", group)
            .with("topic", &queue.topic)
            .with("queueId", queue.queue_id);
        match self.find(query, response::QUERY_NOT_FOUND)? {
            Some(reply) => reply.number("offset").map_err(unreadable),
            None => Ok(progress.consumer_offset),
        }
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

    fn rows<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<Vec<(MessageQueue, T)>, CliError> {
        let reply = self.call(request)?;
        if !reply.remark.is_empty() {
            let warn = || eprintln!("warning: {}", self.group.label(&reply.remark));
            self.warned.call_once(warn);
        }
        read_rows(&reply.body, "offsetTable")
            .ok_or_else(|| unreadable("offsetTable is missing or malformed"))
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

fn unreadable(why: impl std::fmt::Display) -> CliError {
    CliError::new(format!("cannot decode the broker's response: {why}"))
}
