//! A connection to one broker of either implementation, with the requests that procedures share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorumlog_client::rocketmq::tables::{GroupTable, OffsetTable, RequestModeTable, TopicTable};
use quorumlog_client::rocketmq::{BrokerConf, is_built_in, is_internal};
use quorumlog_client::{BrokerGroup, Call, ClientError, Connection, Connector, LastKnown, admin};
use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_WRITE;
use tokio::sync::Mutex;

use super::error::MoveError;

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
        let conf = connection.ask(&admin::broker_conf()).await;
        Ok(Broker {
            group: group.clone(),
            address: address.to_string(),
            conf: conf.map_err(&failed)?,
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
    async fn attempt<T>(
        &self,
        call: impl AsyncFn(&Connection) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut connection = self.connection.lock().await;
        match call(&connection).await {
            Err(ClientError::Closed(_)) => {
                *connection = self.connector.connect(&self.address).await?;
                call(&connection).await
            }
            result => result,
        }
    }

    /// Runs idempotent requests at this broker.
    pub async fn execute<T>(
        &self,
        call: impl AsyncFn(&Connection) -> Result<T, ClientError>,
    ) -> Result<T, MoveError> {
        self.attempt(call)
            .await
            .map_err(MoveError::at(&self.address))
    }

    /// Sends an idempotent call, to the other nodes of a quorumlog group too if this node denies
    /// it.
    pub async fn ask<T>(&self, call: &Call<T>) -> Result<T, MoveError> {
        let ask = async |node: &Connection| node.ask(call).await;
        let result = Box::pin(self.attempt(ask)).await;
        if let Err(error) = &result
            && self.is_quorumlog()
        {
            // The call is idempotent, so the failure of one node need not end the search.
            for other in self
                .group
                .addresses
                .iter()
                .filter(|other| **other != self.address)
            {
                let retry = self
                    .connector
                    .retry_denied(Err(error.clone()), [other], ask);
                if let Ok(value) = Box::pin(retry).await {
                    return Ok(value);
                }
            }
        }
        result.map_err(MoveError::at(&self.address))
    }

    /// Returns statistics of a quorumlog group. Fails if they are only the last known.
    pub async fn current<T>(&self, call: &Call<LastKnown<T>>) -> Result<T, MoveError> {
        let LastKnown { value, warning } = self.ask(call).await?;
        warning.map_or(Ok(value), |_| {
            Err(MoveError::NoLeader(self.name().to_string()))
        })
    }

    pub fn malformed(&self, why: impl ToString) -> MoveError {
        MoveError::at(&self.address)(ClientError::Malformed(why.to_string()))
    }

    pub async fn topics(&self) -> Result<TopicTable, MoveError> {
        self.ask(&admin::topics()).await
    }

    pub async fn groups(&self) -> Result<GroupTable, MoveError> {
        self.ask(&admin::groups()).await
    }

    pub async fn request_modes(&self) -> Result<RequestModeTable, MoveError> {
        if self.is_version_4() {
            return Ok(RequestModeTable::default());
        }
        self.ask(&admin::request_modes()).await
    }

    /// Returns the current settings of a topic of a quorumlog group. Its table may be stale.
    pub async fn find_topic(&self, name: &str) -> Result<Option<TopicSettings>, MoveError> {
        self.ask(&admin::topic(name)).await
    }

    /// Stores the settings of a topic, and applies the changes `attributes` to its attributes.
    pub async fn put_topic(
        &self,
        topic: &TopicSettings,
        attributes: &str,
    ) -> Result<(), MoveError> {
        let topic = TopicSettings {
            topic_filter_type: "SINGLE_TAG".to_string(),
            ..topic.clone()
        };
        self.ask(&admin::put_topic(&topic, attributes)).await
    }

    /// Sets `brokerPermission` of a quorumlog group, or of one RocketMQ broker.
    pub async fn permit(&self, permission: u32) -> Result<(), MoveError> {
        self.ask(&admin::change_settings(format!(
            "brokerPermission={permission}"
        )))
        .await
    }

    /// Returns the consumer groups that have an offset in `topic`, or a connected subscriber.
    pub async fn readers(&self, topic: &str) -> Result<Vec<String>, MoveError> {
        self.ask(&admin::readers(topic)).await
    }

    /// Returns the consumer offsets of at least `groups`. For a queue without an offset, quorumlog
    /// reports the first retained offset.
    pub async fn offsets(&self, groups: &BTreeSet<String>) -> Result<OffsetTable, MoveError> {
        if !self.is_quorumlog() {
            return self.ask(&admin::all_offsets()).await;
        }
        let mut table = OffsetTable::default();
        for group in groups {
            for (queue, progress) in self.current(&admin::progress(group, None)).await? {
                let row = table.offset_table.entry(format!("{}@{group}", queue.topic));
                row.or_default()
                    .insert(queue.queue_id, progress.consumer_offset);
            }
        }
        Ok(table)
    }

    /// Returns the offsets of the messages in the first `count` queues of a topic.
    pub async fn ranges(&self, topic: &str, count: i32) -> Result<Vec<Range<i64>>, MoveError> {
        let mut ranges = Vec::new();
        for queue in 0..count {
            ranges.push(match self.ask(&admin::max_offset(topic, queue)).await? {
                0 => 0..0,
                end => self.ask(&admin::min_offset(topic, queue)).await?..end,
            });
        }
        Ok(ranges)
    }
}

/// Returns whether the settings of a topic offer queues to producers.
pub(super) fn takes_sends(topic: &TopicSettings) -> bool {
    topic.perm & PERM_WRITE != 0 && topic.write_queue_nums > 0
}
