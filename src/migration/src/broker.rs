//! A connection to one broker of either implementation, with the requests that procedures share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorumlog_broker::import::tables::{GroupTable, OffsetTable, RequestModeTable, TopicTable};
use quorumlog_broker::import::{BrokerConf, is_built_in, is_internal};
use quorumlog_client::{
    BrokerGroup, ClientError, Connection, Connector, Request, Response, decode_json,
};
use quorumlog_config::raw_properties;
use quorumlog_protocol::body::offsets::read_rows;
use quorumlog_protocol::body::stats::Progress;
use quorumlog_protocol::body::{MessageQueue, TopicSettings};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_WRITE;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use super::error::MoveError;

/// quorumlog does not serve this request.
const GET_ALL_CONSUMER_OFFSET: i32 = 43;

/// The major, minor and patch numbers of a version.
pub(super) type Version = [u32; 3];

/// The implementation of a broker.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Quorumlog,
    RocketMq(Version),
}

impl Kind {
    fn of(runtime: &BTreeMap<String, String>) -> Kind {
        if runtime.contains_key("openTransactions") {
            return Kind::Quorumlog;
        }
        // The form is V4_9_7.
        let name = runtime.get("brokerVersionDesc").map_or("", String::as_str);
        let mut numbers = name.split(['V', '_']).flat_map(str::parse);
        Kind::RocketMq(std::array::from_fn(|_| numbers.next().unwrap_or(0)))
    }
}

pub(super) struct Broker {
    pub group: BrokerGroup,
    pub address: String,
    /// The configuration at the time of the first connection.
    pub conf: BrokerConf,
    pub kind: Kind,
    connector: Connector,
    connection: Mutex<Connection>,
}

impl Broker {
    /// Connects to a broker. `kind` saves a request if it is known.
    pub async fn connect(
        connector: &Connector,
        group: &BrokerGroup,
        address: &str,
        kind: Option<Kind>,
    ) -> Result<Broker, MoveError> {
        let failed = MoveError::at(address);
        let connection = connector.connect(address).await.map_err(&failed)?;
        let settings = connection
            .call(&Request::new(code::GET_BROKER_CONFIG))
            .await;
        Ok(Broker {
            group: group.clone(),
            address: address.to_string(),
            conf: conf_of(&settings.map_err(&failed)?),
            kind: match kind {
                Some(kind) => kind,
                None => Kind::of(&connection.runtime_info().await.map_err(&failed)?),
            },
            connector: connector.clone(),
            connection: Mutex::new(connection),
        })
    }

    pub fn name(&self) -> &str {
        &self.group.name
    }

    pub fn is_quorumlog(&self) -> bool {
        self.kind == Kind::Quorumlog
    }

    /// RocketMQ 4 may never respond to a request that it does not know.
    pub fn is_version_4(&self) -> bool {
        self.is_older_than([5, 0, 0])
    }

    pub fn is_older_than(&self, other: Version) -> bool {
        matches!(self.kind, Kind::RocketMq(version) if version < other)
    }

    /// Returns the runtime info. RocketMQ 5 scans its whole timer wheel for each such request.
    pub async fn runtime(&self) -> Result<BTreeMap<String, String>, MoveError> {
        self.execute(async |node| node.runtime_info().await).await
    }

    pub fn is_writable(&self) -> bool {
        let permission = self.conf.number("brokerPermission");
        permission.is_none_or(|bits| bits & i64::from(PERM_WRITE) != 0)
    }

    /// Returns whether applications choose the queues of a topic from its route.
    pub fn is_application_topic(&self, topic: &str) -> bool {
        !is_built_in(topic, &self.conf) && !is_internal(topic) && names::group_of(topic).is_none()
    }

    /// Runs idempotent requests. A broker closes a connection that was idle while another broker
    /// was read, so they are repeated once on a new connection.
    pub async fn execute<T>(
        &self,
        call: impl AsyncFn(&Connection) -> Result<T, ClientError>,
    ) -> Result<T, MoveError> {
        let failed = MoveError::at(&self.address);
        let mut connection = self.connection.lock().await;
        let mut result = call(&connection).await;
        if let Err(ClientError::Closed(_)) = result {
            *connection = self
                .connector
                .connect(&self.address)
                .await
                .map_err(&failed)?;
            result = call(&connection).await;
        }
        result.map_err(failed)
    }

    /// Sends a request. After a denial, it tries the other nodes of a quorumlog group, because a
    /// node on this machine accepts admin requests without `adminWhitelist`.
    pub async fn call(&self, request: &Request) -> Result<Response, MoveError> {
        let result = Box::pin(self.execute(async |node| node.call(request).await)).await;
        let is_denied = |error: &MoveError| error.code() == Some(response::NO_PERMISSION);
        if self.is_quorumlog() && result.as_ref().is_err_and(is_denied) {
            for other in self
                .group
                .addresses
                .iter()
                .filter(|other| **other != self.address)
            {
                if let Ok(reply) = Box::pin(self.connector.call(other, request)).await {
                    return Ok(reply);
                }
            }
        }
        result
    }

    /// Sends a request, and returns `None` if the response has the code `absent`.
    pub async fn find(
        &self,
        request: &Request,
        absent: i32,
    ) -> Result<Option<Response>, MoveError> {
        match self.call(request).await {
            Err(error) if error.code() == Some(absent) => Ok(None),
            reply => reply.map(Some),
        }
    }

    pub fn malformed(&self, why: impl ToString) -> MoveError {
        MoveError::at(&self.address)(ClientError::Malformed(why.to_string()))
    }

