//! Settings that change at run time. Each change applies to connected clients, in both directions.

use std::fmt::Debug;

use quorumlog_protocol::codes::request;

use crate::common::prelude::*;
use crate::messaging::semantics::send;

const TOPIC: &str = "t";
/// A follower learns of a commit with the next heartbeat, which is sent every 50 ms.
const APPLIED_WITHIN: Duration = Duration::from_millis(60);

/// Alternates between two values of `key`, twice. After each change, `observe` must return the
/// result that belongs to the value. `observe` gets a name that no earlier call got.
async fn alternate<T: PartialEq + Debug>(
    broker: &Connection,
    key: &str,
    cases: [(&str, T); 2],
    observe: impl AsyncFn(String) -> T,
) {
    for (call, (value, expected)) in cases.iter().chain(&cases).enumerate() {
        let change =
            Frame::request(request::UPDATE_BROKER_CONFIG).with_body(format!("{key}={value}"));
        broker.call(change).await.expect("a change");
        tokio::time::sleep(APPLIED_WITHIN).await;
        let observed = observe(format!("{key}{call}")).await;
        assert_eq!(observed, *expected, "{key}={value}");
    }
}

#[apply(simulated)]
async fn enable_property_filter_applies_to_a_registered_consumer() {
    let cluster = Setup::single().start(TOPIC, 1).await;
    let broker = cluster.connect_leader().await;
    send(&broker, &Message::new(TOPIC, 0, "k", "body").with_tag("A")).await;
    let mut consumer = HeartbeatV2::new("g", TOPIC, "SQL92", "TAGS = 'A'");
    consumer.send(&broker).await;
    let pull = async |_| code_of(&broker, registered_pull("g", TOPIC, "SQL92")).await;
    alternate(
        &broker,
        "enablePropertyFilter",
        [("false", 1), ("true", 0)],
        pull,
    )
    .await;
}

#[apply(simulated)]
async fn request_settings_apply_through_a_follower() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let broker = cluster.connect_follower().await;
    let options = SendOptions::default();
    send(&broker, &Message::new(TOPIC, 0, "k", "body")).await;

    let first_send = async |topic: String| {
        let request = options.request(&Message::new(&topic, 0, "k", "body"));
        (
            code_of(&broker, request).await,
            broker.route("TBW102").await.is_ok(),
        )
    };
    let cases = [
        ("false", (code::TOPIC_NOT_EXIST, false)),
        ("true", (0, true)),
    ];
    alternate(&broker, "autoCreateTopicEnable", cases, first_send).await;

    let first_pull =
        async |group: String| code_of(&broker, Pull::new(&group, TOPIC, 0, 0).request()).await;
    let cases = [("false", 26), ("true", 0)];
    alternate(&broker, "autoCreateSubscriptionGroup", cases, first_pull).await;

    let recall = async |key: String| {
        let timer = Message::new(TOPIC, 0, &key, "body").with_property("TIMER_DELAY_SEC", "600");
        let sent = broker.call(options.request(&timer)).await.expect("a timer");
        code_of(&broker, sent.recall(TOPIC)).await
    };
    let cases = [("false", code::NO_PERMISSION), ("true", 0)];
    alternate(&broker, "recallMessageEnable", cases, recall).await;

    let mode = async |_| {
        let query = json!({"topic": TOPIC, "consumerGroup": "g", "clientId": "c",
            "messageModel": "BROADCASTING", "strategyName": "AVG"});
        let reply = broker
            .call(Frame::request(request::QUERY_ASSIGNMENT).with_body(query.to_string()))
            .await;
        let body: Value = serde_json::from_slice(&reply.expect("queues").body).expect("JSON");
        body["messageQueueAssignments"][0]["mode"].clone()
    };
    let cases = [("POP", json!("POP")), ("PULL", json!("PULL"))];
    alternate(&broker, "defaultMessageRequestMode", cases, mode).await;

    let writable = async |_| {
        let route = broker.route(TOPIC).await.expect("a route");
        route.queue_datas.iter().any(|queues| queues.perm & 2 != 0)
    };
    alternate(
        &broker,
        "brokerPermission",
        [("4", false), ("6", true)],
        writable,
    )
    .await;
}

#[apply(simulated)]
async fn max_transfer_count_limits_a_pull() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let broker = cluster.connect_follower().await;
    let batch = vec![Message::new(TOPIC, 0, "k", "body"); 60];
    let sent = send_batch(&broker, &batch, &SendOptions::default()).await;
    assert!(sent.stored().is_some(), "{sent:?}");
    let pull = Pull {
        max_messages: 50,
        ..Pull::new("g", TOPIC, 0, 0)
    };
    let count = async |_| broker.pull(&pull).await.expect("messages").records.len();
    assert_eq!(count(String::new()).await, 50);
    let key = "maxTransferCountOnMessageInMemory";
    alternate(&broker, key, [("100", 50), ("10", 10)], count).await;
}

#[apply(simulated)]
async fn unclean_elections_are_reported_as_disabled_and_cleaning_expired_queues_succeeds() {
    let cluster = Setup::single().start(TOPIC, 1).await;
    let broker = cluster.connect_leader().await;
    let config = call_ok(&broker, Frame::request(request::GET_BROKER_CONFIG))
        .await
        .body;
    assert!(String::from_utf8_lossy(&config).contains("enableElectUncleanMaster=false"));
    call_ok(&broker, Frame::request(request::CLEAN_EXPIRED_CONSUMEQUEUE)).await;
}
