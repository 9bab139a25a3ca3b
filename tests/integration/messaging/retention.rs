//! Retention on a single broker and in master/slave mode. The chaos scenarios cover retention in
//! groups under faults.

use quorumlog_drills::wire::decode_records;
use quorumlog_protocol::codes::request;

use crate::common::prelude::*;

pub const KEYS: [(&str, &str); 3] = [
    ("mappedFileSizeCommitLog", "1048576"),
    ("fileReservedBytes", "1048576"),
    ("cleanResourceInterval", "50"),
];

async fn send(to: &Connection, message: Message) -> Frame {
    to.request(send_request(&message)).await.unwrap()
}

/// Sends bulk messages until retention has deleted all earlier segments.
pub async fn displace(to: &Connection) {
    create_topic(to, "bulk").await;
    let end = to.max_offset("bulk", 0).await.unwrap();
    until("old messages are deleted", async || {
        let key = format!("{:?}", to.max_offset("bulk", 0).await.ok());
        send(to, Message::new("bulk", 0, &key, vec![7; 300_000])).await;
        let min = min_offset(to, "bulk", 0).await;
        min.is_ok_and(|min| min > end + 4)
    })
    .await;
}

#[apply(simulated)]
async fn pending_messages_survive_the_deletion_of_their_segments() {
    let more = [
        ("brokerDeduplication", "false"),
        ("recallMessageEnable", "true"),
        ("transactionTimeOut", "1"),
        ("messageDelayLevel", "1h"),
    ];
    let setup = Setup::single().with_all(&KEYS).with_all(&more);
    let mut cluster = setup.start("t", 1).await;
    let to = cluster.connect_leader().await;
    let message = |key| Message::new("t", 0, key, "body");
    send(&to, message("plain")).await;
    send(&to, message("half").half("producers")).await;
    send(&to, message("delayed").with_property("DELAY", "1")).await;
    let timer = send(
        &to,
        message("timer").with_property("TIMER_DELAY_SEC", "600"),
    )
    .await;
    displace(&to).await;
    displace(&to).await;
    cluster.kill(&[0]);
    cluster.restart_dead().await;
    let to = cluster.connect_leader().await;

    let moved = to.pull(&Pull::new("g", "t", 0, 0)).await.unwrap();
    assert_eq!((moved.code, moved.next, moved.min), (21, 1, 1));
    let found = async |key| to.query_messages("t", key).await.unwrap().len();
    assert_eq!((found("plain").await, found("timer").await), (0, 1));
    to.call(timer.recall("t")).await.unwrap();
    assert_eq!(found("timer").await, 0);
    assert_eq!(found("delayed").await, 1);
    to.heartbeat("client", &["producers"], &[]).await.unwrap();
    let check = to
        .server_request(std::time::Duration::from_secs(30))
        .await
        .unwrap();
    assert_eq!(decode_records(check.body).unwrap()[0].key(), Some("half"));
}

#[apply(simulated)]
async fn a_master_down_for_longer_than_the_retention_follows_its_former_slave() {
    let lines = KEYS.map(|(key, value)| format!("{key}={value}\n")).concat();
    let mut pair = Pair::start(1, &lines).await;
    pair.restart_with(1, &lines);
    pair.until_filled(1).await;
    displace(&pair.connect(0).await).await;
    pair.lose_master(0, 1).await;
    pair.promote(1).await;
    let master = pair.connect(1).await;
    displace(&master).await;
    displace(&master).await;
    pair.spawn(0);
    pair.until_said(0, "installing the leader's snapshot").await;
    pair.until_filled(0).await;
    let message = Message::new("bulk", 0, "k", "on both");
    until("the slave confirms", async || {
        send(&master, message.clone()).await.code == 0
    })
    .await;
}

#[apply(simulated)]
async fn followers_with_larger_segments_delete_the_same_messages() {
    let mut cluster = Setup::default().with_all(&KEYS).start("t", 1).await;
    for follower in cluster.followers().await {
        cluster
            .restart_with(follower, "mappedFileSizeCommitLog=16777216")
            .await;
    }
    let leader = cluster.leader().await;
    let to = cluster.connect(leader).await;
    displace(&to).await;
    let first = min_offset(&to, "bulk", 0).await.unwrap();
    cluster.kill(&[leader]);
    let to = cluster.connect_leader().await;
    assert!(min_offset(&to, "bulk", 0).await.unwrap() >= first);
}

