//! Name server queries: the route of a topic, and the brokers of a cluster.

use std::collections::BTreeMap;

use quorumlog_protocol::codes::request as code;
use quorumlog_protocol::names::FRONT;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::connection::Connection;
use super::error::ClientError;
use super::exchange::{RawRequest, RawResponse};

/// The brokers and queues of a topic (RocketMQ's `TopicRouteData`).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicRoute {
    /// The addresses under each broker name that has the topic.
    pub broker_datas: Vec<BrokerData>,
    /// The topic's queues under each broker name.
    pub queue_datas: Vec<QueueData>,
    /// The fixed write queues that RocketMQ's name server adds with `orderMessageEnable`.
    pub order_topic_conf: Option<String>,
}

/// All brokers that are registered with a name server (RocketMQ's `ClusterInfo`).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterInfo {
    /// The brokers, keyed by broker name.
    pub broker_addr_table: BTreeMap<String, BrokerData>,
    /// The cluster name and broker name of each group whose last node vanished without
    /// unregistering. RocketMQ's name server does not report such groups.
    #[serde(skip)]
    pub lost_brokers: Vec<(String, String)>,
}

/// The brokers that share one broker name.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerData {
    /// The `brokerClusterName`.
    pub cluster: String,
    /// The shared `brokerName`.
    pub broker_name: String,
    /// The `host:port` of each brokerId. Id 0 is the master or leader.
    pub broker_addrs: BTreeMap<i64, String>,
}

/// The queues of a topic under one broker name.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueData {
    /// The `brokerName` that hosts the queues.
    pub broker_name: String,
    /// The number of queues that consumers read from.
    pub read_queue_nums: i32,
    /// The number of queues that producers write to.
    pub write_queue_nums: i32,
    /// RocketMQ's permission bits: 4 allows reads, 2 allows writes.
    pub perm: u32,
}

impl QueueData {
    /// Returns the `brokerName` of the group, also for the entry of a write front.
    pub fn group(&self) -> &str {
        self.broker_name.split(FRONT).next().unwrap_or_default()
    }
}

impl Connection {
    /// Returns the route of a topic from a name server.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::call`]. An unknown topic has the code `TOPIC_NOT_EXIST`.
    pub async fn route(&self, topic: &str) -> Result<TopicRoute, ClientError> {
        let request = RawRequest::new(code::GET_ROUTEINFO_BY_TOPIC)
            .with("topic", topic)
            .with("acceptStandardJsonOnly", true);
        decode(&self.call(&request).await?.body)
    }

    /// Returns the brokers that are registered with a name server.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::call`].
    pub async fn cluster_info(&self) -> Result<ClusterInfo, ClientError> {
        let request = RawRequest::new(code::GET_BROKER_CLUSTER_INFO);
        ClusterInfo::of(&self.call(&request).await?)
    }
}

impl ClusterInfo {
    /// Decodes the response to `GET_BROKER_CLUSTER_INFO`, whose body is not standard JSON.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Malformed`] if the body is no such table.
    pub fn of(reply: &RawResponse) -> Result<ClusterInfo, ClientError> {
        let lost = reply.ext.text("lostBrokers").unwrap_or_default().split(',');
        let lost = lost.filter_map(|entry| entry.rsplit_once('/'));
        Ok(ClusterInfo {
            lost_brokers: Vec::from_iter(lost.map(|(cluster, name)| (cluster.into(), name.into()))),
            ..decode(&reply.body)?
        })
    }
}

/// Decodes JSON in which integer keys may be unquoted, as RocketMQ writes them: `{0:"host:port"}`.
pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, ClientError> {
    decode_json(body).map_err(ClientError::malformed)
}

/// Decodes a response body or a file of RocketMQ, in which integer keys may be unquoted.
///
/// # Errors
///
/// Fails if the text is not a valid `T`.
pub fn decode_json<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    let mut json = Vec::with_capacity(body.len() + 16);
    let (mut in_string, mut escaped) = (false, false);
    for &byte in body {
        if in_string {
            in_string = escaped || byte != b'"';
            escaped = !escaped && byte == b'\\';
        } else if byte == b':' && json.last().is_some_and(u8::is_ascii_digit) {
            let digits = json.iter().rev();
            let digits = digits.take_while(|byte| matches!(byte, b'0'..=b'9' | b'-'));
            json.insert(json.len() - digits.count(), b'"');
            json.push(b'"');
        } else {
            in_string = byte == b'"';
        }
        json.push(byte);
    }
    serde_json::from_slice(&json)
}
