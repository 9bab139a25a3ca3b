//! Transactions, timer messages and POP, as clients observe them. The chaos scenarios cover these
//! message types under failover.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorumlog_drills::wire::decode_records;
use quorumlog_protocol::codes::request;
use tokio::time::Instant;

use super::assert_elapsed;
use super::pop::pop;
use crate::common::prelude::*;

const TOPIC: &str = "kinds";
const GROUP: &str = "g";
const PATIENCE: Duration = Duration::from_secs(30);
const LONG: Duration = Duration::from_secs(600);

async fn single(setup: Setup, queues: i32) -> (Cluster, Connection) {
    let cluster = Setup { nodes: 1, ..setup }.start(TOPIC, queues).await;
    let to = cluster.connect_leader().await.with_timeout(2 * PATIENCE);
    (cluster, to)
}

fn message(key: &str) -> Message {
    Message::new(TOPIC, -1, key, key.to_owned())
}

async fn send(to: &Connection, message: Message) -> Frame {
    call_ok(to, send_request(&message)).await
}

fn long_poll_pop(messages: usize) -> Frame {
    Frame::pop(GROUP, TOPIC, messages, LONG).with("pollTime", PATIENCE.as_millis())
}

/// Waits for the topic and its first message.
async fn read(to: &Connection, topic: &str) -> Vec<Record> {
    read_at_least(to, Pull::new(GROUP, topic, 0, 0), 1, PATIENCE).await
}

fn keys(records: &[Record]) -> Vec<&str> {
    records.iter().filter_map(Record::key).collect()
}

#[apply(simulated)]
async fn a_transaction_ends_once_and_an_abandoned_transaction_is_kept() {
    let setup = Setup::default()
        .with("transactionTimeOut", "1")
        .with("transactionCheckInterval", "1")
        .with("transactionCheckMax", "2");
    let (_cluster, to) = single(setup, 1).await;
    let committed = send(&to, message("committed").half(GROUP)).await;
    let rolled_back = send(&to, message("rolled-back").half(GROUP)).await;
    send(&to, message("open").half(GROUP)).await;
    assert_eq!(
        code_of(&to, committed.end_transaction("other", true)).await,
        1
    );
    assert_eq!(to.max_offset(TOPIC, 0).await, Ok(0));
    for (sent, commits) in [(&committed, true), (&rolled_back, false)] {
        assert_eq!(code_of(&to, sent.end_transaction(GROUP, commits)).await, 0);
        assert_eq!(
            code_of(&to, sent.end_transaction(GROUP, !commits)).await,
            604
        );
    }
    for (key, offsets) in [
        ("committed", vec![0]),
        ("rolled-back", vec![]),
        ("open", vec![i64::MAX]),
    ] {
        let found = to.query_messages(TOPIC, key).await.unwrap();
        assert_eq!(
            Vec::from_iter(found.iter().map(|record| record.offset)),
            offsets,
            "{key}"
        );
    }
    to.heartbeat("producer", &[GROUP], &[]).await.unwrap();
    for times in ["1", "2"] {
        let check = decode_records(to.server_request(PATIENCE).await.unwrap().body)
            .unwrap()
            .remove(0);
        assert_eq!((&*check.topic, check.key()), (TOPIC, Some("open")));
        assert_eq!(check.property("TRANSACTION_CHECK_TIMES"), Some(times));
    }
    let kept = read(&to, "TRANS_CHECK_MAX_TIME_TOPIC").await;
    assert_eq!(
        (kept[0].key(), kept[0].property("REAL_TOPIC")),
        (Some("open"), Some(TOPIC))
    );
    assert_eq!(keys(&read(&to, TOPIC).await), ["committed"]);
}

#[apply(simulated)]
async fn a_timer_can_be_recalled_until_it_is_delivered() {
    let (_cluster, to) = single(Setup::default().with("recallMessageEnable", "true"), 1).await;
    let far = || message("far").with_property("TIMER_DELAY_SEC", "600");
    let recalled = send(&to, far()).await;
    send(&to, far()).await;
    let begun = Instant::now();
    let near = send(&to, message("near").with_property("TIMER_DELAY_MS", "300")).await;
    assert_eq!(keys(&read(&to, TOPIC).await), ["near"]);
    assert_elapsed(begun, 300..=380);
    assert_eq!(code_of(&to, near.recall(TOPIC)).await, 604);
    for _ in 0..2 {
        assert_eq!(code_of(&to, recalled.recall(TOPIC)).await, 0);
        assert_eq!(to.query_messages(TOPIC, "far").await.unwrap().len(), 1);
    }
}

