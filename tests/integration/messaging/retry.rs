//! Messages that a consumer sends back. They are delayed, redelivered through the group's retry
//! topic, and finally moved to the dead-letter queue.

mod dead_letters;
mod kept_letters;

use tokio::time::Instant;

use super::assert_elapsed;
use super::semantics::send;
use crate::common::prelude::*;

const GROUP: &str = "givers_back";
const TOPIC: &str = "retries";
const PATIENCE: Duration = Duration::from_secs(30);

async fn first_of(connection: &Connection, topic: &str) -> Record {
    let pull = Pull::new(GROUP, topic, 0, 0);
    read_at_least(connection, pull, 1, PATIENCE).await.remove(0)
}

async fn single_broker() -> (Cluster, Connection) {
    let setup = Setup::single().with("messageDelayLevel", "1s");
    let cluster = setup.start(TOPIC, 1).await;
    let broker = cluster.connect_leader().await;
    (cluster, broker)
}

fn back(record: &Record, delay_level: i32) -> SendBack {
    SendBack {
        max_reconsume_times: Some(1),
        ..SendBack::new(GROUP, record, delay_level)
    }
}

#[apply(simulated)]
async fn a_message_sent_back_is_redelivered_and_finally_dead_lettered() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    subscribe(&leader, "c1", GROUP, TOPIC).await;
    let message = Message::new(TOPIC, 0, "given-back", &b"try again"[..]).with_tag("A");
    send(&leader, &message).await;
    let original = first_of(&leader, TOPIC).await;
    assert_eq!(original.reconsume_times, 0);

    let given = Instant::now();
    // Level 1 is one second.
    send_back(&leader, &back(&original, 1))
        .await
        .expect("an answer");
    let retry_topic = format!("%RETRY%{GROUP}");
    let again = first_of(&leader, &retry_topic).await;
    assert_elapsed(given, 1_000..=1_090);
    assert_eq!(again.body, original.body);
    assert_eq!(again.reconsume_times, 1);
    assert_eq!(again.property("RETRY_TOPIC"), Some(TOPIC));
    assert_eq!(again.property("TAGS"), Some("A"));
    let schedule = ["DELAY", "REAL_TOPIC", "REAL_QID"].map(|name| again.property(name));
    assert_eq!(schedule, ["1", &retry_topic, "0"].map(Some));

    // This consumer allows only one retry.
    send_back(&leader, &back(&again, 1))
        .await
        .expect("an answer");
    let dead = first_of(&leader, &format!("%DLQ%{GROUP}")).await;
    assert_eq!(dead.body, original.body);
    assert_eq!(dead.property("DELAY"), Some("0"));
    let retried = leader.max_offset(&retry_topic, 0).await;
    assert_eq!(retried, Ok(1), "not tried again");

    let nowhere = SendBack {
        position: original.position + 1,
        ..back(&original, 1)
    };
    assert!(send_back(&leader, &nowhere).await.is_err());
}

/// Requires that a send-back fails with an error for Java, and with a timeout for Go.
async fn assert_fails_visibly(to: &Connection, mut request: Frame) {
    let limit = Duration::from_secs(5);
    let response = to.request_within(request.clone(), limit).await;
    assert_ne!(response.unwrap().code, code::SUCCESS);
    request.is_from_go = true;
    let response = to.request_within(request, limit).await;
    assert!(
        response.is_err(),
        "the client skips the message: {response:?}"
    );
}

#[apply(simulated)]
async fn a_go_client_gets_a_response_only_if_its_send_back_is_stored() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.leader().await;
    let followers = cluster.followers().await;
    let to = cluster.connect(leader).await;
    send(&to, &Message::new(TOPIC, 0, "failed", "body")).await;
    let position = first_of(&to, TOPIC).await.position;
    let valid = Frame::request(code::SEND_BACK)
        .with("group", GROUP)
        .with("offset", position)
        .with("delayLevel", -1);
    for at in [leader, followers[0]] {
        let to = cluster.connect(at).await;
        for (field, value) in [
            ("offset", "1"),
            ("offset", "text"),
            ("originMsgId", "other"),
        ] {
            assert_fails_visibly(&to, valid.clone().with(field, value)).await;
        }
        let from_go = Frame {
            is_from_go: true,
            ..valid.clone()
        };
        to.call(from_go).await.unwrap();
    }
    assert_eq!(to.max_offset(&format!("%DLQ%{GROUP}"), 0).await, Ok(2));

    cluster.kill(&[leader, followers[1]]);
    assert_fails_visibly(&cluster.connect(followers[0]).await, valid).await;
}

