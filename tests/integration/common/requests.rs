//! Requests that only the tests send: queue locks, send-back, batches, heartbeats, member lists and
//! offset queries.

use quorumlog_client::status::GroupReport;
use quorumlog_drills::wire::{
    Connection, Consumer, Frame, Message, Pull, Record, SendForm, SendOptions, SendOutcome,
    WireError, batch_body, code,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::BROKER;
use super::wait::{until, until_ok};

/// A queue in a lock request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueRef {
    pub broker_name: String,
    pub queue_id: i32,
    pub topic: String,
}

impl QueueRef {
    pub fn new(topic: &str, queue_id: i32) -> QueueRef {
        QueueRef {
            broker_name: BROKER.to_owned(),
            queue_id,
            topic: topic.to_owned(),
        }
    }
}

/// A request to redeliver a message later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendBack {
    pub group: String,
    /// Position of the message in the commit log.
    pub position: i64,
    pub delay_level: i32,
    pub origin_topic: String,
    pub origin_id: String,
    pub max_reconsume_times: Option<i32>,
}

impl SendBack {
    pub fn new(group: &str, record: &Record, delay_level: i32) -> SendBack {
        SendBack {
            group: group.to_owned(),
            position: record.position,
            delay_level,
            origin_topic: record.topic.clone(),
            origin_id: record.key().unwrap_or_default().to_owned(),
            max_reconsume_times: None,
        }
    }
}

/// Sends a request that must succeed, and returns the response.
pub async fn call_ok(to: &Connection, request: Frame) -> Frame {
    let what = format!("request {} {:?}", request.code, request.ext);
    to.call(request).await.expect(&what)
}

/// Like [`call_ok`], and returns the JSON body of the response.
pub async fn json_of(to: &Connection, request: Frame) -> Value {
    serde_json::from_slice(&call_ok(to, request).await.body).expect("JSON")
}

/// Returns a node's report on its group.
pub async fn group_report_of(node: &Connection) -> GroupReport {
    let request = Frame::request(code::RUNTIME_INFO).with("report", "group");
    serde_json::from_value(json_of(node, request).await).expect("a report")
}

/// Sends a request, and returns the response code.
pub async fn code_of(to: &Connection, request: Frame) -> i32 {
    to.request(request).await.expect("a response").code
}

/// Asserts that a request has failed with the response code `expected`.
#[track_caller]
pub fn assert_code<T: std::fmt::Debug>(result: Result<T, WireError>, expected: i32) {
    let is_expected = matches!(result, Err(WireError::Code { code, .. }) if code == expected);
    assert!(is_expected, "instead of code {expected}: {result:?}");
}

/// Builds a send with the default options.
pub fn send_request(message: &Message) -> Frame {
    SendOptions::default().request(message)
}

/// Sends a message once, with the default options.
pub async fn send_once(to: &Connection, message: &Message) -> SendOutcome {
    to.send(message, &SendOptions::default()).await
}

/// Repeats a send until it is stored, and returns its queue offset.
pub async fn put(to: &Connection, message: &Message) -> i64 {
    let attempt = async || {
        let outcome = send_once(to, message).await;
        outcome.stored().map(|stored| stored.offset).ok_or(outcome)
    };
    until_ok("the message is stored", attempt).await
}

/// Waits until queue 0 serves the message with each key at its offset.
pub async fn until_served(by: &Connection, topic: &str, sent: &[(i64, String)]) {
    for (offset, key) in sent {
        let is_served = async || {
            let pulled = by.pull(&Pull::new("g", topic, 0, *offset)).await;
            pulled.is_ok_and(|pulled| pulled.records.first().and_then(Record::key) == Some(key))
        };
        until(&format!("{key} is at {offset}"), is_served).await;
    }
}

/// Registers `client` as a member of `group` that consumes all messages of `topic`.
pub async fn subscribe(to: &Connection, client: &str, group: &str, topic: &str) {
    let member = [Consumer::new(group, topic, "*", 1)];
    to.heartbeat(client, &[], &member).await.expect("joined");
}

pub async fn min_offset(to: &Connection, topic: &str, queue: i32) -> Result<i64, WireError> {
    offset(to, Frame::request(code::MIN_OFFSET), topic, queue).await
}

/// The first offset stored at or after a wall clock time.
pub async fn search_offset(
    to: &Connection,
    topic: &str,
    queue: i32,
    timestamp_ms: i64,
) -> Result<i64, WireError> {
    let request = Frame::request(code::SEARCH_OFFSET).with("timestamp", timestamp_ms);
    offset(to, request, topic, queue).await
}

async fn offset(
    to: &Connection,
    request: Frame,
    topic: &str,
    queue: i32,
) -> Result<i64, WireError> {
    let request = request.with("topic", topic).with("queueId", queue);
    let reply = to.call(request).await?;
    Ok(reply.number("offset").expect("an offset in the reply"))
}

