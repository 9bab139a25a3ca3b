//! Unread messages and dead letters stay under default settings.

use quorumlog_protocol::codes::request;

use super::retention::displace;
use crate::common::prelude::*;

/// A segment expires when it is sealed, and is then deleted at any hour.
pub const EXPIRED: [(&str, &str); 4] = [
    ("mappedFileSizeCommitLog", "1048576"),
    ("fileReservedTime", "0"),
    (
        "deleteWhen",
        "0;1;2;3;4;5;6;7;8;9;10;11;12;13;14;15;16;17;18;19;20;21;22;23",
    ),
    ("cleanResourceInterval", "200"),
];

fn expiring(nodes: usize) -> Setup {
    Setup::of(nodes).with_all(&EXPIRED)
}

async fn send(to: &Connection, queue: i32, key: &str) -> i64 {
    put(to, &Message::new("t", queue, key, "body")).await
}

/// Seals several segments, and gives retention the time to delete them.
pub async fn turn_over(to: &Connection) {
    create_topic(to, "bulk").await;
    let first = to.max_offset("bulk", 0).await.unwrap();
    for number in first..first + 10 {
        let message = Message::new("bulk", 0, &number.to_string(), vec![7; 300_000]);
        put(to, &message).await;
    }
    sleep(Duration::from_secs(5)).await;
}

async fn first(to: &Connection) -> i64 {
    min_offset(to, "t", 0).await.unwrap()
}

/// Returns the offset that the group has stored in a queue of `t`.
pub async fn stored(to: &Connection, group: &str, queue: i32) -> Option<i64> {
    let query = Frame::request(request::QUERY_CONSUMER_OFFSET)
        .with("consumerGroup", group)
        .with("topic", "t")
        .with("queueId", queue)
        .with("setZeroIfNotFound", false);
    to.request(query).await.unwrap().number("offset")
}

pub async fn update_group(to: &Connection, group: &str, attributes: Value) {
    let settings = json!({"groupName": group, "attributes": attributes});
    let update = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    call_ok(to, update.with_body(settings.to_string())).await;
}

async fn become_reader(to: &Connection, group: &str) {
    update_group(to, group, json!({})).await;
    let end = to.max_offset("t", 0).await.unwrap();
    to.commit_offset(group, "t", 0, end).await.unwrap();
}

/// A kind of remoting consumer: its type, its model, and whether it subscribes to its retries.
pub type Kind = (&'static str, &'static str, bool);
pub const PUSH: Kind = ("CONSUME_PASSIVELY", "CLUSTERING", true);
pub const LITE_PULL: Kind = ("CONSUME_ACTIVELY", "CLUSTERING", false);

pub async fn heartbeat(to: &Connection, group: &str, (kind, model, retries): Kind) {
    let mut topics = vec!["t".to_string()];
    topics.extend(retries.then(|| format!("%RETRY%{group}")));
    let subscription = |topic| json!({"topic": topic, "subString": "*", "subVersion": 1});
    let member = json!({"groupName": group, "consumeType": kind, "messageModel": model,
        "subscriptionDataSet": Vec::from_iter(topics.iter().map(subscription))});
    let body = json!({"clientID": group, "consumerDataSet": [member]}).to_string();
    call_ok(to, Frame::request(request::HEART_BEAT).with_body(body)).await;
}

/// Sends a heartbeat, and pulls a queue at its end without a commit.
pub async fn pull_once(to: &Connection, group: &str, kind: Kind, queue: i32) {
    heartbeat(to, group, kind).await;
    let end = to.max_offset("t", queue).await.unwrap();
    to.pull(&Pull::new(group, "t", queue, end)).await.unwrap();
    sleep(Duration::from_secs(1)).await;
}

/// Consumes the available messages, and returns their number.
async fn pop(to: &Connection, group: &str) -> usize {
    let pop = Frame::pop(group, "t", 32, Duration::from_secs(600)).with("initMode", 1);
    let popped = to.request(pop).await.unwrap().popped(group);
    let popped = popped.unwrap_or_default();
    for message in &popped {
        call_ok(to, message.acknowledge()).await;
    }
    popped.len()
}

pub async fn warnings(to: &Connection) -> String {
    let report = group_report_of(to).await;
    let all = report.reports().flat_map(|node| node.warnings.clone());
    all.collect::<Vec<_>>().join("\n")
}

