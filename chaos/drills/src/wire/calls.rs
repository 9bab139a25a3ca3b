//! Broker requests other than sends: pulls, message lookups, offsets, heartbeats, topic
//! administration and runtime info.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use super::code;
use super::connection::{Connection, WireError, success};
use super::frame::Frame;
use super::record::{Record, decode_records};

const PULL_COMMIT: i32 = 1;
const PULL_SUSPEND: i32 = 1 << 1;
const PULL_SUBSCRIPTION: i32 = 1 << 2;

/// The committed offset of a consumer group in one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupOffset {
    /// The offset, or `None` if the group has not committed one.
    pub offset: Option<i64>,
    /// Whether the node marked the offset as possibly stale, because it has no majority.
    pub may_be_old: bool,
}

/// A request to pull messages from one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pull {
    /// Consumer group.
    pub group: String,
    /// Topic name.
    pub topic: String,
    /// Queue id.
    pub queue: i32,
    /// First queue offset to return.
    pub offset: i64,
    /// Maximum number of messages to return.
    pub max_messages: i32,
    /// Tag expression. `None` uses the subscription from the group's heartbeat.
    pub subscription: Option<String>,
    /// Version of the subscription (`subVersion`).
    pub subscription_version: i64,
    /// Long-polling time: how long the server may wait for a message.
    pub suspend: Option<Duration>,
    /// A consumer offset to commit together with the pull.
    pub commit: Option<i64>,
}

impl Pull {
    /// Creates a pull of up to 32 messages with any tag, without long polling.
    pub fn new(group: &str, topic: &str, queue: i32, offset: i64) -> Pull {
        Pull {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue,
            offset,
            max_messages: 32,
            subscription: Some("*".to_owned()),
            subscription_version: 0,
            suspend: None,
            commit: None,
        }
    }

    /// Builds the request frame.
    pub fn request(&self) -> Frame {
        let mut sys_flag = 0;
        if self.suspend.is_some() {
            sys_flag |= PULL_SUSPEND;
        }
        if self.commit.is_some() {
            sys_flag |= PULL_COMMIT;
        }
        let mut frame = Frame::request(code::PULL)
            .with("consumerGroup", &self.group)
            .with("topic", &self.topic)
            .with("queueId", self.queue)
            .with("queueOffset", self.offset)
            .with("maxMsgNums", self.max_messages)
            .with("commitOffset", self.commit.unwrap_or(0))
            .with(
                "suspendTimeoutMillis",
                self.suspend.unwrap_or_default().as_millis(),
            )
            .with("subVersion", self.subscription_version)
            .with("expressionType", "TAG");
        if let Some(expression) = &self.subscription {
            sys_flag |= PULL_SUBSCRIPTION;
            frame = frame.with("subscription", expression);
        }
        frame.with("sysFlag", sys_flag)
    }
}

/// The response to a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulled {
    /// Response code: `SUCCESS`, or `PULL_NOT_FOUND`, `PULL_RETRY` or `PULL_OFFSET_MOVED` if there
    /// are no messages.
    pub code: i32,
    /// Offset at which the next pull should start.
    pub next: i64,
    /// Minimum offset of the queue.
    pub min: i64,
    /// Maximum offset of the queue (exclusive).
    pub max: i64,
    /// The broker id that should receive the next pull.
    pub suggested: i64,
    /// The messages returned.
    pub records: Vec<Record>,
}

/// The configuration of a topic to create or update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Topic name.
    pub name: String,
    /// Number of readable queues.
    pub read_queues: i32,
    /// Number of writable queues.
    pub write_queues: i32,
    /// Permission bits: 4 for read, 2 for write.
    pub perm: i32,
}

impl Topic {
    /// Creates a readable and writable topic with `queues` queues.
    pub fn new(name: &str, queues: i32) -> Topic {
        Topic {
            name: name.to_owned(),
            read_queues: queues,
            write_queues: queues,
            perm: 6,
        }
    }

    /// Builds the request that creates or updates the topic.
    pub fn request(&self) -> Frame {
        Frame::request(code::CREATE_TOPIC)
            .with("topic", &self.name)
            .with("defaultTopic", "TBW102")
            .with("readQueueNums", self.read_queues)
            .with("writeQueueNums", self.write_queues)
            .with("perm", self.perm)
            .with("topicFilterType", "SINGLE_TAG")
            .with("topicSysFlag", 0)
            .with("order", false)
            .with("attributes", "")
    }
}