pub async fn unregister(
    to: &Connection,
    client: &str,
    consumer_group: &str,
) -> Result<(), WireError> {
    let request = Frame::request(code::UNREGISTER)
        .with("clientID", client)
        .with("producerGroup", "")
        .with("consumerGroup", consumer_group);
    to.call(request).await.map(drop)
}

/// The heartbeats of a Java consumer with `useHeartbeatV2`. It omits its subscription while the
/// broker does not ask for it.
pub struct HeartbeatV2 {
    body: Value,
    is_short: bool,
}

impl HeartbeatV2 {
    /// Creates the heartbeats of a member of `group`, with an expression of the type `kind`.
    pub fn new(group: &str, topic: &str, kind: &str, expression: &str) -> HeartbeatV2 {
        let subscription = json!({"topic": topic, "expressionType": kind, "subString": expression,
            "subVersion": 1});
        let consumer = json!({"groupName": group, "consumeType": "CONSUME_PASSIVELY",
            "messageModel": "CLUSTERING", "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET",
            "subscriptionDataSet": [subscription]});
        let body = json!({"clientID": format!("reader-of-{topic}"), "consumerDataSet": [consumer],
            "heartbeatFingerprint": 7});
        let is_short = false;
        HeartbeatV2 { body, is_short }
    }

    /// Sends the next heartbeat.
    pub async fn send(&mut self, to: &Connection) {
        let mut body = self.body.clone();
        if self.is_short {
            body["withoutSub"] = json!(true);
            body["consumerDataSet"][0]["subscriptionDataSet"] = json!([]);
        }
        let request = Frame::request(code::HEARTBEAT).with_body(body.to_string());
        let reply = to.call(request).await.expect("a heartbeat");
        self.is_short = reply.ext["IS_SUB_CHANGE"] == "false";
    }
}

/// Builds a Java client's pull from the start of queue 0, which uses the registered subscription.
pub fn registered_pull(group: &str, topic: &str, kind: &str) -> Frame {
    let mut pull = Pull::new(group, topic, 0, 0);
    (pull.subscription, pull.subscription_version) = (None, 1);
    pull.request().with("expressionType", kind)
}

/// Returns the sorted client IDs of a group's members. The list is empty for an unknown group.
pub async fn consumer_list(to: &Connection, group: &str) -> Result<Vec<String>, WireError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct List {
        consumer_id_list: Vec<String>,
    }
    let request = Frame::request(code::CONSUMER_LIST).with("consumerGroup", group);
    let reply = match to.call(request).await {
        Err(WireError::Code { remark, .. }) if remark.starts_with("no consumer") => {
            return Ok(Vec::new());
        }
        reply => reply?,
    };
    let list: List = serde_json::from_slice(&reply.body).expect("a list of clients");
    let mut ids = list.consumer_id_list;
    ids.sort();
    Ok(ids)
}

/// Locks queues for a client; returns those it now holds, sorted.
pub async fn lock(
    to: &Connection,
    group: &str,
    client: &str,
    queues: &[QueueRef],
) -> Result<Vec<QueueRef>, WireError> {
    #[derive(Deserialize)]
    struct Locked {
        #[serde(rename = "lockOKMQSet")]
        queues: Vec<QueueRef>,
    }
    let reply = to
        .call(lock_request(code::LOCK, group, client, queues))
        .await?;
    let locked: Locked = serde_json::from_slice(&reply.body).expect("the locked queues");
    let mut queues = locked.queues;
    queues.sort();
    Ok(queues)
}

pub async fn unlock(
    to: &Connection,
    group: &str,
    client: &str,
    queues: &[QueueRef],
) -> Result<(), WireError> {
    to.call(lock_request(code::UNLOCK, group, client, queues))
        .await
        .map(drop)
}

/// Sends a message back for redelivery.
pub async fn send_back(to: &Connection, back: &SendBack) -> Result<(), WireError> {
    let mut request = Frame::request(code::SEND_BACK)
        .with("offset", back.position)
        .with("group", &back.group)
        .with("delayLevel", back.delay_level)
        .with("originMsgId", &back.origin_id)
        .with("originTopic", &back.origin_topic)
        .with("unitMode", false);
    if let Some(times) = back.max_reconsume_times {
        request = request.with("maxReconsumeTimes", times);
    }
    to.call(request).await.map(drop)
}

/// Sends messages of one topic and queue as a batch (code 320). The response has the offset of the
/// first message.
pub async fn send_batch(
    to: &Connection,
    messages: &[Message],
    options: &SendOptions,
) -> SendOutcome {
    let outer = Message {
        key: String::new(),
        body: batch_body(messages),
        properties: vec![("WAIT".to_owned(), "true".to_owned())],
        ..messages[0].clone()
    };
    let options = SendOptions {
        form: SendForm::Batch,
        ..options.clone()
    };
    to.send(&outer, &options).await
}

fn lock_request(request: i32, group: &str, client: &str, queues: &[QueueRef]) -> Frame {
    let body = json!({"clientId": client, "consumerGroup": group, "mqSet": queues,
        "onlyThisBroker": false});
    Frame::request(request).with_body(body.to_string())
}