#[apply(simulated)]
async fn a_delayed_retry_survives_a_failover() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    subscribe(&leader, "c1", GROUP, TOPIC).await;
    send(&leader, &Message::new(TOPIC, 0, "delayed", &b"later"[..])).await;
    let original = first_of(&leader, TOPIC).await;
    send_back(&leader, &back(&original, 2))
        .await
        .expect("an answer");
    let dead = cluster.leader().await;
    cluster.kill(&[dead]);
    let retry_topic = format!("%RETRY%{GROUP}");
    let next = cluster.connect_leader().await;
    let again = first_of(&next, &retry_topic).await;
    assert_eq!((again.reconsume_times, &again.body), (1, &original.body));
    cluster.restart_dead().await;
    let leader = cluster.connect_leader().await;
    assert_eq!(leader.max_offset(&retry_topic, 0).await, Ok(1), "once");
}

#[apply(simulated)]
async fn delayed_and_timer_messages_keep_their_scheduling_properties() {
    let (_cluster, broker) = single_broker().await;
    for name in ["DELAY", "TIMER_DELAY_MS"] {
        let message = Message::new(TOPIC, 0, name, "body").with_property(name, "1");
        send(&broker, &message).await;
    }
    for record in read_at_least(&broker, Pull::new(GROUP, TOPIC, 0, 0), 2, PATIENCE).await {
        let names = [record.key().expect("a key"), "REAL_TOPIC", "REAL_QID"];
        let values = names.map(|name| record.property(name));
        assert_eq!(values, ["1", TOPIC, "0"].map(Some));
    }
}

/// Sends ever larger properties in a binary search, and returns the largest accepted message.
async fn largest_message(broker: &Connection, in_batch: bool) -> Record {
    let (mut accepted, mut rejected, mut offset) = (29_000, 32_700, None);
    let options = SendOptions::default();
    while rejected - accepted > 1 {
        let bytes = usize::midpoint(accepted, rejected);
        // The test clusters deduplicate sends by their keys.
        let key = format!("{in_batch}-{bytes}");
        let message = Message::new(TOPIC, 0, &key, "body").with_property("p", &"x".repeat(bytes));
        let outcome = if in_batch {
            send_batch(broker, &[message], &options).await
        } else {
            broker.send(&message, &options).await
        };
        match outcome.stored() {
            Some(stored) => (accepted, offset) = (bytes, Some(stored.offset)),
            None => rejected = bytes,
        }
    }
    let pull = Pull::new(GROUP, TOPIC, 0, offset.expect("an accepted message"));
    let largest = read_at_least(broker, pull, 1, PATIENCE).await.remove(0);
    assert_eq!(largest.property("p").map(str::len), Some(accepted));
    largest
}

#[apply(simulated)]
async fn the_largest_accepted_message_can_be_retried_and_dead_lettered() {
    let (_cluster, broker) = single_broker().await;
    for (in_batch, letter) in [(false, "s"), (true, "b")] {
        let original = largest_message(&broker, in_batch).await;
        // The longest group name gives the longest names of the retry and dead-letter topics.
        let group = letter.repeat(120);
        let (retry_topic, dlq_topic) = (format!("%RETRY%{group}"), format!("%DLQ%{group}"));
        let mut record = original.clone();
        for topic in [&retry_topic, &dlq_topic] {
            let request = SendBack {
                group: group.clone(),
                ..back(&record, 1)
            };
            assert_eq!(send_back(&broker, &request).await, Ok(()), "to {topic}");
            record = first_of(&broker, topic).await;
            assert_eq!(record.property("p"), original.property("p"));
        }

        // Java's orderly consumer sends a copy with its own properties instead of request 36.
        let mut copy = Message::new(&retry_topic, 0, "k", "body");
        for (name, value) in [
            ("p", original.property("p").expect("the padding")),
            ("RETRY_TOPIC", TOPIC),
            ("ORIGIN_MESSAGE_ID", "7F00000100006537000000000000182C"),
            ("MIN_OFFSET", "0"),
            ("MAX_OFFSET", "1000000"),
            ("CONSUME_START_TIME", "1800000000000"),
            ("DELAY", "3"),
        ] {
            copy = copy.with_property(name, value);
        }
        send(&broker, &copy).await;
    }
}
