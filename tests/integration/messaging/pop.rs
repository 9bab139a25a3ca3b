//! POP retries, dead letters, lag, receipts and the bound on messages in flight.

use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::future::join_all;
use quorumlog_drills::wire::Popped;

use super::retention::{KEYS, displace};
use crate::common::prelude::*;

const TOPIC: &str = "t";
const GROUP: &str = "g";
const PATIENCE: Duration = Duration::from_secs(30);
const LONG: Duration = Duration::from_secs(3_600);
const GET_CONSUME_STATS: i32 = 208;
const UPDATE_GROUP: i32 = 200;
const RESET_OFFSET: i32 = 222;
const BATCH_ACK: i32 = 200_151;

async fn start(setup: Setup, queues: i32) -> (Cluster, Connection) {
    let cluster = setup.start(TOPIC, queues).await;
    let to = cluster.connect_leader().await.with_timeout(2 * PATIENCE);
    (cluster, to)
}

/// Sends messages to a queue. Their keys are the given numbers.
async fn fill(to: &Connection, queue: i32, numbers: std::ops::Range<usize>) {
    let message = |number: usize| Message::new(TOPIC, queue, &number.to_string(), "body");
    for first in numbers.clone().step_by(1_000) {
        let batch = Vec::from_iter((first..numbers.end.min(first + 1_000)).map(message));
        let sent = send_batch(to, &batch, &SendOptions::default()).await;
        assert!(sent.stored().is_some(), "{sent:?}");
    }
}

/// Builds a pop that returns immediately, and whose messages stay invisible during the test.
fn now() -> Frame {
    Frame::pop(GROUP, TOPIC, 32, LONG)
}

fn waiting() -> Frame {
    now().with("pollTime", PATIENCE.as_millis())
}

pub(super) async fn pop(to: &Connection, request: Frame) -> Vec<Popped> {
    let reply = to.request(request).await.unwrap();
    assert!(matches!(reply.code, 0 | 210), "{reply:?}");
    reply.popped(GROUP).unwrap()
}

/// Returns the key and the reconsume count of each message.
fn keys(popped: &[Popped]) -> Vec<(&str, i32)> {
    let records = popped.iter().map(|popped| &popped.record);
    let keys = records.map(|record| (record.key().unwrap(), record.reconsume_times));
    keys.collect()
}

async fn call_all(to: &Connection, requests: impl Iterator<Item = Frame>) {
    for reply in join_all(requests.map(|request| to.call(request))).await {
        reply.unwrap();
    }
}

/// Ends the invisible time of a message.
async fn fail(to: &Connection, popped: &Popped) {
    to.call(popped.hide_for(Duration::ZERO)).await.unwrap();
}

/// Returns the group's lag in the topic, as `mqadmin consumerProgress` computes it.
async fn lag(to: &Connection) -> i64 {
    let request = Frame::request(GET_CONSUME_STATS).with("consumerGroup", GROUP);
    let reply = to.call(request.with("topic", TOPIC)).await.unwrap();
    let text = String::from_utf8_lossy(&reply.body);
    let sum = |field: &str| -> i64 {
        let numbers = text
            .split(field)
            .skip(1)
            .map(|rest| rest.split([',', '}']).next());
        numbers
            .map(|text| text.unwrap().parse::<i64>().unwrap())
            .sum()
    };
    sum("\"brokerOffset\":") - sum("\"consumerOffset\":")
}

#[apply(simulated)]
async fn a_message_in_flight_survives_the_deletion_of_its_segment() {
    let setup = Setup::single().with_all(&KEYS);
    let setup = setup.with("brokerDeduplication", "false");
    let (_cluster, to) = start(setup.with("fileReservedBytes", "8388608"), 1).await;
    fill(&to, 0, 0..2).await;
    let popped = pop(&to, now()).await;
    to.call(popped[1].acknowledge()).await.unwrap();
    displace(&to).await;
    let again = pop(&to, now()).await;
    assert_eq!(keys(&again), [("0", 0)], "no attempt has failed");
    fail(&to, &again[0]).await;
    assert_eq!(keys(&pop(&to, waiting()).await), [("0", 1)]);
}

