//! Typed broker requests: pulls, message lookups, consumer offsets, topics and runtime info.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::message::Record;
use quorumlog_protocol::remarks::RemarkCause;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::admin;
use super::connection::Connection;
use super::error::ClientError;
use super::exchange::RawRequest;

/// The bit of a pull's `sysFlag` that indicates a `subscription` field.
const PULL_HAS_SUBSCRIPTION: i32 = 1 << 2;
/// The time limit for the wait that follows [`RemarkCause::NoSample`].
const FIRST_SAMPLE_WAIT: Duration = Duration::from_secs(5);
/// The number of messages that a query requests. Brokers return no more by default.
const QUERY_MESSAGES_MAX: usize = 64;
/// The field of a query by key that also requests the abandoned transactions for its topic.
pub const WITH_ABANDONED: &str = "withAbandoned";

/// A message as a broker returns it: one validated commit log record.
#[derive(Clone, Debug)]
pub struct StoredMessage(Bytes);

impl StoredMessage {
    /// Returns a view of the message's fields.
    pub fn record(&self) -> Record<'_> {
        Record::stored(&self.0)
    }

    fn decode_all(mut body: Bytes) -> Result<Vec<StoredMessage>, ClientError> {
        let mut messages = Vec::new();
        while !body.is_empty() {
            let len = Record::parse(&body).map_err(ClientError::malformed)?.len();
            messages.push(StoredMessage(body.split_to(len)));
        }
        Ok(messages)
    }
}

/// A consumer group's read position in one queue.
#[derive(Clone, Debug)]
pub struct Pull {
    /// The consumer group.
    pub group: String,
    /// The topic to read.
    pub topic: String,
    /// The id of the queue to read.
    pub queue_id: i32,
    /// The queue offset of the first message to return.
    pub offset: i64,
}

/// The response to a pull.
#[derive(Clone, Debug)]
pub struct PullResult {
    /// `SUCCESS`, `PULL_NOT_FOUND`, `PULL_RETRY_IMMEDIATELY` or `PULL_OFFSET_MOVED`.
    pub code: i32,
    /// The queue offset at which the next pull must start.
    pub next_offset: i64,
    /// The messages in queue order; empty unless the code is `SUCCESS`.
    pub messages: Vec<StoredMessage>,
}

/// The response to a query by key.
#[derive(Clone, Debug, Default)]
pub struct QueryResult {
    /// The newest matching messages.
    pub messages: Vec<StoredMessage>,
    /// Whether further messages may match.
    pub is_partial: bool,
}

impl From<StoredMessage> for QueryResult {
    fn from(message: StoredMessage) -> QueryResult {
        QueryResult {
            messages: vec![message],
            is_partial: false,
        }
    }
}

impl Connection {
    /// Pulls up to 32 messages with any tag, without long polling.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::call`], except for the codes listed in [`PullResult::code`].
    pub async fn pull(&self, pull: &Pull) -> Result<PullResult, ClientError> {
        self.pull_filtered(pull, "TAG", "*").await
    }

    /// Like [`Connection::pull`], with an `expression` of the `kind` `TAG` or `SQL92`.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::pull`].
    pub async fn pull_filtered(
        &self,
        pull: &Pull,
        kind: &str,
        expression: &str,
    ) -> Result<PullResult, ClientError> {
        let request = RawRequest::new(code::PULL_MESSAGE)
            .with("consumerGroup", &pull.group)
            .with("topic", &pull.topic)
            .with("queueId", pull.queue_id)
            .with("queueOffset", pull.offset)
            .with("maxMsgNums", 32)
            .with("sysFlag", PULL_HAS_SUBSCRIPTION)
            .with("commitOffset", 0)
            .with("suspendTimeoutMillis", 0)
            .with("subscription", expression)
            .with("subVersion", 0)
            .with("expressionType", kind);
        let reply = self.request(&request).await?;
        let reply = match reply.code {
            response::PULL_NOT_FOUND
            | response::PULL_RETRY_IMMEDIATELY
            | response::PULL_OFFSET_MOVED => reply,
            _ => reply.success()?,
        };
        Ok(PullResult {
            code: reply.code,
            next_offset: reply.number("nextBeginOffset")?,
            messages: StoredMessage::decode_all(reply.body)?,
        })
    }

