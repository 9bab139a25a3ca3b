//! Cancellation of timer messages with `TIMER_DEL_UNIQKEY`.

use quorumlog_drills::simulator::wall_ms;

use super::{TOPIC, keys_in, message, send, start, try_send};
use crate::common::prelude::*;

fn timer(key: &str, due_ms: i64) -> Message {
    message(key).with_property("TIMER_DELIVER_MS", &due_ms.to_string())
}

fn cancellation(named: &str, due_ms: i64) -> Message {
    timer("cancellation", due_ms).with_property("TIMER_DEL_UNIQKEY", named)
}

/// Sends 70 messages that have `key` more often than one lookup examines.
async fn hide(to: &Connection, key: &str) {
    let hiding = message("hiding").with_property("KEYS", &[key; 15].join(" "));
    let sent = send_batch(to, &vec![hiding; 70], &SendOptions::default()).await;
    assert!(sent.stored().is_some(), "{sent:?}");
}

#[apply(simulated)]
async fn a_cancellation_removes_only_the_timers_with_its_topic_key_and_time() {
    let (cluster, to) = start(1, &[]).await;
    cluster.create_topic("other", 1).await;
    let due_ms = wall_ms() + 3_600_000;
    for key in ["retried", "retried", "prefixed", "later", "unnamed"] {
        send(&to, timer(key, due_ms)).await;
    }
    let topic = "other".to_owned();
    send(
        &to,
        Message {
            topic,
            ..timer("retried", due_ms)
        },
    )
    .await;
    for (named, due_ms) in [
        ("retried", due_ms),
        ("t+prefixed", due_ms + 999),
        ("later", due_ms - 1_000),
        ("unknown", due_ms),
    ] {
        send(&to, cancellation(named, due_ms)).await;
    }
    let count = async |topic, key| to.query_messages(topic, key).await.unwrap().len();
    until("the cancellations are processed", async || {
        count(TOPIC, "cancellation").await == 0
    })
    .await;
    for (key, left) in [
        ("retried", 0),
        ("prefixed", 0),
        ("later", 1),
        ("unnamed", 1),
    ] {
        assert_eq!(count(TOPIC, key).await, left, "{key}");
    }
    assert_eq!(count("other", "retried").await, 1);
    let untimed = message("untimed").with_property("TIMER_DEL_UNIQKEY", "later");
    for invalid in [untimed, cancellation("later", 1)] {
        assert_eq!(try_send(&to, invalid).await.code, 13);
    }
    assert_eq!(to.max_offset(TOPIC, 0).await, Ok(0));
}

#[apply(simulated)]
async fn a_cancellation_finds_its_timer_among_many_keys_and_spares_a_later_one() {
    let (_cluster, to) = start(1, &[("mappedFileSizeCommitLog", "1048576")]).await;
    let due_ms = wall_ms() + 3_600_000;
    send(&to, timer("timer", due_ms)).await;
    send(&to, Message::new(TOPIC, 0, "large", vec![7; 1 << 20])).await;
    let many = message("many").with_property("KEYS", &["key"; 16].join(" "));
    for _ in 0..2 {
        let sent = send_batch(&to, &vec![many.clone(); 550], &SendOptions::default()).await;
        assert!(sent.stored().is_some(), "{sent:?}");
    }
    send(&to, cancellation("timer", due_ms)).await;
    send(&to, cancellation("later", due_ms)).await;
    send(&to, timer("later", due_ms)).await;
    until("only the later timer is pending", async || {
        to.runtime_info().await.unwrap()["timerCongestNum"] == "1"
    })
    .await;
    assert_eq!(to.query_messages(TOPIC, "later").await.unwrap().len(), 1);
}

#[apply(simulated)]
async fn neither_a_cancelled_timer_nor_its_cancellation_is_delivered_by_the_next_leader() {
    // The leader dies before it has processed the cancellation, or afterwards.
    for killed_after_ms in [0, 500] {
        let (mut cluster, _) = start(3, &[]).await;
        let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
        let to = cluster.connect(follower).await;
        let due_ms = wall_ms() + 2_000;
        send(&to, timer("cancelled", due_ms)).await;
        send(&to, timer("kept", due_ms + 1)).await;
        send(&to, cancellation("cancelled", due_ms)).await;
        sleep(Duration::from_millis(killed_after_ms)).await;
        assert!(wall_ms() < due_ms, "the timers are due before the kill");
        cluster.kill(&[leader]);
        let to = cluster.connect_leader().await;
        until("no timer is pending", async || {
            to.runtime_info().await.unwrap()["timerCongestNum"] == "0"
        })
        .await;
        assert_eq!(keys_in(&to, TOPIC, 1).await, ["kept"]);
    }
}