#[apply(simulated)]
async fn one_failing_message_is_a_lag_of_one_and_follows_its_group_to_pull() {
    let (_cluster, to) = start(Setup::single(), 1).await;
    fill(&to, 0, 0..2_001).await;
    let failing = pop(&to, now().with("maxMsgNums", 1)).await.remove(0);
    while let good @ [_, ..] = &pop(&to, now()).await[..] {
        call_all(&to, good.iter().map(Popped::acknowledge)).await;
    }
    assert_eq!(lag(&to).await, 1);
    assert_eq!(to.consumer_offset(GROUP, TOPIC, 0).await, Ok(Some(2_001)));
    fail(&to, &failing).await;
    until("the retry is stored", async || {
        to.max_offset("%RETRY%g+t", 0).await == Ok(1)
    })
    .await;
    assert_eq!(lag(&to).await, 1);

    to.pull(&Pull::new(GROUP, TOPIC, 0, 2_001)).await.unwrap();
    let retries = read_at_least(&to, Pull::new(GROUP, "%RETRY%g", 0, 0), 1, PATIENCE).await;
    let retry = &retries[0];
    assert_eq!((retries.len(), retry.key()), (1, Some("0")));
    assert_eq!(retry.property("RETRY_TOPIC"), Some(TOPIC));
    assert_eq!((retry.reconsume_times, lag(&to).await), (1, 0));
}

/// Fails the first `count` messages of a topic as a pull consumer does.
async fn send_all_back(to: &Connection, topic: &str, count: i64) {
    let pulled = to.pull_up_to(Pull::new(GROUP, topic, 0, 0), count).await;
    for record in pulled.unwrap() {
        send_back(to, &SendBack::new(GROUP, &record, 1))
            .await
            .unwrap();
    }
    to.commit_offset(GROUP, topic, 0, count).await.unwrap();
}

#[apply(simulated)]
async fn the_retries_of_a_stopped_pull_consumer_follow_its_group_to_pop_once() {
    let (mut cluster, to) = start(Setup::default(), 1).await;
    cluster.create_topic("pulled", 1).await;
    fill(&to, 0, 0..40).await;
    put(&to, &Message::new("pulled", 0, "other", "body")).await;
    send_all_back(&to, TOPIC, 40).await;
    send_all_back(&to, "pulled", 1).await;
    assert!(
        pop(&to, waiting()).await.is_empty(),
        "a pull may still come"
    );
    let mut retries = pop(&to, waiting().with("maxMsgNums", 1)).await;
    // The leader dies while it moves the retries.
    cluster.kill(&[cluster.leader().await]);
    let to = cluster.connect_leader().await.with_timeout(2 * PATIENCE);
    while let more @ [_, ..] = &pop(&to, waiting()).await[..] {
        retries.extend_from_slice(more);
    }
    let wanted: Vec<_> = (0..40).map(|number| number.to_string()).collect();
    assert_eq!(
        keys(&retries),
        Vec::from_iter(wanted.iter().map(|key| (&**key, 1)))
    );
    let offset = to.consumer_offset(GROUP, "%RETRY%g", 0).await;
    assert_eq!(offset, Ok(Some(40)), "I-72 a retry of a pulled topic stays");
}

#[apply(simulated)]
async fn a_retry_of_a_deleted_topic_becomes_a_dead_letter_and_holds_up_no_other() {
    let (cluster, to) = start(Setup::single(), 1).await;
    cluster.create_topic("deleted", 1).await;
    put(&to, &Message::new("deleted", 0, "other", "body")).await;
    fill(&to, 0, 0..1).await;
    send_all_back(&to, "deleted", 1).await;
    send_all_back(&to, TOPIC, 1).await;
    to.delete_topic("deleted").await.unwrap();
    assert!(pop(&to, waiting()).await.is_empty());
    assert_eq!(keys(&pop_moved_retries(&to).await), [("0", 1)]);
    assert_eq!(to.max_offset("%DLQ%g", 0).await, Ok(1));
}

/// Leaves 120 retries of a pull consumer in three queues, and lets the group pop.
async fn start_with_three_retry_queues() -> (Cluster, Connection) {
    let (cluster, to) = start(Setup::default(), 1).await;
    let group = json!({"groupName": GROUP, "retryQueueNums": 3});
    let update = Frame::request(UPDATE_GROUP).with_body(group.to_string());
    call_ok(&to, update).await;
    fill(&to, 0, 0..120).await;
    send_all_back(&to, TOPIC, 120).await;
    assert!(pop(&to, waiting()).await.is_empty());
    (cluster, to)
}

async fn pop_moved_retries(to: &Connection) -> Vec<Popped> {
    sleep(3 * PATIENCE).await;
    let mut retries = Vec::new();
    while let more @ [_, ..] = &pop(to, now()).await[..] {
        retries.extend_from_slice(more);
    }
    retries
}

