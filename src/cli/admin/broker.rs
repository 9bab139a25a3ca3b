//! The connection of these commands to one node, and the questions that several of them have.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use super::output;
use crate::cli::client::{self, Place};
use crate::cli::{CliError, runtime};
use quorumlog::client::{ClientError, Connection, Connector, Request, Response, split_addresses};
use quorumlog::protocol::body::offsets::read_rows;
use quorumlog::protocol::body::stats::{Progress, QueueEnds};
use quorumlog::protocol::body::{MessageQueue, TopicSettings};
use quorumlog::protocol::codes::{request as code, response};
use quorumlog::protocol::names;

const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Longer than a node waits for a leader.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Common {
    /// Print JSON, for scripts
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    place: Place,
}

pub(super) struct Broker {
    connection: Connection,
    runtime: Runtime,
    nodes: Vec<String>,
    pub json: bool,
}

impl Common {
    /// To the first node that answers.
    pub(super) fn connect(&self) -> Result<Broker, CliError> {
        let runtime = runtime(&mut Builder::new_current_thread())?;
        let nodes = self.place.nodes_of_one_group(CONNECT_WITHIN)?;
        let mut failures = Vec::new();
        for address in split_addresses(&nodes.join(";")) {
            let opened = runtime.block_on(async {
                let connection = Connector::tcp(CONNECT_WITHIN).connect(address).await?;
                connection
                    .call(&Request::new(code::GET_BROKER_CONFIG))
                    .await?;
                Ok::<_, ClientError>(connection.with_timeout(ANSWER_WITHIN))
            });
            match opened {
                Ok(connection) => {
                    return Ok(Broker {
                        connection,
                        runtime,
                        nodes,
                        json: self.json,
                    });
                }
                Err(error) => failures.push(error.to_string()),
            }
        }
        Err(CliError::new(format!(
            "no node answers at its listenPort: {}",
            failures.join("; ")
        )))
    }
}

impl Broker {
    pub fn print(&self, json: &Value, text: &str) -> Result<(), CliError> {
        output::print(self.json, json, text)
    }

    pub fn ask<T>(
        &self,
        question: impl AsyncFnOnce(&Connection) -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        self.runtime
            .block_on(question(&self.connection))
            .map_err(|error| match error {
                ClientError::Code { remark, .. } if !remark.starts_with('[') => {
                    CliError::new(remark)
                }
                error => CliError::new(format!(
                    "{}: {error}. `quorumlog status` shows how the nodes are",
                    self.connection.address()
                )),
            })
    }

    pub fn call(&self, request: Request) -> Result<Response, CliError> {
        self.ask(async |node| node.call(&request).await)
    }

    /// `None` where the reply has the code `absent`.
    fn find(&self, request: Request, absent: i32) -> Result<Option<Response>, CliError> {
        self.ask(async |node| match node.call(&request).await {
            Err(ClientError::Code { code, .. }) if code == absent => Ok(None),
            reply => reply.map(Some),
        })
    }

    /// A request of an admin. Where the leader does not take it from this machine, the node that runs here does.
    pub fn change(
        &self,
        request: impl AsyncFn(&Connection) -> Result<(), ClientError>,
    ) -> Result<(), CliError> {
        let mut done = self.runtime.block_on(request(&self.connection));
        for node in &self.nodes {
            if let Err(ClientError::Code {
                code: response::NO_PERMISSION,
                ..
            }) = done
            {
                match client::ask(node, 2 * CONNECT_WITHIN, &request).map_err(|error| error.source)
                {
                    Err(ClientError::Connect { .. }) => {}
                    other => done = other,
                }
            }
        }
        self.ask(async |_| done)
    }

    /// One member of the JSON of a reply.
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

    pub fn topic(&self, name: &str) -> Result<TopicSettings, CliError> {
        self.find_topic(name)?.ok_or_else(|| {
            CliError::new(format!("there is no topic {name}: see `quorumlog topic list`, or make it with `quorumlog topic create {name}`"))
        })
    }

    /// Sorted, without RocketMQ's own.
    pub fn groups(&self) -> Result<Vec<String>, CliError> {
        let request = Request::new(code::GET_ALL_SUBSCRIPTIONGROUP_CONFIG);
        let groups: BTreeMap<String, Value> = self.member(request, "subscriptionGroupTable")?;
        Ok(groups
            .into_keys()
            .filter(|name| !names::is_system_group(name))
            .collect())
    }

    /// How many consumers of a group are connected, and whether they broadcast.
    pub fn consumers(&self, group: &str) -> Result<(usize, bool), CliError> {
        let request = Request::new(code::GET_CONSUMER_CONNECTION_LIST).with("consumerGroup", group);
        let Some(reply) = self.find(request, response::CONSUMER_NOT_ONLINE)? else {
            return Ok((0, false));
        };
        let body: Value = serde_json::from_slice(&reply.body).map_err(unreadable)?;
        Ok((
            body["connectionSet"].as_array().map_or(0, Vec::len),
            body["messageModel"] == "BROADCASTING",
        ))
    }

    pub fn queues(&self, topic: &str) -> Result<Vec<(MessageQueue, QueueEnds)>, CliError> {
        self.rows(Request::new(code::GET_TOPIC_STATS_INFO).with("topic", topic))
    }

    /// Without a topic in all that the group consumes.
    pub fn progress(
        &self,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Vec<(MessageQueue, Progress)>, CliError> {
        let request = Request::new(code::GET_CONSUME_STATS).with("consumerGroup", group);
        self.rows(request.with("topic", topic.unwrap_or_default()))
    }

    fn rows<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<Vec<(MessageQueue, T)>, CliError> {
        let reply = self.call(request)?;
        if !reply.remark.is_empty() {
            static WARNED: std::sync::Once = std::sync::Once::new();
            WARNED.call_once(|| eprintln!("warning: {}", reply.remark));
        }
        read_rows(&reply.body, "offsetTable").ok_or_else(|| unreadable("no table of offsets"))
    }
}

pub(super) fn lag(queues: &[(MessageQueue, Progress)]) -> i64 {
    queues.iter().map(|(_, progress)| progress.lag()).sum()
}

fn unreadable(why: impl std::fmt::Display) -> CliError {
    CliError::new(format!("the broker's answer cannot be read: {why}"))
}