#[apply(simulated)]
async fn a_consumer_that_has_received_nothing_holds_its_messages_through_a_leader_kill() {
    for group in ["push", "pop"] {
        let mut cluster = expiring(3).start("t", 1).await;
        let to = cluster.connect_leader().await;
        match group {
            "push" => pull_once(&to, group, PUSH, 0).await,
            _ => assert_eq!(pop(&to, group).await, 0),
        }
        drop(to);
        for key in ["a", "b"] {
            let to = cluster.connect_leader().await;
            send(&to, 0, key).await;
            turn_over(&to).await;
            cluster.kill(&[cluster.leader().await]);
            cluster.leader().await;
            cluster.restart_dead().await;
        }
        let to = cluster.connect_leader().await;
        turn_over(&to).await;
        assert_eq!(first(&to).await, 0, "unread messages are deleted");
        let warnings = warnings(&to).await;
        let command = format!("`quorumlog group release {group} --topic t`");
        assert!(warnings.contains(&command), "{warnings}");

        match group {
            "push" => {
                assert_eq!(stored(&to, group, 0).await, Some(0));
                to.commit_offset(group, "t", 0, 2).await.unwrap();
            }
            _ => assert_eq!(pop(&to, group).await, 2),
        }
        displace(&to).await;
    }
}

#[apply(simulated)]
async fn consumers_without_offsets_at_the_broker_hold_nothing() {
    let cluster = expiring(1).start("t", 1).await;
    let to = cluster.connect(0).await;
    for (group, kind) in [
        ("java", ("CONSUME_PASSIVELY", "BROADCASTING", false)),
        // Go before 2.1.1 announces every consumer as clustering.
        ("go", ("CONSUME_PASSIVELY", "CLUSTERING", false)),
        ("never-commits", LITE_PULL),
        ("TOOLS_CONSUMER", PUSH),
    ] {
        pull_once(&to, group, kind, 0).await;
        assert_eq!(stored(&to, group, 0).await, None, "{group}");
    }
    for turnover in 0..10 {
        let offset = send(&to, 0, &turnover.to_string()).await;
        turn_over(&to).await;
        assert!(first(&to).await > offset);
    }
    assert_eq!(warnings(&to).await, "");
}

#[apply(simulated)]
async fn a_first_pull_stores_the_start_of_a_new_group_and_replays_nothing() {
    let cluster = expiring(1).start("t", 2).await;
    let to = cluster.connect(0).await;
    send(&to, 1, "deleted").await;
    turn_over(&to).await;
    let old = send(&to, 1, "old").await;
    pull_once(&to, "push", PUSH, 1).await;
    assert_eq!(stored(&to, "push", 1).await, Some(old + 1));

    become_reader(&to, "lite").await;
    pull_once(&to, "lite", LITE_PULL, 1).await;
    assert_eq!(stored(&to, "lite", 1).await, Some(old + 1));
}

#[apply(simulated)]
async fn a_first_commit_keeps_the_start_of_a_member_at_another_node() {
    for kills_leader in [false, true] {
        let setup = expiring(3).with("accessMessageInMemoryMaxRatio", "0");
        let mut cluster = setup.start("t", 3).await;
        let to = cluster.connect_leader().await;
        let follower = cluster.connect_follower().await;
        for queue in 0..3 {
            send(&to, queue, &format!("old-{queue}")).await;
        }
        pull_once(&to, "lite", LITE_PULL, 0).await;
        pull_once(&follower, "lite", LITE_PULL, 1).await;
        let unread = send(&to, 1, "unread").await;
        to.commit_offset("lite", "t", 0, 1).await.unwrap();
        if kills_leader {
            let leader = cluster.leader().await;
            cluster.kill(&[leader]);
        }
        sleep(Duration::from_secs(8)).await;
        assert_eq!(stored(&follower, "lite", 1).await, Some(unread));
        // A Java pull consumer announces the last offset, even if it starts at the first.
        assert_eq!(stored(&follower, "lite", 2).await, None, "a guess");
    }
}