#[apply(simulated)]
async fn the_retries_of_every_queue_follow_their_group_through_a_failover() {
    let (mut cluster, to) = start_with_three_retry_queues().await;
    let mut retries = pop(&to, waiting().with("maxMsgNums", 1)).await;
    cluster.kill(&[cluster.leader().await]);
    let to = cluster.connect_leader().await.with_timeout(2 * PATIENCE);
    retries.extend(pop_moved_retries(&to).await);
    let distinct = BTreeSet::from_iter(keys(&retries));
    assert_eq!(distinct.len(), 120, "I-72 every retry follows");
    assert!(retries.len() <= 120 + 32, "only one round is repeated");
}

#[apply(simulated)]
async fn the_retries_of_every_queue_follow_their_group_once_after_each_reset() {
    let (_cluster, to) = start_with_three_retry_queues().await;
    assert_eq!(pop_moved_retries(&to).await.len(), 120);
    let in_second_queue = to.max_offset("%RETRY%g", 1).await.unwrap();
    let reset = Frame::request(RESET_OFFSET)
        .with("topic", "%RETRY%g")
        .with("group", GROUP)
        .with("timestamp", 0)
        .with("queueId", 1)
        .with("offset", 0);
    call_ok(&to, reset).await;
    let again = pop_moved_retries(&to).await.len() as i64;
    assert_eq!(again, in_second_queue, "I-72 a reset repeats a retry once");
}

#[apply(simulated)]
async fn retries_stay_while_a_consumer_pulls_them() {
    let (cluster, to) = start(Setup::single(), 1).await;
    fill(&to, 0, 0..3).await;
    send_all_back(&to, TOPIC, 3).await;
    let slow = cluster.connect_leader().await;
    let subscription = [Consumer::new(GROUP, "%RETRY%g", "*", 1)];
    for _ in 0..3 {
        slow.heartbeat("slow", &[], &subscription).await.unwrap();
        let moved = pop(&to, waiting()).await;
        assert!(moved.is_empty(), "I-72 a pulled retry stays");
        slow.commit_offset(GROUP, "%RETRY%g", 0, 1).await.unwrap();
    }
    drop(slow);
    sleep(PATIENCE).await;
    assert_eq!(keys(&pop(&to, now()).await), [("1", 1), ("2", 1)]);
}

#[apply(simulated)]
async fn a_retry_ignores_the_filter_and_is_acknowledged_in_a_batch() {
    let (_cluster, to) = start(Setup::single(), 2).await;
    fill(&to, 1, 0..1).await;
    let first = pop(&to, now()).await.remove(0);
    fail(&to, &first).await;
    let request = waiting().with("exp", "other").with("queueId", 1);
    let reply = to.call(request).await.unwrap();
    assert_eq!(reply.ext["msgOffsetInfo"], "1 0 0");
    let retry = reply.popped(GROUP).unwrap().remove(0);
    assert_eq!(retry.record.topic, "%RETRY%g_t");
    let first_pop_ms = first.pop_ms.to_string();
    assert_eq!(retry.record.property("1ST_POP_TIME"), Some(&*first_pop_ms));
    let ack =
        json!({"c": GROUP, "t": TOPIC, "r": "1", "q": 0, "pt": retry.pop_ms, "so": 0, "b": "AQ=="});
    let batch = Frame::request(BATCH_ACK).with_body(json!({"acks": [ack]}).to_string());
    to.call(batch).await.unwrap();
    assert_eq!(lag(&to).await, 0);
    let direct = to.request(now().with("topic", "%RETRY%g+t")).await;
    assert_eq!(direct.unwrap().code, 29);
}

#[apply(simulated)]
async fn an_acknowledgement_fails_after_the_retry_and_can_be_repeated_otherwise() {
    let (_cluster, to) = start(Setup::single(), 1).await;
    fill(&to, 0, 0..1).await;
    let first = pop(&to, now()).await.remove(0);
    fail(&to, &first).await;
    let retry = pop(&to, waiting()).await.remove(0);
    for _ in 0..2 {
        assert_eq!(code_of(&to, first.acknowledge()).await, 208);
        to.call(retry.acknowledge()).await.unwrap();
    }
}