#[apply(simulated)]
async fn each_of_200_waiting_pops_gets_one_message() {
    let (_cluster, to) = single(Setup::default(), 4).await;
    let pops = join_all((0..200).map(|_| pop(&to, long_poll_pop(1))));
    let sends = join_all((0..200).map(|number| send(&to, message(&number.to_string()))));
    let popped = tokio::join!(pops, sends).0.concat();
    assert_eq!(
        BTreeSet::from_iter(popped.iter().map(|popped| popped.record.key())).len(),
        200
    );
    for code in join_all(
        popped
            .iter()
            .map(|popped| code_of(&to, popped.acknowledge())),
    )
    .await
    {
        assert_eq!(code, 0);
    }
    for queue in 0..4 {
        assert_eq!(
            to.consumer_offset(GROUP, TOPIC, queue).await,
            to.max_offset(TOPIC, queue).await.map(Some)
        );
    }
}

#[apply(simulated)]
async fn an_orderly_pop_waits_for_the_previous_message() {
    let (_cluster, to) = single(Setup::default(), 1).await;
    for (key, tag) in [("first", "A"), ("filtered", "B"), ("second", "A")] {
        send(&to, message(key).with_tag(tag)).await;
    }
    let orderly = || long_poll_pop(1).with("order", true).with("exp", "A");
    let first = pop(&to, orderly()).await.remove(0);
    assert!(pop(&to, orderly().with("pollTime", 0)).await.is_empty());
    let (again, _) = tokio::join!(
        pop(&to, orderly()),
        code_of(&to, first.hide_for(Duration::from_millis(50)))
    );
    assert_eq!(
        (again[0].record.key(), again[0].record.reconsume_times),
        (Some("first"), 1)
    );
    assert_eq!(code_of(&to, first.acknowledge()).await, 208);
    let ack = json!({"c": GROUP, "t": TOPIC, "q": 0, "pt": again[0].pop_ms, "so": 0, "b": "AQ=="});
    let batch = json!({"acks": [ack]});
    let (second, _) = tokio::join!(
        pop(&to, orderly()),
        code_of(
            &to,
            Frame::request(request::BATCH_ACK_MESSAGE).with_body(batch.to_string())
        )
    );
    assert_eq!(second[0].record.key(), Some("second"));
}

#[apply(simulated)]
async fn an_offset_beyond_the_end_and_an_old_receipt_hide_no_message() {
    let (_cluster, to) = single(Setup::default(), 1).await;
    let at_once = || long_poll_pop(1).with("pollTime", 0);
    pop(&to, at_once()).await;
    to.commit_offset(GROUP, TOPIC, 0, 4).await.unwrap();
    assert!(pop(&to, at_once()).await.is_empty());
    let passed_on = message("next").with_property("POP_CK", "0 1 1 0 0 b 0 7");
    send_batch(&to, &[passed_on], &SendOptions::default()).await;
    let record = pop(&to, at_once()).await.remove(0).record;
    assert_eq!(
        (record.key(), record.property("POP_CK")),
        (Some("next"), None)
    );
}

#[apply(simulated)]
async fn a_pop_that_predates_a_new_queue_does_not_block_later_pops() {
    let (cluster, to) = single(Setup::default(), 1).await;
    pop(&to, long_poll_pop(1).with("pollTime", 0)).await;
    let later = async {
        cluster.create_topic(TOPIC, 2).await;
        pop(&to, long_poll_pop(1).with("pollTime", 0)).await;
        let sent = send(
            &to,
            Message {
                queue: 1,
                ..message("new")
            },
        );
        tokio::join!(pop(&to, long_poll_pop(1).with("pollTime", 10_000)), sent).0
    };
    let (earlier, later) = tokio::join!(pop(&to, long_poll_pop(1)), later);
    assert_eq!(earlier.len() + later.len(), 1);
}