    /// Returns up to 64 of the newest messages with a key or unique id. A quorumlog broker searches
    /// all topics if `topic` is empty, and adds the waiting copy of each abandoned transaction.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::call`]. A key without messages is not an error.
    pub async fn query_messages(&self, topic: &str, key: &str) -> Result<QueryResult, ClientError> {
        let request = RawRequest::new(code::QUERY_MESSAGE)
            .with("topic", topic)
            .with("key", key)
            .with(WITH_ABANDONED, true)
            .with("maxNum", QUERY_MESSAGES_MAX)
            .with("beginTimestamp", 0)
            .with("endTimestamp", i64::MAX);
        let reply = self.request(&request).await?;
        if reply.code == response::QUERY_NOT_FOUND {
            return Ok(QueryResult::default());
        }
        let reply = reply.success()?;
        let messages = StoredMessage::decode_all(reply.body)?;
        let is_partial =
            reply.ext.text("incomplete").is_some() || messages.len() >= QUERY_MESSAGES_MAX;
        Ok(QueryResult {
            messages,
            is_partial,
        })
    }

    /// Returns the message that starts at a byte position of the commit log, if there is one.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::call`].
    pub async fn view_message(&self, position: u64) -> Result<Option<StoredMessage>, ClientError> {
        let request = RawRequest::new(code::VIEW_MESSAGE_BY_ID).with("offset", position as i64);
        let reply = self.request(&request).await?;
        if RemarkCause::of(reply.code, &reply.remark) == Some(RemarkCause::NoMessage) {
            return Ok(None);
        }
        Ok(StoredMessage::decode_all(reply.success()?.body)?.pop())
    }

    /// Creates a readable and writable topic, or overwrites the settings of an existing topic.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::call`].
    pub async fn create_topic(&self, topic: &str, queues: i32) -> Result<(), ClientError> {
        let request = RawRequest::new(code::UPDATE_AND_CREATE_TOPIC)
            .with("topic", topic)
            .with("defaultTopic", "TBW102")
            .with("readQueueNums", queues)
            .with("writeQueueNums", queues)
            .with("perm", 6)
            .with("topicFilterType", "SINGLE_TAG")
            .with("topicSysFlag", 0)
            .with("order", false)
            .with("attributes", "");
        self.call(&request).await.map(drop)
    }

    /// Returns whether a group is abandoned in a topic: one of its offsets in `queues` is below the
    /// minimum, and none is above. Such a group holds no message.
    ///
    /// # Errors
    ///
    /// Fails if a request fails.
    pub async fn is_abandoned(
        &self,
        group: &str,
        topic: &str,
        queues: impl IntoIterator<Item = i32>,
    ) -> Result<bool, ClientError> {
        let mut is_below_min = false;
        for queue in queues {
            if let Some(offset) = self
                .ask(&admin::committed_offset(group, topic, queue))
                .await?
            {
                let min = self.ask(&admin::min_offset(topic, queue)).await?;
                if offset > min {
                    return Ok(false);
                }
                is_below_min |= offset < min;
            }
        }
        Ok(is_below_min)
    }

    /// Returns the broker's runtime info, without the values that are expensive to compute.
    /// Waits up to 5 s for the statistics of a RocketMQ broker that has just started.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::call`].
    pub async fn runtime_info(&self) -> Result<BTreeMap<String, String>, ClientError> {
        #[derive(Deserialize)]
        struct RuntimeInfo {
            table: BTreeMap<String, String>,
        }
        let request = RawRequest::new(code::GET_BROKER_RUNTIME_INFO).with("brief", true);
        let deadline = Instant::now() + FIRST_SAMPLE_WAIT;
        loop {
            match self.call(&request).await {
                Err(error)
                    if error.remark_cause() == Some(RemarkCause::NoSample)
                        && Instant::now() < deadline =>
                {
                    sleep(Duration::from_millis(200)).await;
                }
                response => return Ok(response?.json::<RuntimeInfo>()?.table),
            }
        }
    }
}