#[apply(simulated)]
async fn a_pull_consumer_reads_all_queues_from_its_first_progress_on() {
    let cluster = expiring(3).start("t", 2).await;
    let (to, follower) = (
        cluster.connect_leader().await,
        cluster.connect_follower().await,
    );
    send(&to, 1, "deleted").await;
    turn_over(&to).await;
    let old = send(&to, 1, "old").await;
    let received = send(&to, 0, "received").await;
    pull_once(&to, "lite", LITE_PULL, 1).await;
    // The client first sends back the response to its offset query.
    for (offset, expected) in [
        (received, [None, None]),
        (received + 1, [Some(1), Some(old + 1)]),
    ] {
        let commit = Frame::request(request::UPDATE_CONSUMER_OFFSET).with("consumerGroup", "lite");
        let commit = commit
            .with("topic", "t")
            .with("queueId", 0)
            .with("commitOffset", offset);
        follower.one_way(commit).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(
            [stored(&to, "lite", 0).await, stored(&to, "lite", 1).await],
            expected
        );
    }
}

#[apply(simulated)]
async fn a_release_lasts_whatever_the_group_commits_and_leaves_its_other_topics() {
    let cluster = expiring(3).start("t", 1).await;
    let to = cluster.connect_follower().await;
    become_reader(&to, "g").await;
    create_topic(&to, "live").await;
    to.commit_offset("g", "live", 0, 0).await.unwrap();
    update_group(&to, "g", json!({"+release.unread": "t"})).await;
    for key in ["a", "b"] {
        let offset = send(&to, 0, key).await;
        to.commit_offset("g", "t", 0, offset).await.unwrap();
        turn_over(&to).await;
        assert!(first(&to).await > offset);
    }
    put(&to, &Message::new("live", 0, "k", "body")).await;
    turn_over(&to).await;
    assert_eq!(min_offset(&to, "live", 0).await.unwrap(), 0);

    to.commit_offset("g", "live", 0, 1).await.unwrap();
    update_group(&to, "g", json!({"-release.unread": ""})).await;
    let offset = send(&to, 0, "after the release").await;
    turn_over(&to).await;
    assert_eq!(first(&to).await, offset);
}

#[apply(simulated)]
async fn groups_with_one_prefix_are_released_by_the_pattern_that_status_prints() {
    let mut cluster = expiring(3).start("t", 1).await;
    let follower = cluster.followers().await[0];
    let to = cluster.connect_leader().await;
    for instance in 0..30 {
        become_reader(&to, &format!("cache-{instance}")).await;
    }
    send(&to, 0, "k").await;
    turn_over(&to).await;
    let warnings = warnings(&to).await;
    assert!(warnings.contains("disposableGroups=cache-*"), "{warnings}");

    let line = "disposableGroups=cache-*";
    cluster.restart_with(follower, line).await;
    cluster.kill(&[cluster.leader().await]);
    let to = cluster.connect_leader().await;
    turn_over(&to).await;
    assert_eq!(first(&to).await, 0, "one file has released the groups");
    let change = Frame::request(request::UPDATE_BROKER_CONFIG).with_body(line);
    call_ok(&to, change).await;
    displace(&to).await;
}

#[apply(simulated)]
async fn an_abandoned_group_holds_nothing_until_a_member_returns() {
    for member in ["lite pull", "Go", "POP"] {
        let cluster = expiring(1).start("t", 1).await;
        let to = cluster.connect(0).await;
        become_reader(&to, "old").await;
        // The offsets of a deleted group stay, and hold nothing.
        let delete = Frame::request(request::DELETE_SUBSCRIPTIONGROUP);
        call_ok(&to, delete.with("groupName", "old")).await;
        send(&to, 0, "a").await;
        turn_over(&to).await;
        update_group(&to, "old", json!({})).await;
        send(&to, 0, "b").await;
        turn_over(&to).await;
        assert_eq!(first(&to).await, 2);
        let warnings = warnings(&to).await;
        assert!(warnings.contains("abandoned"), "{warnings}");

        match member {
            "POP" => assert_eq!(pop(&to, "old").await, 0),
            "Go" => {
                heartbeat(&to, "old", PUSH).await;
                let commit = Some(0);
                _ = to
                    .pull(&Pull {
                        commit,
                        ..Pull::new("old", "t", 0, 0)
                    })
                    .await;
            }
            _ => {
                pull_once(&to, "old", LITE_PULL, 0).await;
                // The client repeats the commit of its last message.
                to.commit_offset("old", "t", 0, 0).await.unwrap();
            }
        }
        sleep(Duration::from_secs(1)).await;
        send(&to, 0, "c").await;
        turn_over(&to).await;
        assert_eq!(first(&to).await, 2, "{member}");
    }
}