#[apply(simulated)]
async fn the_broker_dead_letters_a_message_whose_attempts_are_used_up() {
    for orderly in [false, true] {
        let (_cluster, to) = start(Setup::single(), 1).await;
        let group = json!({"groupName": GROUP, "retryMaxTimes": 2});
        let update = Frame::request(UPDATE_GROUP).with_body(group.to_string());
        to.call(update).await.unwrap();
        fill(&to, 0, 0..1).await;
        let next = || waiting().with("order", orderly);
        for attempt in 0..3 {
            let popped = pop(&to, next()).await;
            assert_eq!(keys(&popped), [("0", attempt)]);
            fail(&to, &popped[0]).await;
        }
        let dead = read_at_least(&to, Pull::new("reader", "%DLQ%g", 0, 0), 1, PATIENCE).await;
        assert_eq!(dead[0].property("DLQ_ORIGIN_TOPIC"), Some(TOPIC));
        assert_eq!(lag(&to).await, 0);
        fill(&to, 0, 1..2).await;
        assert_eq!(keys(&pop(&to, next()).await), [("1", 0)]);
    }
}

#[apply(simulated)]
async fn an_orderly_retry_repeats_the_messages_after_the_unacknowledged_one() {
    let (_cluster, to) = start(Setup::single(), 1).await;
    fill(&to, 0, 0..3).await;
    let popped = pop(&to, now().with("order", true)).await;
    call_all(&to, popped[1..].iter().map(Popped::acknowledge)).await;
    fail(&to, &popped[0]).await;
    let again = pop(&to, waiting().with("order", true)).await;
    assert_eq!(keys(&again), [("0", 1), ("1", 0), ("2", 0)]);
}

#[apply(simulated)]
async fn a_repeated_attempt_gets_the_same_messages_from_any_queue() {
    for orderly in [true, false] {
        let (_cluster, to) = start(Setup::single(), 8).await;
        for queue in 0..8 {
            fill(&to, queue as i32, 2 * queue..2 * queue + 2).await;
        }
        let attempt = |id| {
            let request = now().with("maxMsgNums", 2).with("order", orderly);
            request.with("attemptId", id)
        };
        let first = pop(&to, attempt("a")).await;
        assert_ne!(keys(&pop(&to, attempt("b")).await), keys(&first));
        for _ in 0..8 {
            assert_eq!(keys(&pop(&to, attempt("a")).await), keys(&first));
        }
    }
}

#[apply(simulated)]
async fn a_repeated_attempt_gets_its_messages_while_it_waits_behind_other_pops() {
    let (_cluster, to) = start(Setup::single(), 1).await;
    // After this pop, a waiting pop needs no log write, so the pops wait in the order of arrival.
    assert!(pop(&to, now()).await.is_empty());
    let attempt = async |id, after_ms| {
        sleep(Duration::from_millis(after_ms)).await;
        pop(&to, waiting().with("order", true).with("attemptId", id)).await
    };
    let send = async {
        sleep(Duration::from_millis(900)).await;
        fill(&to, 0, 0..1).await;
    };
    let repeated = async { tokio::join!(attempt("a", 0), attempt("a", 600), send) };
    let (first, again, ()) = tokio::select! {
        both = repeated => both,
        other = attempt("other", 300) => panic!("the other pop ended first: {other:?}"),
    };
    assert_eq!([keys(&first), keys(&again)], [[("0", 0)]; 2]);
}

#[apply(simulated)]
async fn a_popped_dead_letter_has_new_attempts_and_does_not_return_to_its_topic() {
    let (_cluster, to) = start(Setup::single(), 1).await;
    let group = json!({"groupName": GROUP, "retryMaxTimes": 0});
    let update = Frame::request(UPDATE_GROUP).with_body(group.to_string());
    to.call(update).await.unwrap();
    fill(&to, 0, 0..1).await;
    fail(&to, &pop(&to, now()).await[0]).await;
    read_at_least(&to, Pull::new("reader", "%DLQ%g", 0, 0), 1, PATIENCE).await;
    let dead = || waiting().with("topic", "%DLQ%g");
    fail(&to, &pop(&to, dead()).await[0]).await;
    assert_eq!(keys(&pop(&to, dead()).await), [("0", 1)]);
    assert_eq!(to.max_offset("%DLQ%g", 0).await, Ok(1));
}

