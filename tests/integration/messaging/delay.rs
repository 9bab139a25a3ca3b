//! Delayed messages: bursts, changed delay levels, and changed topics.

use futures_util::future::join_all;
use tokio::time::Instant;

use super::assert_elapsed;
use super::semantics::send;
use crate::common::prelude::*;

const TOPIC: &str = "delayed";
const PATIENCE: Duration = Duration::from_secs(30);

fn setup(levels: &str) -> Setup {
    Setup::single().with("messageDelayLevel", levels)
}

fn message(key: &str, level: u32) -> Message {
    Message::new(TOPIC, 0, key, key.to_owned()).with_property("DELAY", &level.to_string())
}

/// Delivery must not be limited to one batch per polling interval.
#[apply(simulated)]
async fn a_burst_of_due_messages_is_delivered_promptly() {
    // Six batches, which would take five more intervals of 50 ms.
    const MESSAGES: i64 = 3_000;
    let cluster = setup("1s").start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    put(&leader, &message("first", 1)).await;
    let begun = Instant::now();
    for first in (0..MESSAGES).step_by(1_000) {
        let send = async |number| send(&leader, &message(&format!("m{number}"), 1)).await;
        join_all((first..first + 1_000).map(send)).await;
    }
    let is_delivered = async || leader.max_offset(TOPIC, 0).await == Ok(1 + MESSAGES);
    until("all messages are delivered", is_delivered).await;
    assert_elapsed(begun, 1_000..=1_150);
}

/// Restarts the only node with different delay levels.
async fn restart_with(cluster: &mut Cluster, levels: &str) -> Connection {
    let line = format!("messageDelayLevel={levels}");
    cluster.restart_with(0, &line).await;
    cluster.connect_leader().await
}

#[apply(simulated)]
async fn delay_levels_can_be_added_and_removed() {
    let mut cluster = setup("1s 10m").start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    put(&leader, &message("of a level that goes", 2)).await;

    let leader = restart_with(&mut cluster, "1s 10m 1s").await;
    put(&leader, &message("of a new level", 3)).await;
    let first = read_at_least(&leader, Pull::new("g", TOPIC, 0, 0), 1, PATIENCE).await;
    assert_eq!(first[0].key(), Some("of a new level"));

    let leader = restart_with(&mut cluster, "1s").await;
    let second = read_at_least(&leader, Pull::new("g", TOPIC, 0, 1), 1, PATIENCE).await;
    assert_eq!(second[0].key(), Some("of a level that goes"));
}

/// Topics are shrunk, deleted or recreated while delayed messages for them are pending.
#[apply(simulated)]
async fn no_delayed_message_is_lost_with_its_queue_or_topic() {
    let mut cluster = Cluster::start_with(setup("1s 10m")).await;
    let leader = cluster.connect_leader().await;
    let later = |topic: &str, queue| {
        let message = Message::new(topic, queue, topic, topic.to_owned());
        message.with_property("DELAY", "2")
    };
    for topic in ["shrunk", "made-again", "deleted"] {
        cluster.create_topic(topic, 8).await;
        put(&leader, &later(topic, 7)).await;
    }
    leader
        .create_topic(&Topic::new("shrunk", 2))
        .await
        .expect("a smaller topic");
    for topic in ["made-again", "deleted"] {
        leader
            .delete_topic(topic)
            .await
            .expect("the topic is deleted");
    }
    cluster.create_topic("made-again", 1).await;
    // The messages become due only now, when their level is removed.
    let leader = restart_with(&mut cluster, "1s").await;
    for (topic, place, queue) in [
        ("shrunk", "shrunk", 1),
        ("made-again", "made-again", 0),
        ("deleted", "rmq_sys_TOPIC_DELETED_BEFORE_DELIVERY", 0),
    ] {
        let came = read_at_least(&leader, Pull::new("g", place, queue, 0), 1, PATIENCE).await;
        assert_eq!(came[0].key(), Some(topic));
    }
}

/// Running consumers continue with the offsets of the deleted topic.
#[apply(simulated)]
async fn running_consumers_receive_all_messages_of_a_recreated_topic() {
    let cluster = Cluster::start_with(setup("1s")).await;
    let leader = cluster.connect_leader().await;
    let message = |key: &str| Message::new("renewed", 0, key, key.to_owned());
    cluster.create_topic("renewed", 1).await;
    for key in ["a", "b", "c"] {
        put(&leader, &message(key)).await;
    }
    let old = read_at_least(&leader, Pull::new("g", "renewed", 0, 0), 3, PATIENCE).await;
    leader
        .delete_topic("renewed")
        .await
        .expect("the topic is deleted");
    cluster.create_topic("renewed", 1).await;
    for key in ["d", "e"] {
        put(&leader, &message(key)).await;
    }
    let next = Pull::new("g", "renewed", 0, old.len() as i64);
    let new = read_at_least(&leader, next, 2, PATIENCE).await;
    let keys: Vec<_> = new.iter().filter_map(|record| record.key()).collect();
    assert_eq!(keys, ["d", "e"]);
}