#[apply(simulated)]
async fn a_reader_stays_one_through_a_size_limit_and_its_loss_is_reported() {
    let setup = expiring(3).with("fileReservedBytes", "5000000");
    let mut cluster = setup.start("t", 1).await;
    let to = cluster.connect_leader().await;
    become_reader(&to, "g").await;
    send(&to, 0, "lost").await;
    for _ in 0..3 {
        turn_over(&to).await;
    }
    assert_eq!(stored(&to, "g", 0).await, Some(1), "a passed offset");
    cluster.kill(&[cluster.leader().await]);
    let to = cluster.connect_leader().await;
    let warnings = warnings(&to).await;
    assert!(warnings.contains("deleted unread"), "{warnings}");

    cluster.restart_dead().await;
    cluster.kill(&[0, 1, 2]);
    cluster.restart_dead().await;
    let to = cluster.connect_leader().await;
    send(&to, 0, "held").await;
    turn_over(&to).await;
    assert_eq!(first(&to).await, 1);
}

#[apply(simulated)]
async fn a_reader_stays_one_through_a_promotion() {
    let lines = EXPIRED
        .map(|(key, value)| format!("{key}={value}\n"))
        .concat();
    let mut pair = Pair::start(1, &lines).await;
    pair.restart_with(1, &lines);
    pair.until_filled(1).await;
    let to = pair.connect(0).await;
    create_topic(&to, "t").await;
    send(&to, 0, "read").await;
    become_reader(&to, "g").await;
    pair.until_filled(1).await;
    pair.lose_master(0, 1).await;
    pair.promote(1).await;
    let to = pair.connect(1).await;
    displace(&to).await;
    sleep(Duration::from_secs(5)).await;
    let end = to.max_offset("t", 0).await.unwrap();
    assert_eq!(stored(&to, "g", 0).await, Some(end));
}

#[apply(simulated)]
async fn a_stopped_group_starts_a_new_queue_at_its_first_message() {
    let cluster = expiring(3).start("t", 1).await;
    let to = cluster.connect_follower().await;
    become_reader(&to, "pull").await;
    assert_eq!(pop(&to, "pop").await, 0);
    become_reader(&to, "released").await;
    update_group(&to, "released", json!({"+release.unread": "*"})).await;
    cluster.create_topic("t", 2).await;
    assert_eq!(stored(&to, "released", 1).await, None);
    for group in ["pull", "pop"] {
        assert_eq!(stored(&to, group, 1).await, Some(0), "{group}");
    }
    for key in 0..10 {
        send(&to, 1, &key.to_string()).await;
    }
    turn_over(&to).await;
    assert_eq!(pop(&to, "pop").await, 10);
}

#[apply(simulated)]
async fn a_dead_letter_waits_and_a_new_reader_starts_at_it() {
    let cluster = expiring(1).start("t", 1).await;
    let to = cluster.connect(0).await;
    let offset = send(&to, 0, "failed").await;
    let pulled = to.pull(&Pull::new("g", "t", 0, offset)).await.unwrap();
    let back = SendBack::new("g", &pulled.records[0], -1);
    send_back(&to, &back).await.unwrap();
    for _ in 0..10 {
        displace(&to).await;
    }
    sleep(Duration::from_secs(5)).await;
    let query = Frame::request(request::QUERY_CONSUMER_OFFSET)
        .with("consumerGroup", "archiver")
        .with("topic", "%DLQ%g")
        .with("queueId", 0);
    let start = call_ok(&to, query).await.number("offset").unwrap();
    let pull = Pull::new("archiver", "%DLQ%g", 0, start);
    let letters = to.pull(&pull).await.unwrap().records;
    assert_eq!(letters.last().and_then(|last| last.key()), Some("failed"));
}

#[apply(simulated)]
async fn a_java_pop_consumer_never_sees_the_count_at_which_it_discards_a_message() {
    let cluster = Setup::single().start("t", 1).await;
    let to = cluster.connect(0).await;
    send(&to, 0, "poison").await;
    let mut deliveries = 0;
    while to.max_offset("%DLQ%g", 0).await.unwrap() == 0 {
        let pop = Frame::pop("g", "t", 1, Duration::from_secs(1));
        let reply = to.request(pop).await.unwrap();
        for popped in reply.popped("g").unwrap_or_default() {
            assert!(popped.record.reconsume_times < 16, "the client gives up");
            deliveries += 1;
        }
        sleep(Duration::from_millis(300)).await;
    }
    assert_eq!(deliveries, 17);
}