#[apply(simulated)]
async fn a_receipt_outlives_its_leader_and_its_queue() {
    let (mut cluster, to) = start(Setup::default(), 2).await;
    fill(&to, 1, 0..2).await;
    let popped = pop(&to, waiting()).await;
    let changed = to.call(popped[0].hide_for(LONG)).await.unwrap();
    assert_eq!(changed.number("popTime"), Some(popped[0].pop_ms));
    assert!(changed.number("invisibleTime") > Some(LONG.as_millis() as i64 - 10));
    cluster.create_topic(TOPIC, 1).await;
    cluster.kill(&[cluster.leader().await]);
    cluster.wait_serving().await;
    let to = cluster.connect_leader().await.with_timeout(2 * PATIENCE);
    to.call(popped[0].acknowledge()).await.unwrap();
    fail(&to, &popped[1]).await;
    assert_eq!(keys(&pop(&to, waiting()).await), [("1", 1)]);
    assert_eq!(lag(&to).await, 1);
}

#[apply(simulated)]
async fn a_forwarded_pop_ends_with_the_connection_of_its_client() {
    let (cluster, to) = start(Setup::default(), 1).await;
    let dying = cluster.connect_follower().await;
    // The leader initializes the group's offset when the pop arrives, before the pop waits.
    let has_arrived = until("the pop waits at the leader", async || {
        let query = Frame::request(code::QUERY_OFFSET).with("setZeroIfNotFound", false);
        let query = query.with("consumerGroup", GROUP).with("topic", TOPIC);
        to.call(query.with("queueId", 0)).await.is_ok()
    });
    tokio::select! {
        reply = dying.request_within(waiting(), PATIENCE) => panic!("{reply:?}"),
        () = has_arrived => {}
    }
    drop(dying);
    // The end of the connection needs one segment to the follower, and one to the leader.
    sleep(Duration::from_millis(10)).await;
    fill(&to, 0, 0..1).await;
    let popped = pop(&to, now().with("pollTime", 5_000)).await;
    assert_eq!(keys(&popped), [("0", 0)]);
}

/// Returns whether `POP_FULL_SIZE` is set. The following tests then use 100,000 postponed messages
/// and a flood of a million, and check the peak memory. That needs `--release`.
fn is_full_size() -> bool {
    std::env::var_os("POP_FULL_SIZE").is_some()
}

#[apply(simulated)]
async fn postponed_messages_do_not_block_their_queue() {
    let postponed = if is_full_size() { 100_000 } else { 10_016 };
    let (_cluster, to) = start(Setup::single(), 1).await;
    fill(&to, 0, 0..postponed).await;
    let pops = futures_util::stream::iter(0..postponed.div_ceil(32));
    pops.for_each_concurrent(8, async |_| {
        let popped = pop(&to, waiting()).await;
        let postpone = |(at, popped): (u32, &Popped)| popped.hide_for(LONG + LONG / 32 * at);
        call_all(&to, (0..).zip(&popped).map(postpone)).await;
    })
    .await;
    fill(&to, 0, postponed..postponed + 1).await;
    assert_eq!(keys(&pop(&to, now()).await), [(&*postponed.to_string(), 0)]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_group_that_never_acknowledges_is_limited_and_others_continue() {
    let flood = if is_full_size() { 1_000_000 } else { 125_000 };
    let (cluster, to) = start(
        Setup::single().with("mappedFileSizeCommitLog", "16777216"),
        1,
    )
    .await;
    fill(&to, 0, 0..flood).await;
    let (mut received, before) = (0, cluster.resident(0));
    for _ in 0..flood / 32 {
        received += pop(&to, now()).await.len();
    }
    assert!(received.abs_diff(120_000) < 100, "{received}");
    let other = pop(&to, now().with("consumerGroup", "other")).await;
    assert_eq!(other.len(), 32);
    let (after, peak) = (cluster.resident(0), cluster.peak_resident(0));
    println!("resident bytes: {before} before the pops, {after} after them, at most {peak}");
    assert!(after < before + (32 << 20));
    assert!(!is_full_size() || peak < 100 << 20);

    // A checkpoint is written when a segment is full.
    let dir = cluster.store(0).join("checkpoint");
    let checkpoints = || {
        let files = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let files = files.filter(|file| file.path().extension().is_some_and(|end| end == "ckpt"));
        Vec::from_iter(files.filter_map(|file| Some(file.metadata().ok()?.len())))
    };
    let before = checkpoints().len();
    let large = Message::new(TOPIC, 0, "large", vec![7; 2 << 20]);
    until("a checkpoint is written", async || {
        send_once(&to, &large).await;
        checkpoints().len() > before
    })
    .await;
    let largest = checkpoints().into_iter().max().unwrap();
    println!("the largest checkpoint has {largest} bytes");
    assert!(largest < 8 << 20, "{largest} bytes");
}