#[apply(simulated)]
async fn timers_alone_cannot_fill_the_disk() {
    let setup = Setup::single()
        .with_all(&KEYS)
        .with("brokerDeduplication", "false")
        .with("recallMessageEnable", "true");
    let cluster = setup.start("t", 1).await;
    let to = cluster.connect_leader().await;
    let plain = || Message::new("t", 0, "k", vec![7; 200_000]);
    let timer = || plain().with_property("TIMER_DELAY_SEC", "600");
    let first = send(&to, timer()).await;
    until("timers are refused", async || {
        let reply = send(&to, timer()).await;
        reply.code == 2 && reply.remark_text().contains("too many pending messages")
    })
    .await;
    assert_eq!(send(&to, plain()).await.code, 0);
    displace(&to).await;
    assert_eq!(send(&to, timer()).await.code, 2);
    until_ok("a timer is recalled", async || {
        to.call(first.recall("t")).await
    })
    .await;
    until("timers are accepted again", async || {
        send(&to, timer()).await.code == 0
    })
    .await;
}

#[apply(simulated)]
async fn one_large_timer_among_small_timers_does_not_stop_retention() {
    let setup = Setup::single()
        .with_all(&KEYS)
        .with("brokerDeduplication", "false")
        .with("fileReservedBytes", "4194304");
    let cluster = setup.start("t", 1).await;
    let to = cluster.connect_leader().await;
    let timer =
        |bytes| Message::new("t", 0, "k", vec![7; bytes]).with_property("TIMER_DELAY_SEC", "600");
    assert_eq!(send(&to, timer(1 << 20)).await.code, 0);
    for _ in 0..1_000 {
        assert_eq!(send(&to, timer(1)).await.code, 0);
    }
    displace(&to).await;
    assert_eq!(send(&to, timer(1)).await.code, 0);
}

pub async fn protect(to: &Connection, group: &str, topics: &str, broadcasts: bool) -> Frame {
    let settings = json!({"groupName": group, "consumeBroadcastEnable": broadcasts,
        "attributes": {"+keep.unread": topics}});
    let update = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_body(settings.to_string());
    to.request(update).await.unwrap()
}

#[apply(simulated)]
async fn a_protected_group_holds_only_its_own_unread_messages_also_in_a_recreated_topic() {
    let cluster = Setup::default().with_all(&KEYS).start("t", 1).await;
    let to = cluster.connect_follower().await;
    let refused = protect(&to, "kept", "t", true).await;
    assert!(
        refused.remark_text().contains("broadcasting"),
        "{refused:?}"
    );
    assert_eq!(protect(&to, "kept", "t;absent", false).await.code, 0);
    create_topic(&to, "other").await;
    for key in ["first", "recreated"] {
        put(&to, &Message::new("other", 0, key, "body")).await;
        displace(&to).await;
        let offset = put(&to, &Message::new("t", 0, key, "body")).await;
        for number in 0..15 {
            let key = format!("{key}{number}");
            put(&to, &Message::new("bulk", 0, &key, vec![7; 300_000])).await;
        }
        call_ok(&to, Frame::request(request::DELETE_EXPIRED_COMMITLOG)).await;
        sleep(Duration::from_secs(3)).await;
        let report = group_report_of(&to).await;
        let mut warnings = report.reports().flat_map(|node| &node.warnings);
        assert!(warnings.any(|text| text.contains("unread messages of kept")));
        let progress = Frame::request(request::GET_CONSUME_STATS).with("consumerGroup", "kept");
        let progress = to.request(progress).await.unwrap().body;
        assert!(String::from_utf8_lossy(&progress).contains(r#""topic":"t""#));
        let start = to.consumer_offset("kept", "t", 0).await.unwrap();
        assert_eq!(start, Some(offset));

        to.commit_offset("kept", "t", 0, offset + 1).await.unwrap();
        displace(&to).await;
        to.delete_topic("t").await.unwrap();
        cluster.create_topic("t", 1).await;
    }
}