#[apply(simulated)]
async fn a_cancellation_whose_lookup_is_incomplete_takes_effect_and_delays_no_timer() {
    let (_cluster, to) = start(1, &[]).await;
    let due_ms = wall_ms() + 5_000;
    send(&to, timer("hidden", due_ms)).await;
    hide(&to, "hidden").await;
    send(&to, cancellation("hidden", due_ms)).await;
    send(&to, timer("earlier", due_ms - 900)).await;
    send(&to, timer("later", due_ms + 1)).await;
    until("no timer is pending", async || {
        to.runtime_info().await.unwrap()["timerCongestNum"] == "0"
    })
    .await;
    let keys = keys_in(&to, TOPIC, 72).await;
    assert_eq!(keys[70..], ["earlier", "later"], "wrong timers delivered");
}

#[apply(simulated)]
async fn a_cancelled_timer_is_discarded_once_while_commits_stall() {
    const TIMERS: u64 = 100;
    const RECALL_BYTES_MAX: u64 = 40;
    let setup = Setup::of(3).with("brokerDeduplication", "false");
    let mut cluster = setup.with_slow_elections().start(TOPIC, 1).await;
    let (to, followers) = (cluster.connect_leader().await, cluster.followers().await);
    let due_ms = wall_ms() + 10_000;
    for _ in 0..TIMERS {
        send(&to, timer("hidden", due_ms)).await;
    }
    hide(&to, "hidden").await;
    send(&to, cancellation("hidden", due_ms)).await;
    sleep(Duration::from_millis(due_ms.abs_diff(wall_ms() + 100))).await;
    let log_end = async || {
        let info = to.runtime_info().await.unwrap();
        info["commitLogMaxOffset"].parse::<u64>().unwrap()
    };
    let before = log_end().await;
    followers.iter().for_each(|at| cluster.pause(*at));
    sleep(Duration::from_millis(450)).await;
    followers.iter().for_each(|at| cluster.resume(*at));
    until("no timer is pending", async || {
        to.runtime_info().await.unwrap()["timerCongestNum"] == "0"
    })
    .await;
    let written = log_end().await - before;
    assert!(written <= TIMERS * RECALL_BYTES_MAX, "{written} bytes");
}

#[apply(simulated)]
async fn batches_of_cancelled_timers_follow_each_other_without_a_pause() {
    let (_cluster, to) = start(1, &[]).await;
    let due_ms = wall_ms() + 5_000;
    // Each of these timers fills a batch, and a pause after each would add up to 750 ms.
    let large = Message::new(TOPIC, 0, "hidden", vec![7; 513 << 10]);
    let large = large.with_property("TIMER_DELIVER_MS", &due_ms.to_string());
    for _ in 0..16 {
        send(&to, large.clone()).await;
    }
    hide(&to, "hidden").await;
    send(&to, cancellation("hidden", due_ms)).await;
    send(&to, timer("later", due_ms + 1)).await;
    sleep(Duration::from_millis(due_ms.abs_diff(wall_ms()) + 500)).await;
    assert_eq!(to.max_offset(TOPIC, 0).await, Ok(71));
    assert_eq!(keys_in(&to, TOPIC, 71).await[70..], ["later"]);
}

#[apply(simulated)]
#[ignore = "makes 4,096 long lookups"]
async fn a_cancellation_takes_effect_behind_thousands_of_incomplete_lookups() {
    let (cluster, to) = start(1, &[]).await;
    let due_ms = wall_ms() + 300_000;
    send(&to, timer("kept", due_ms)).await;
    send(&to, timer("hidden", due_ms)).await;
    hide(&to, "hidden").await;
    hide(&to, "other").await;
    for _ in 0..4_100 {
        send(&to, cancellation("other", due_ms)).await;
    }
    send(&to, cancellation("hidden", due_ms)).await;
    sleep(Duration::from_millis(due_ms.abs_diff(wall_ms()))).await;
    let to = cluster.connect_leader().await;
    until("no timer is pending", async || {
        to.runtime_info().await.unwrap()["timerCongestNum"] == "0"
    })
    .await;
    assert_eq!(keys_in(&to, TOPIC, 141).await[140..], ["kept"]);
}