/// A consumer group in a heartbeat: a clustering push consumer of one topic that starts at the last
/// offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    group: String,
    topic: String,
    expression: String,
    version: i64,
}

impl Consumer {
    /// Creates a subscription to `topic` with a tag `expression` and a subscription `version`.
    pub fn new(group: &str, topic: &str, expression: &str, version: i64) -> Consumer {
        Consumer {
            group: group.to_owned(),
            topic: topic.to_owned(),
            expression: expression.to_owned(),
            version,
        }
    }

    fn json(&self) -> Value {
        let tags = self.expression.split("||").map(str::trim);
        let tags: Vec<&str> = tags.filter(|tag| !tag.is_empty() && *tag != "*").collect();
        let subscription = json!({"classFilterMode": false, "codeSet": [], "expressionType": "TAG",
            "subString": self.expression, "subVersion": self.version, "tagsSet": tags,
            "topic": self.topic});
        json!({"consumeFromWhere": "CONSUME_FROM_LAST_OFFSET", "consumeType": "CONSUME_PASSIVELY",
            "groupName": self.group, "messageModel": "CLUSTERING",
            "subscriptionDataSet": [subscription], "unitMode": false})
    }
}

fn malformed(what: impl std::fmt::Display) -> WireError {
    WireError::Malformed(what.to_string())
}

fn offset_of(reply: &Frame) -> Result<i64, WireError> {
    reply
        .number("offset")
        .ok_or_else(|| malformed("no offset in the response"))
}

fn queue_request(request: i32, topic: &str, queue: i32) -> Frame {
    Frame::request(request)
        .with("topic", topic)
        .with("queueId", queue)
}

impl Connection {
    /// Pulls messages. The codes 19, 20 and 21 (no messages) are not errors.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, any other error code, or a malformed response.
    pub async fn pull(&self, pull: &Pull) -> Result<Pulled, WireError> {
        let timeout = self.timeout() + pull.suspend.unwrap_or_default();
        let reply = self.request_within(pull.request(), timeout).await?;
        let reply = match reply.code {
            code::PULL_NOT_FOUND | code::PULL_RETRY | code::PULL_OFFSET_MOVED => reply,
            _ => success(reply)?,
        };
        let number = |name: &str| {
            reply
                .number(name)
                .ok_or_else(|| malformed(format!("no {name} in the pull response")))
        };
        Ok(Pulled {
            code: reply.code,
            next: number("nextBeginOffset")?,
            min: number("minOffset")?,
            max: number("maxOffset")?,
            suggested: number("suggestWhichBrokerId")?,
            records: decode_records(reply.body.clone()).map_err(malformed)?,
        })
    }

    /// Returns up to 64 of the newest messages with this key or unique id. An empty `topic`
    /// searches all topics if the broker supports that.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, a malformed response, or an error code other than "not found".
    pub async fn query_messages(&self, topic: &str, key: &str) -> Result<Vec<Record>, WireError> {
        let request = Frame::request(code::QUERY_MESSAGE)
            .with("topic", topic)
            .with("key", key)
            .with("maxNum", 64)
            .with("beginTimestamp", 0)
            .with("endTimestamp", i64::MAX);
        match self.request(request).await? {
            reply if reply.code == code::QUERY_NOT_FOUND => Ok(Vec::new()),
            reply => decode_records(success(reply)?.body).map_err(malformed),
        }
    }

    /// Returns the message at a commit log position, or `None` if no record starts there.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, a malformed response, or any other broker error.
    pub async fn view_message(&self, position: i64) -> Result<Option<Record>, WireError> {
        let request = Frame::request(code::VIEW_MESSAGE).with("offset", position);
        let reply = self.request(request).await?;
        let remark = reply.remark.as_deref().unwrap_or_default();
        // Only the remark distinguishes "not found" from other system errors.
        if reply.code == code::SYSTEM_ERROR && remark.starts_with("can not find message") {
            return Ok(None);
        }
        let found = decode_records(success(reply)?.body).map_err(malformed)?;
        Ok(found.into_iter().next())
    }

