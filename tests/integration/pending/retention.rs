//! Pending messages are copied out of deleted segments, and their total size is bounded.

use futures_util::future::join_all;
use quorumlog_drills::wire::decode_records;
use quorumlog_protocol::codes::request;
use tokio::time::Instant;

use super::{PATIENCE, TOPIC, keys_in, message, send, start, try_send};
use crate::common::prelude::*;
use crate::messaging::assert_elapsed;
use crate::messaging::retention::displace;

const SEGMENTS: (&str, &str) = ("mappedFileSizeCommitLog", "1048576");
const ROUNDS: (&str, &str) = ("cleanResourceInterval", "50");
const SMALL_LOG: (&str, &str) = ("fileReservedBytes", "1048576");

#[apply(simulated)]
async fn one_long_timer_does_not_stop_the_expiry_of_segments() {
    let hours = Vec::from_iter((0..24).map(|hour| format!("{hour:02}"))).join(";");
    let keys = [
        SEGMENTS,
        ROUNDS,
        ("fileReservedTime", "0"),
        ("deleteWhen", &hours),
        ("timerMaxDelaySec", "2592000"),
        ("recallMessageEnable", "true"),
    ];
    let (_cluster, to) = start(1, &keys).await;
    let timer = message("timer").with_property("TIMER_DELAY_SEC", "2505600");
    let timer = send(&to, timer).await;
    let due = async || {
        let found = to.query_messages(TOPIC, "timer").await.unwrap();
        Vec::from_iter(
            found
                .iter()
                .map(|record| record.property("TIMER_OUT_MS").map(str::to_owned)),
        )
    };
    let before = due().await;
    assert_eq!(before.len(), 1);
    displace(&to).await;
    displace(&to).await;
    assert_eq!(due().await, before);
    until_ok("the timer is recalled", async || {
        to.call(timer.recall(TOPIC)).await
    })
    .await;
    assert!(due().await.is_empty());
    to.call(timer.recall(TOPIC)).await.unwrap();
}

#[apply(simulated)]
async fn a_recall_finds_its_timer_among_large_moved_timers_with_the_same_key() {
    let keys = [
        SEGMENTS,
        ROUNDS,
        ("fileReservedBytes", "4194304"),
        ("recallMessageEnable", "true"),
    ];
    let (_cluster, to) = start(1, &keys).await;
    let timer =
        Message::new(TOPIC, 0, "same", vec![7; 600_000]).with_property("TIMER_DELAY_SEC", "600");
    let first = send(&to, timer.clone()).await;
    send(&to, timer).await;
    displace(&to).await;
    until_ok("the first timer is recalled", async || {
        to.call(first.recall(TOPIC)).await
    })
    .await;
    assert_eq!(to.query_messages(TOPIC, "same").await.unwrap().len(), 1);
}

#[apply(simulated)]
async fn a_moved_delayed_message_keeps_its_due_time() {
    let keys = [SEGMENTS, ROUNDS, SMALL_LOG, ("messageDelayLevel", "4s")];
    let (mut cluster, to) = start(1, &keys).await;
    let begun = Instant::now();
    send(&to, message("delayed").with_property("DELAY", "1")).await;
    displace(&to).await;
    // A message that had returned to its level would now wait for an hour.
    cluster.restart_with(0, "messageDelayLevel=1h").await;
    let to = cluster.connect_leader().await;
    until("the message is delivered", async || {
        to.max_offset(TOPIC, 0).await == Ok(1)
    })
    .await;
    assert_elapsed(begun, 4_000..=4_110);
}

#[apply(simulated)]
async fn a_moved_half_message_keeps_its_handle_and_check_count_across_a_leader_change() {
    let keys = [
        SEGMENTS,
        ROUNDS,
        SMALL_LOG,
        ("transactionTimeOut", "1"),
        ("transactionCheckInterval", "3600000"),
    ];
    let (mut cluster, to) = start(3, &keys).await;
    let checked = send(&to, message("checked").half("connected")).await;
    let unchecked = send(&to, message("unchecked").half("away")).await;
    let rolled_back = send(&to, message("rolled-back").half("away")).await;
    to.heartbeat("client", &["connected"], &[]).await.unwrap();
    let first = to.server_request(PATIENCE).await.unwrap();
    displace(&to).await;
    displace(&to).await;
    cluster.kill(&[cluster.leader().await]);
    cluster.restart_dead().await;

    let follower = cluster.connect_follower().await;
    call_ok(&follower, unchecked.end_transaction("away", true)).await;
    call_ok(&follower, rolled_back.end_transaction("away", false)).await;
    follower
        .heartbeat("client", &["connected"], &[])
        .await
        .unwrap();
    let sooner =
        Frame::request(request::UPDATE_BROKER_CONFIG).with_body("transactionCheckInterval=1000");
    follower.call(sooner).await.unwrap();
    let second = follower.server_request(PATIENCE).await.unwrap();
    for field in ["tranStateTableOffset", "commitLogOffset"] {
        assert_eq!(second.number(field), first.number(field), "{field}");
    }
    let record = decode_records(second.body).unwrap().remove(0);
    assert_eq!(record.property("TRANSACTION_CHECK_TIMES"), Some("2"));
    call_ok(&follower, checked.end_transaction("connected", true)).await;
    assert_eq!(keys_in(&follower, TOPIC, 2).await, ["unchecked", "checked"]);
}

#[apply(simulated)]
async fn the_limit_on_pending_bytes_covers_every_kind_and_leaves_room_for_the_others() {
    let keys = [
        SEGMENTS,
        ("fileReservedBytes", "16777216"),
        ("messageDelayLevel", "1h"),
    ];
    let (_cluster, to) = start(1, &keys).await;
    let large = Message::new(TOPIC, 0, "large", vec![7; 1 << 20]);
    let mut accepted = Vec::new();
    for _ in 0..10 {
        let burst = (0..15).map(|_| try_send(&to, large.clone().half("g")));
        for reply in join_all(burst).await {
            match reply.code {
                0 => accepted.push(reply),
                code => assert_eq!(code, 2, "{}", reply.remark_text()),
            }
        }
    }
    assert!((1..=7).contains(&accepted.len()), "{}", accepted.len());
    send(
        &to,
        message("timer").with_property("TIMER_DELAY_SEC", "600"),
    )
    .await;
    for half in accepted {
        to.call(half.end_transaction("g", false)).await.unwrap();
    }

    send(&to, large.clone()).await;
    let pulled = to.pull(&Pull::new("g", TOPIC, 0, 0)).await.unwrap();
    let mut back = SendBack::new("g", &pulled.records[0], 1);
    for _ in 0..7 {
        send_back(&to, &back).await.unwrap();
    }
    let refused = send_back(&to, &back).await;
    assert_code(refused, 2);
    assert_eq!(
        try_send(&to, message("delayed").with_property("DELAY", "1"))
            .await
            .code,
        2
    );
    // A dead letter is not pending.
    back.delay_level = -1;
    send_back(&to, &back).await.unwrap();
    send(&to, large.half("g")).await;
}
