//! The limit on the queues of all topics. The system topics have about 1,100 queues.

use futures_util::future::join_all;
use quorumlog_protocol::codes::request;

use super::semantics::send;
use crate::common::prelude::*;

/// The time after which every node has counted its queues again.
const RECOUNTED: Duration = Duration::from_secs(2);

fn topic(name: &str, queues: i32) -> Frame {
    Topic::new(name, queues).request()
}

async fn is_refused(to: &Connection, request: Frame) -> bool {
    let response = to.request(request).await.unwrap();
    let is_refused = response.remark_text().contains("maxQueues=3000");
    assert_eq!(
        response.code,
        if is_refused { 2 } else { 0 },
        "{response:?}"
    );
    is_refused
}

async fn has_topic(to: &Connection, name: &str) -> bool {
    code_of(
        to,
        Frame::request(request::GET_TOPIC_CONFIG).with("topic", name),
    )
    .await
        == code::SUCCESS
}

#[apply(simulated)]
async fn concurrent_requests_through_all_nodes_share_the_limit() {
    let cluster = Cluster::start_with(Setup::default().with("maxQueues", "3000")).await;
    sleep(RECOUNTED).await;
    let creations = (0..9).map(async |number| {
        let node = cluster.connect(number % 3).await;
        is_refused(&node, topic(&format!("t{number}"), 700)).await
    });
    let refusals = join_all(creations).await;
    assert_eq!(
        refusals.iter().filter(|is_refused| !**is_refused).count(),
        2
    );
}

#[apply(simulated)]
async fn a_group_above_the_limit_refuses_only_further_queues() {
    let mut cluster = Setup::default()
        .with("autoCreateTopicEnable", "true")
        .start("wide", 4000)
        .await;
    cluster.configure_all("maxQueues=3000");
    cluster.restart_all().await;
    sleep(RECOUNTED).await;
    let node = cluster.connect_follower().await;
    let settings = json!({"groupName": "greedy", "retryQueueNums": 100});
    call_ok(
        &node,
        Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
            .with_body(settings.to_string()),
    )
    .await;
    let list = json!({"topicConfigList": [
        {"topicName": "new", "readQueueNums": 1, "writeQueueNums": 1, "perm": 6}]});
    let send_to = |topic| send_request(&Message::new(topic, 0, topic, "body"));
    for request in [
        topic("new", 1),
        topic("wide", 4000).with("readQueueNums", 4001),
        topic("wide", 4000).with("writeQueueNums", 4001),
        Frame::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(list.to_string()),
        send_to("new"),
        send_to("%RETRY%greedy"),
    ] {
        assert!(is_refused(&node, request.clone()).await, "{request:?}");
    }
    for (group, expected) in [("greedy", false), ("g", true)] {
        subscribe(&node, "client", group, "wide").await;
        assert_eq!(has_topic(&node, &format!("%RETRY%{group}")).await, expected);
    }

    send(&node, &Message::new("wide", 3999, "last", "body")).await;
    let found = node.query_messages("wide", "last").await.unwrap();
    send_back(&node, &SendBack::new("g", &found[0], -1))
        .await
        .unwrap();
    assert!(has_topic(&node, "%DLQ%g").await);
    // The last queue has a message, so it counts even while it is removed.
    for (queues, expected) in [
        (4000, false),
        (3999, false),
        (4000, false),
        (3998, false),
        (3999, true),
        (1400, false),
    ] {
        assert_eq!(
            is_refused(&node, topic("wide", queues)).await,
            expected,
            "{queues}"
        );
    }

    sleep(RECOUNTED).await;
    call_ok(&node, topic("new", 1)).await;
    subscribe(&node, "client", "greedy", "wide").await;
    assert!(has_topic(&node, "%RETRY%greedy").await);
}