    /// Pulls repeatedly from `pull.offset` until the offset `end` is reached.
    ///
    /// # Errors
    ///
    /// Fails if a pull fails or makes no progress.
    pub async fn pull_up_to(&self, mut pull: Pull, end: i64) -> Result<Vec<Record>, WireError> {
        let mut records = Vec::new();
        while pull.offset < end {
            let pulled = self.pull(&pull).await?;
            if pulled.next <= pull.offset {
                let (offset, code) = (pull.offset, pulled.code);
                let text =
                    format!("the pull at offset {offset} of {end} made no progress (code {code})");
                return Err(malformed(text));
            }
            records.extend(pulled.records);
            pull.offset = pulled.next;
        }
        Ok(records)
    }

    /// Returns the queue's maximum offset, which the next message will get.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, an error code, or a malformed response.
    pub async fn max_offset(&self, topic: &str, queue: i32) -> Result<i64, WireError> {
        let request = queue_request(code::MAX_OFFSET, topic, queue);
        offset_of(&self.call(request).await?)
    }

    /// Returns the group's committed offset, or `None` if it has not committed one.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, a malformed response, or an error code other than "not found".
    pub async fn consumer_offset(
        &self,
        group: &str,
        topic: &str,
        queue: i32,
    ) -> Result<Option<i64>, WireError> {
        Ok(self.group_offset(group, topic, queue).await?.offset)
    }

    pub(crate) async fn group_offset(
        &self,
        group: &str,
        topic: &str,
        queue: i32,
    ) -> Result<GroupOffset, WireError> {
        let request = queue_request(code::QUERY_OFFSET, topic, queue)
            .with("consumerGroup", group)
            .with("setZeroIfNotFound", false);
        let reply = self.request(request).await?;
        if reply.code == code::QUERY_NOT_FOUND {
            return Ok(GroupOffset::default());
        }
        let reply = success(reply)?;
        Ok(GroupOffset {
            offset: Some(offset_of(&reply)?),
            may_be_old: reply
                .remark
                .is_some_and(|remark| remark.contains("may be stale")),
        })
    }

    /// Commits a consumer offset and waits for the response.
    ///
    /// # Errors
    ///
    /// Fails on a transport error or an error code.
    pub async fn commit_offset(
        &self,
        group: &str,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> Result<(), WireError> {
        let request = queue_request(code::UPDATE_OFFSET, topic, queue)
            .with("consumerGroup", group)
            .with("commitOffset", offset);
        self.call(request).await.map(drop)
    }

    /// Sends a heartbeat that registers `client` in the given producer and consumer groups.
    ///
    /// # Errors
    ///
    /// Fails on a transport error or an error code.
    pub async fn heartbeat(
        &self,
        client: &str,
        producers: &[&str],
        consumers: &[Consumer],
    ) -> Result<(), WireError> {
        let producers = producers.iter().map(|group| json!({"groupName": group}));
        let body = json!({
            "clientID": client,
            "consumerDataSet": consumers.iter().map(Consumer::json).collect::<Vec<_>>(),
            "producerDataSet": producers.collect::<Vec<_>>(),
            "heartbeatFingerprint": 0, "withoutSub": false,
        });
        let request = Frame::request(code::HEARTBEAT).with_body(body.to_string());
        self.call(request).await.map(drop)
    }

    /// Creates or updates a topic.
    ///
    /// # Errors
    ///
    /// Fails on a transport error or an error code.
    pub async fn create_topic(&self, topic: &Topic) -> Result<(), WireError> {
        self.call(topic.request()).await.map(drop)
    }

    /// Deletes a topic.
    ///
    /// # Errors
    ///
    /// Fails on a transport error or an error code.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), WireError> {
        let request = Frame::request(code::DELETE_TOPIC).with("topic", topic);
        self.call(request).await.map(drop)
    }

    /// Returns the broker's runtime info as a table of names and values.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, an error code, or a malformed response.
    pub async fn runtime_info(&self) -> Result<BTreeMap<String, String>, WireError> {
        #[derive(Deserialize)]
        struct Info {
            table: BTreeMap<String, String>,
        }
        let reply = self
            .call(Frame::request(code::RUNTIME_INFO).with("brief", true))
            .await?;
        let info: Info = serde_json::from_slice(&reply.body).map_err(malformed)?;
        Ok(info.table)
    }
}
