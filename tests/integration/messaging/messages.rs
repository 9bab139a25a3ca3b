//! Special messages: large, compressed, traces, filtered by SQL92, and dead-lettered by an orderly
//! consumer.

use quorumlog_drills::wire::decode_records;
use quorumlog_protocol::codes::request;

use super::semantics::send;
use crate::common::prelude::*;

const TOPIC: &str = "kinds";
const PATIENCE: Duration = Duration::from_secs(30);

#[apply(simulated)]
async fn the_largest_message_is_forwarded_and_survives_a_restart() {
    const LARGEST: usize = (16 << 20) - (256 << 10);
    let setup = Setup::default().with("maxMessageSize", "67108864");
    let mut cluster = setup.with("slaveReadEnable", "false").start(TOPIC, 1).await;
    let follower = cluster.connect_follower().await;
    let follower = follower.with_timeout(PATIENCE);
    let of_bytes = |bytes| send_request(&Message::new(TOPIC, 0, "k", vec![7; bytes]));
    for (bytes, wanted) in [(LARGEST + 1, code::MESSAGE_ILLEGAL), (LARGEST, 0)] {
        let reply = follower.request(of_bytes(bytes)).await.expect("a reply");
        assert_eq!(reply.code, wanted, "{bytes} bytes: {reply:?}");
    }
    cluster.restart_all().await;
    let follower = cluster.connect_follower().await;
    let follower = follower.with_timeout(PATIENCE);
    let read = read_at_least(&follower, Pull::new("g", TOPIC, 0, 0), 1, PATIENCE).await;
    assert!(read[0].body == vec![7; LARGEST]);
    let viewed = follower.view_message(read[0].position).await;
    assert!(viewed.expect("a reply").is_some());
}

#[apply(simulated)]
async fn the_trace_topic_exists_and_compressed_bodies_keep_their_flags() {
    const TRACE: &str = "RMQ_SYS_TRACE_TOPIC";
    const LZ4_AND_ZSTD: [i32; 2] = [0x101, 0x201];
    let setup = Setup::default().with("autoCreateTopicEnable", "false");
    let cluster = Cluster::start_with(setup.with("traceTopicEnable", "true")).await;
    cluster.wait_route(0, TRACE).await;
    let leader = cluster.connect_leader().await;
    for flag in LZ4_AND_ZSTD {
        let message = Message::new(TRACE, 0, &flag.to_string(), "opaque");
        let request = send_request(&message).with("f", flag);
        leader.call(request).await.expect("stored");
    }
    let pulled = leader.call(Pull::new("g", TRACE, 0, 0).request()).await;
    let body = pulled.expect("found").body;
    let read = quorumlog_protocol::message::records(&body)
        .into_iter()
        .flatten();
    let read: Vec<_> = read
        .map(|record| (record.sys_flag(), record.body()))
        .collect();
    assert_eq!(read, LZ4_AND_ZSTD.map(|flag| (flag, &b"opaque"[..])));
}

#[apply(simulated)]
async fn sql92_expressions_are_validated_and_filter_pulls() {
    let setup = Setup::default().with("enablePropertyFilter", "true");
    let cluster = setup.start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    for (text, wanted) in [("a > 1", 0), ("a >", 23)] {
        let body = json!({"subscriptionData": {"expressionType": "SQL92", "subString": text}});
        let reply = leader
            .request(Frame::request(request::CHECK_CLIENT_CONFIG).with_body(body.to_string()))
            .await;
        assert_eq!(reply.expect("a reply").code, wanted, "{text}");
    }
    for a in ["1", "2", "x", "3"] {
        send(&leader, &Message::new(TOPIC, 0, a, a).with_property("a", a)).await;
    }
    let pull = Pull::new("g", TOPIC, 0, 0).request();
    let pull = pull
        .with("expressionType", "SQL92")
        .with("subscription", "a > 1");
    let records = decode_records(leader.call(pull).await.expect("found").body);
    let bodies = records
        .expect("records")
        .into_iter()
        .map(|record| record.body);
    assert_eq!(bodies.collect::<Vec<_>>(), ["2", "3"]);
}

/// Java 4.9 sends such a message with a retry count equal to the maximum, not above it.
#[apply(simulated)]
async fn an_orderly_consumers_last_retry_becomes_a_dead_letter() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    let consumer = [Consumer::new("g", TOPIC, "*", 1)];
    leader.heartbeat("c", &[], &consumer).await.expect("joined");
    let options = SendOptions {
        reconsume_times: 2,
        max_reconsume_times: Some(2),
        ..SendOptions::default()
    };
    let again = options.request(&Message::new("%RETRY%g", 0, "k", "bad"));
    leader.call(again.clone()).await.expect("stored");
    assert_eq!(leader.max_offset("%DLQ%g", 0).await, Ok(0));
    let queue = QueueRef::new(TOPIC, 0);
    lock(&leader, "g", "c", &[queue]).await.expect("locked");
    leader.call(again).await.expect("stored");
    assert_eq!(leader.max_offset("%DLQ%g", 0).await, Ok(1));
}
