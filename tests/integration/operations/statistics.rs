//! Requests of RocketMQ's admin library and exporter, sent through a follower.

use quorumlog_protocol::codes::request;

use crate::common::prelude::*;
use crate::messaging::semantics::send;

const TOPIC: &str = "t";
const GROUP: &str = "g";

/// Starts a cluster with three messages in queue 0 and none in queue 1, and connects to a follower.
async fn prepared() -> (Cluster, Connection, Vec<Record>) {
    let cluster = Setup::default().start(TOPIC, 2).await;
    let follower = cluster.connect_follower().await;
    for key in ["a", "b", "c"] {
        send(&follower, &Message::new(TOPIC, 0, key, key)).await;
        // Each message gets its own store time.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    subscribe(&follower, "c", GROUP, TOPIC).await;
    let pulled = follower.pull(&Pull::new(GROUP, TOPIC, 0, 0)).await;
    (cluster, follower, pulled.expect("messages").records)
}

#[apply(simulated)]
async fn time_spans_follow_the_consumer_offset() {
    let (_cluster, broker, records) = prepared().await;
    let request = |topic| {
        Frame::request(request::QUERY_CONSUME_TIME_SPAN)
            .with("topic", topic)
            .with("group", GROUP)
    };
    for (offset, consumed) in [(0, 0), (2, 1), (3, 2)] {
        let committed = broker.commit_offset(GROUP, TOPIC, 0, offset).await;
        committed.expect("a commit");
        let spans = &json_of(&broker, request(TOPIC)).await["consumeTimeSpanSet"];
        let times = ["minTimeStamp", "maxTimeStamp", "consumeTimeStamp"];
        let expected = [0, 2, consumed].map(|at| Some(records[at].store_ms));
        assert_eq!(times.map(|name| spans[0][name].as_i64()), expected);
        let is_delayed = spans[0]["delayTime"].as_i64().map(|ms| ms > 0);
        assert_eq!(is_delayed, Some(offset < 3), "{spans}");
        let queue = json!({"brokerName": BROKER, "queueId": 1, "topic": TOPIC});
        let empty = json!({"messageQueue": queue, "minTimeStamp": -1, "maxTimeStamp": -1,
            "consumeTimeStamp": -1, "delayTime": 0});
        assert_eq!(spans[1], empty);
    }
    let unknown = broker.request(request("no_such_topic")).await;
    assert_eq!(unknown.expect("a reply").code, code::TOPIC_NOT_EXIST);
}

#[apply(simulated)]
async fn request_modes_are_listed_until_their_topic_is_deleted() {
    let (_cluster, broker, _) = prepared().await;
    let mode =
        json!({"consumerGroup": GROUP, "mode": "POP", "popShareQueueNum": 2, "topic": TOPIC});
    let set = Frame::request(request::SET_MESSAGE_REQUEST_MODE).with_body(mode.to_string());
    broker.call(set).await.expect("a change");
    let modes = async || {
        json_of(
            &broker,
            Frame::request(request::GET_ALL_MESSAGE_REQUEST_MODE),
        )
        .await["messageRequestModeMap"]
            .take()
    };
    assert_eq!(modes().await, json!({TOPIC: {GROUP: mode}}));
    broker.delete_topic(TOPIC).await.expect("a deletion");
    assert_eq!(modes().await, json!({}));
}

#[apply(simulated)]
async fn retries_and_dead_letters_count_as_send_backs() {
    let (_cluster, broker, records) = prepared().await;
    for (record, delay_level) in records.iter().zip([1, -1]) {
        let back = SendBack::new(GROUP, record, delay_level);
        send_back(&broker, &back).await.expect("a send-back");
    }
    let sum = async |key| {
        let request =
            Frame::request(request::VIEW_BROKER_STATS_DATA).with("statsName", "SNDBCK_PUT_NUMS");
        json_of(&broker, request.with("statsKey", key)).await["statsDay"]["sum"].take()
    };
    assert_eq!(sum("t@g").await, 2);
    assert_eq!(sum("t@other").await, 0);
}