    pub fn decode<T: DeserializeOwned>(&self, reply: &Response) -> Result<T, MoveError> {
        decode_json(&reply.body).map_err(|error| self.malformed(error))
    }

    /// Returns a whole table. The request has no paging fields.
    pub async fn table<T: DeserializeOwned>(&self, code: i32) -> Result<T, MoveError> {
        self.decode(&self.call(&Request::new(code)).await?)
    }

    pub async fn topics(&self) -> Result<TopicTable, MoveError> {
        self.table(code::GET_ALL_TOPIC_CONFIG).await
    }

    pub async fn groups(&self) -> Result<GroupTable, MoveError> {
        self.table(code::GET_ALL_SUBSCRIPTIONGROUP_CONFIG).await
    }

    pub async fn request_modes(&self) -> Result<RequestModeTable, MoveError> {
        if self.is_version_4() {
            return Ok(RequestModeTable::default());
        }
        self.table(code::GET_ALL_MESSAGE_REQUEST_MODE).await
    }

    /// Returns the current settings of a topic of a quorumlog group. Its table may be stale.
    pub async fn find_topic(&self, name: &str) -> Result<Option<TopicSettings>, MoveError> {
        let request = Request::new(code::GET_TOPIC_CONFIG).with("topic", name);
        let found = self.find(&request, response::TOPIC_NOT_EXIST).await?;
        found.map(|reply| self.decode(&reply)).transpose()
    }

    /// Stores the settings of a topic, and applies the changes `attributes` to its attributes.
    pub async fn put_topic(
        &self,
        topic: &TopicSettings,
        attributes: &str,
    ) -> Result<(), MoveError> {
        let request = Request::new(code::UPDATE_AND_CREATE_TOPIC)
            .with("topic", &topic.topic_name)
            .with("defaultTopic", names::AUTO_CREATE_TOPIC)
            .with("readQueueNums", topic.read_queue_nums)
            .with("writeQueueNums", topic.write_queue_nums)
            .with("perm", topic.perm)
            .with("topicFilterType", "SINGLE_TAG")
            .with("topicSysFlag", topic.topic_sys_flag)
            .with("order", topic.order)
            .with("attributes", attributes);
        self.call(&request).await.map(drop)
    }

    /// Sets `brokerPermission` of a quorumlog group, or of one RocketMQ broker.
    pub async fn permit(&self, permission: u32) -> Result<(), MoveError> {
        let setting = format!("brokerPermission={permission}");
        self.call(&Request::new(code::UPDATE_BROKER_CONFIG).with_body(setting))
            .await
            .map(drop)
    }

    /// Returns the consumer groups that have an offset in `topic`, or a connected subscriber.
    pub async fn readers(&self, topic: &str) -> Result<Vec<String>, MoveError> {
        let request = Request::new(code::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", topic);
        let mut body: BTreeMap<String, Vec<String>> = self.decode(&self.call(&request).await?)?;
        body.remove("groupList")
            .ok_or_else(|| self.malformed("no groupList"))
    }

    /// Returns the consumer offsets of at least `groups`. For a queue without an offset, quorumlog
    /// reports the first retained offset.
    pub async fn offsets(&self, groups: &BTreeSet<String>) -> Result<OffsetTable, MoveError> {
        if !self.is_quorumlog() {
            return self.table(GET_ALL_CONSUMER_OFFSET).await;
        }
        let mut table = OffsetTable::default();
        for group in groups {
            let request = Request::new(code::GET_CONSUME_STATS).with("consumerGroup", group);
            for (queue, progress) in self.rows::<Progress>(&request).await? {
                let row = table.offset_table.entry(format!("{}@{group}", queue.topic));
                row.or_default()
                    .insert(queue.queue_id, progress.consumer_offset);
            }
        }
        Ok(table)
    }

    /// Returns statistics of a quorumlog group by queue. Fails if they are only the last known.
    pub async fn rows<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<Vec<(MessageQueue, T)>, MoveError> {
        let reply = self.call(request).await?;
        if !reply.remark.is_empty() {
            return Err(MoveError::NoLeader(self.name().to_string()));
        }
        read_rows(&reply.body, "offsetTable").ok_or_else(|| self.malformed("no offsetTable"))
    }

    /// Returns the offsets of the messages in the first `count` queues of a topic.
    pub async fn ranges(&self, topic: &str, count: i32) -> Result<Vec<Range<i64>>, MoveError> {
        let offset = async |code, queue| {
            let request = Request::new(code)
                .with("topic", topic)
                .with("queueId", queue);
            let reply = self.call(&request).await?;
            reply.number("offset").map_err(MoveError::at(&self.address))
        };
        let mut ranges = Vec::new();
        for queue in 0..count {
            ranges.push(match offset(code::GET_MAX_OFFSET, queue).await? {
                0 => 0..0,
                end => offset(code::GET_MIN_OFFSET, queue).await?..end,
            });
        }
        Ok(ranges)
    }
}

/// Parses the configuration of a broker or a name server. RocketMQ does not escape its values.
pub(super) fn conf_of(reply: &Response) -> BrokerConf {
    let text = String::from_utf8_lossy(&reply.body).replace('\\', "\\\\");
    BrokerConf(raw_properties(&text).unwrap_or_default())
}

/// Returns whether the settings of a topic offer queues to producers.
pub(super) fn takes_sends(topic: &TopicSettings) -> bool {
    topic.perm & PERM_WRITE != 0 && topic.write_queue_nums > 0
}
