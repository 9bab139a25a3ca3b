//! The share of one connection in the window of the write stream, and the share of pops.

use quorumlog_limits::Resource;
use quorumlog_protocol::names::QUEUES_MAX;
use tokio::time::sleep;

use super::at_most_once::with;
use super::group::Mode;
use super::refusals::with_topic;
use super::routes::{prepared, valid};
use super::*;

/// Connects from a port of its own, because the write stream identifies connections by address.
fn client_at(server: &Server, port: u16) -> Client {
    server.connect(SocketAddr::new(LOCAL_CALLER.ip(), port), Listener::Broker)
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_consumer_that_does_not_read_delays_no_write() {
    const SEND_BACKS: i64 = 8;
    let (server, mut producer) = prepared().await;
    let position = producer.pull_one().await.to_string();
    let (send, _) = valid(code::SEND_MESSAGE).unwrap();
    producer
        .call(code::SEND_MESSAGE, &send, &"x".repeat(3 << 20))
        .await;
    server.node.routing.set_window_max(64);

    // The response to the pull fills the socket before the send-backs have read their message.
    let (mut consumer, mut flood) = (client_at(&server, 1), client_at(&server, 2));
    let back = [("group", "g"), ("offset", &position), ("delayLevel", "-1")];
    for _ in 0..SEND_BACKS {
        consumer.ask(code::CONSUMER_SEND_MSG_BACK, &back, "").await;
    }
    consumer
        .ask(code::PULL_MESSAGE, &pull("1", "0", "5"), "")
        .await;
    for offset in 1..=200 {
        flood.ask_commit(&offset.to_string()).await;
    }
    sleep(ms(100)).await;
    let store = &server.node.store;
    assert_eq!(
        store.queue_bounds("%DLQ%g", 0),
        Some((0, SEND_BACKS)),
        "a write waits for its client"
    );
    assert_eq!(store.consumer_offset("g", "t", 0), Some(200));
    for _ in 0..100 {
        let sent = timeout(ms(20), producer.send("t", "A")).await;
        sent.expect("another client's send is not delayed");
    }
    let unread = timeout(TIMEOUT, consumer.stream.read_exact(&mut vec![0; 3 << 20])).await;
    unread
        .expect("the pull has returned the large message")
        .unwrap();
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_client_that_does_not_read_delays_no_statistics_of_others() {
    const STATS: i32 = code::GET_BROKER_CONSUME_STATS;
    let (server, mut other) = prepared().await;
    let (send, _) = valid(code::SEND_MESSAGE).unwrap();
    other
        .call_ok(code::SEND_MESSAGE, &send, &"x".repeat(3 << 20))
        .await;

    // The response to the pull fills the socket before all statistics are read.
    let mut stalled = client_at(&server, 1);
    for _ in 0..8 {
        stalled.ask(STATS, &[], "").await;
    }
    stalled
        .ask(code::PULL_MESSAGE, &pull("1", "0", "5"), "")
        .await;
    sleep(ms(100)).await;
    let listed = timeout(ms(100), other.call_ok(STATS, &[], "")).await;
    listed.expect("another client's request is not delayed");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
#[ignore = "resets a topic with the most queues many times"]
async fn the_window_bounds_the_outcomes_of_pipelined_resets() {
    const RESET: i32 = code::INVOKE_BROKER_TO_RESET_OFFSET;
    let group = with_topic(Mode::MasterSlave, "").await;
    let (store, queues) = (&group.leader.node.store, QUEUES_MAX.to_string());
    let wide = [("readQueueNums", &*queues), ("writeQueueNums", &queues)];
    with(code::UPDATE_AND_CREATE_TOPIC, &wide)
        .at(&group.leader)
        .await;
    sleep(ms(200)).await;
    let reset = [("topic", "t"), ("group", "g"), ("timestamp", "-1")];
    let log_end = || store.applied_term_and_end().1;
    let (mut admin, start) = (client_at(&group.follower, 1), log_end());
    assert_eq!(admin.call(RESET, &reset, "").await.header.code, 0);
    let (entry_bytes, start) = (log_end() - start, log_end());
    assert!(entry_bytes > QUEUES_MAX as u64);

    // The state keeps every outcome that the slave has not received.
    group.links.hold_responses();
    for _ in 0..40 {
        admin.ask(RESET, &reset, "").await;
    }
    sleep(ms(100)).await;
    let outcomes = (log_end() - start + entry_bytes / 2) / entry_bytes;
    let bytes = outcomes as usize * QUEUES_MAX as usize * size_of::<(i32, i64)>();
    assert!(
        (1..=2 << 20).contains(&bytes),
        "the state keeps {outcomes} outcomes of one connection"
    );

    let (mut producer, (send, body)) =
        (group.follower.client(), valid(code::SEND_MESSAGE).unwrap());
    producer.ask(code::SEND_MESSAGE, &send, &body).await;
    sleep(ms(20)).await;
    assert_eq!(
        store.queue_bounds("t", 0),
        Some((0, 1)),
        "another client waits behind the resets"
    );
    group.links.reset();
    for _ in 0..40 {
        let header = admin.frame().await.header;
        assert_eq!(header.code, 0, "{:?}", header.remark);
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn only_a_full_pop_holds_back_sends_and_only_until_its_response() {
    for (messages_max, pending) in [("2", 1), ("3", 0)] {
        let group = with_topic(Mode::DLedger, "").await;
        let pacer = &group.leader.node.routing.limits.pacer;
        let fields = [("attemptId", ""), ("maxMsgNums", messages_max)];
        let pop = with(code::POP_MESSAGE, &fields);
        // The first pop creates the offsets.
        pop.at(&group.leader).await;
        for tag in ["A", "B"] {
            group.leader.client().send("t", tag).await;
        }
        sleep(ms(200)).await;
        group.cut_input(&group.leader);
        let during_commit = async {
            sleep(ms(20)).await;
            assert_eq!(pacer.pending_pops(), pending, "at most {messages_max}");
        };
        tokio::join!(pop.at(&group.leader), during_commit);
        assert_eq!(pacer.pending_pops(), 0);
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_forwarded_query_ends_when_its_client_disconnects() {
    let group = with_topic(Mode::DLedger, "").await;
    let limits = &group.follower.node.routing.limits;
    let is_waiting = || limits.fill(Resource::QueuedReads) > 0.0;
    let mut admin = group.follower.client();
    let topic = [("topic", "t")];
    admin.call_ok(code::GET_TOPIC_STATS_INFO, &topic, "").await;

    group.links.hold_responses();
    admin.ask(code::GET_TOPIC_STATS_INFO, &topic, "").await;
    sleep(ms(50)).await;
    assert!(is_waiting());
    drop(admin);
    sleep(ms(50)).await;
    assert!(!is_waiting(), "the call to the leader is still open");
}
