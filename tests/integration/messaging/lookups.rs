//! Message queries. Every node finds a message as soon as it is acknowledged, and a query resolves
//! the outcome of an `[UNKNOWN]` send.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::assert_elapsed;
use super::semantics::send;
use crate::common::prelude::*;

const TOPIC: &str = "lookups";
/// Longer than a node waits for a majority.
const PATIENCE: Duration = Duration::from_secs(20);
/// Longest allowed time from the return of the majority to the response of a query.
const SOON: Duration = Duration::from_secs(1);

#[apply(simulated)]
async fn every_node_finds_a_message_as_soon_as_it_is_acknowledged() {
    let setup = Setup::default().with("slaveReadEnable", "true");
    let mut cluster = setup.start(TOPIC, 2).await;
    let leader = cluster.leader().await;
    let mut nodes = Vec::new();
    for at in 0..cluster.len() {
        nodes.push(cluster.connect(at).await);
    }
    for number in 0..50 {
        let (id, order) = (format!("ID{number}"), format!("order{number}"));
        let message = Message::new(TOPIC, number % 2, &id, id.clone());
        let message = message.with_property("KEYS", &format!("{order} all"));
        let place = send(&nodes[leader], &message).await;
        for node in &nodes {
            for key in [&id, &order] {
                let found = node.query_messages(TOPIC, key).await.expect("an answer");
                assert_eq!(found.len(), 1, "{key} at {}", node.peer());
                assert_eq!(
                    (found[0].queue, found[0].offset),
                    (place.queue, place.offset)
                );
                assert_eq!(found[0].key(), Some(&*id));
            }
            let all = node.query_messages(TOPIC, "all").await.expect("an answer");
            assert_eq!(all.len(), number as usize + 1, "at {}", node.peer());
            let position = place.position.expect("a position");
            let seen = node.view_message(position).await.expect("an answer");
            assert_eq!(seen.expect("a message").key(), Some(&*id));
            let nothing = node.view_message(position + 1).await.expect("an answer");
            assert_eq!(nothing, None);
        }
    }
    cluster.kill(&[leader]);
    for at in (0..cluster.len()).filter(|at| *at != leader) {
        let node = cluster.connect(at).await.with_timeout(PATIENCE);
        let found = node.query_messages(TOPIC, "order49").await;
        assert_eq!(found.expect("an answer").len(), 1);
        let found = node.query_messages(TOPIC, "order50").await;
        assert_eq!(found, Ok(Vec::new()));
    }
}

#[apply(simulated)]
async fn a_delayed_message_is_found_in_its_topic_and_shown_as_pending() {
    let setup = Setup::default().with("messageDelayLevel", "3s 10m");
    let cluster = setup.start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    for level in ["1", "2"] {
        let key = format!("L{level}");
        let message = Message::new(TOPIC, 0, &key, "body").with_property("DELAY", level);
        send(&leader, &message).await;
        let found = leader.query_messages(TOPIC, &key).await.expect("an answer");
        assert_eq!(found.len(), 1, "{key}");
        assert_eq!((&*found[0].topic, found[0].offset), (TOPIC, i64::MAX));
        assert_eq!(found[0].property("DELAY"), Some(level));
    }
    let is_delivered = async || leader.max_offset(TOPIC, 0).await == Ok(1);
    until("the first message is delivered", is_delivered).await;
    let found = leader.query_messages(TOPIC, "L1").await.expect("an answer");
    assert_eq!((found.len(), found[0].offset), (1, 0));
}

async fn send_with_key(to: &Connection, key: &str, numbers: Range<usize>, body_bytes: usize) {
    for number in numbers {
        let message = Message::new(TOPIC, 0, &format!("{key}{number}"), vec![0; body_bytes]);
        send(to, &message.with_property("KEYS", key)).await;
    }
}

async fn is_incomplete(node: &Connection, key: &str) -> bool {
    let query = Frame::request(code::QUERY_MESSAGE)
        .with("topic", TOPIC)
        .with("key", key)
        .with("maxNum", 100)
        .with("beginTimestamp", 0)
        .with("endTimestamp", i64::MAX);
    call_ok(node, query).await.ext.contains_key("incomplete")
}

#[apply(simulated)]
async fn a_query_returns_all_matches_or_is_marked_as_incomplete() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    let followers = cluster.followers().await;
    let follower = cluster.connect(followers[0]).await;
    for (key, numbers, body_bytes, returned) in [
        ("large", 0..3, 3 << 20, 3),
        ("large", 3..6, 3 << 20, 4),
        ("many", 0..65, 1, 64),
        ("single", 0..1, 1, 1),
    ] {
        let stored = numbers.end;
        send_with_key(&leader, key, numbers, body_bytes).await;
        for node in [&leader, &follower] {
            let found = node.query_messages(TOPIC, key).await.unwrap();
            assert_eq!(found.len(), returned, "{key}");
            assert_eq!(is_incomplete(node, key).await, returned < stored, "{key}");
        }
    }
    let others = [cluster.leader().await, followers[1]];
    cluster.kill(&others);
    assert!(is_incomplete(&follower, "single").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_query_command_reports_an_incomplete_result() {
    let cluster = Setup::single().start(TOPIC, 1).await;
    let node = cluster.connect(0).await;
    for (key, count, body_bytes, expected) in [
        ("few", 3, 1, false),
        ("many", 65, 1, true),
        ("large", 5, 3 << 20, true),
    ] {
        send_with_key(&node, key, 0..count, body_bytes).await;
        let output = cli(&format!("query --broker {} {key}", node.peer())).finish();
        assert!(output.succeeded(), "{output}");
        assert_eq!(output.contains("\nincomplete: "), expected, "{key}");
    }
}

/// Sends while the majority is being killed, and returns the keys that ended as `[UNKNOWN]`.
async fn send_during_majority_loss(leader: Arc<Connection>, prefix: String) -> Vec<String> {
    let sends = (0..400).map(async |number| {
        tokio::time::sleep(Duration::from_millis(number)).await;
        let key = format!("{prefix}-{number}");
        let message = Message::new(TOPIC, 0, &key, "body");
        match send_once(&leader, &message).await {
            SendOutcome::Info { why, .. } => {
                assert!(why.starts_with("[UNKNOWN]"), "{why}");
                Some(key)
            }
            _ => None,
        }
    });
    let unknown: Vec<_> = join_all(sends).await.into_iter().flatten().collect();
    assert!(!unknown.is_empty(), "{prefix}: every outcome was known");
    unknown
}

/// Queries `node` for each key. Returns whether each message exists, and when the last response
/// arrived.
async fn look_up(node: &Connection, keys: &[String]) -> (BTreeMap<String, bool>, Instant) {
    let found = keys.iter().map(async |key| {
        let found = node.query_messages(TOPIC, key).await;
        let found = found.unwrap_or_else(|error| panic!("{key}: {error}"));
        (key.clone(), !found.is_empty())
    });
    (join_all(found).await.into_iter().collect(), Instant::now())
}

#[apply(simulated)]
async fn a_query_resolves_unknown_sends_permanently_once_a_majority_returns() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let mut told = BTreeMap::new();
    for leader_stays in [true, false] {
        let leader = cluster.leader().await;
        let followers = cluster.followers().await;
        let connection = Arc::new(cluster.connect(leader).await.with_timeout(PATIENCE));
        let prefix = format!("stays-{leader_stays}");
        let sends = tokio::spawn(send_during_majority_loss(connection.clone(), prefix));
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.kill(&followers);
        let unknown = sends.await.expect("the sends were answered");
        // A query sent without a majority is answered when the majority returns.
        let (answers, answered) = if leader_stays {
            let keys = unknown.clone();
            let asked = tokio::spawn(async move { look_up(&connection, &keys).await });
            cluster.restart_dead().await;
            let back = Instant::now();
            let (answers, answered) = asked.await.expect("answers");
            (answers, answered.saturating_duration_since(back))
        } else {
            cluster.kill(&[leader]);
            followers.iter().for_each(|at| cluster.spawn(*at));
            cluster.wait_serving().await;
            let back = Instant::now();
            let node = cluster.connect(followers[0]).await;
            let (answers, answered) = look_up(&node, &unknown).await;
            (answers, answered - back)
        };
        assert!(answered < SOON, "answered after {answered:?}");
        let stored = answers.values().filter(|stored| **stored).count();
        println!(
            "{} unknown, {stored} stored, answered after {answered:?}",
            answers.len()
        );
        told.extend(answers);
        cluster.restart_dead().await;
    }
    let keys: Vec<String> = told.keys().cloned().collect();
    for at in 0..cluster.len() {
        let node = cluster.connect(at).await.with_timeout(PATIENCE);
        assert_eq!(look_up(&node, &keys).await.0, told, "node {at}");
    }
    let there = everything(&cluster.connect_leader().await).await;
    for (key, stored) in told {
        assert_eq!(there.contains(&key), stored, "{key}");
    }
}

/// Returns the keys of all messages by pulling them, without using the key index.
async fn everything(leader: &Connection) -> BTreeSet<String> {
    let end = leader.max_offset(TOPIC, 0).await.expect("an answer");
    let pull = Pull::new("g", TOPIC, 0, 0);
    let records = read_at_least(leader, pull, end as usize, PATIENCE).await;
    let keys = records.iter().filter_map(|record| record.key());
    keys.map(str::to_owned).collect()
}

#[apply(simulated)]
async fn without_a_majority_queries_find_messages_but_never_report_absence() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.leader().await;
    let connection = cluster.connect(leader).await.with_timeout(PATIENCE);
    let place = send(&connection, &Message::new(TOPIC, 0, "there", "body")).await;
    cluster.kill(&cluster.followers().await);
    let found = connection.query_messages(TOPIC, "there").await;
    assert_eq!(found.expect("an answer").len(), 1);
    let position = place.position.expect("a position");
    let seen = connection.view_message(position).await.expect("an answer");
    assert_eq!(seen.expect("a message").key(), Some("there"));
    let begun = Instant::now();
    let (absent, view) = tokio::join!(
        connection.query_messages(TOPIC, "absent"),
        connection.view_message(1 << 40),
    );
    for answer in [absent.map(drop), view.map(drop)] {
        match answer {
            Err(WireError::Code { code: 2, remark }) => {
                assert!(remark.starts_with("[UNKNOWN]"), "{remark}");
            }
            answer => panic!("{answer:?}"),
        }
    }
    assert_elapsed(begun, 15_000..=15_010);
    cluster.restart_dead().await;
    let absent = connection.query_messages(TOPIC, "absent").await;
    assert_eq!(absent, Ok(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_query_command_reports_stored_pending_absent_and_undecided_messages() {
    let mut cluster = Setup::default().with_slow_elections().start(TOPIC, 2).await;
    let leader = cluster.leader().await;
    let to = cluster.connect(leader).await;
    let plain = Message::new(TOPIC, 1, "ID", "body").with_property("KEYS", "order");
    let delayed = Message::new(TOPIC, 0, "delayed", "body").with_property("DELAY", "18");
    let (plain, delayed) = (send(&to, &plain).await, send(&to, &delayed).await);
    let nodes = [0, 1, 2]
        .map(|at| cluster.address(at).to_string())
        .join(",");
    let expect = |words: &str, code: i32, start: &str| {
        let output = cli(&format!("query --broker {nodes} {words}")).finish();
        let is_expected = output.code == Some(code) && output.stdout.starts_with(start);
        assert!(is_expected, "{words}: {output:?}");
    };
    let stored = "stored: topic lookups, queue 1, offset 0,";
    let pending = "stored, waiting for its delivery time: topic lookups, queue 0";
    cluster.kill(&[leader]);
    for words in ["ID", "order", &plain.id, "order --topic lookups"] {
        expect(words, 0, stored);
    }
    expect(&delayed.id, 0, pending);
    expect("order --topic others", 1, "not stored\n");
    expect("absent", 1, "not stored\n");
    let last = cluster.leader().await;
    cluster.kill(&[3 - leader - last]);
    for words in ["ID", &plain.id] {
        expect(words, 0, stored);
    }
    cluster.kill(&[last]);
    expect("ID", 3, "unknown: ");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_query_prints_no_control_character_of_a_message() {
    let cluster = Setup::of(1).start(TOPIC, 1).await;
    let id = "a\u{1b}[2J\nnot stored";
    let message = Message::new(TOPIC, 0, id, "body").with_property("KEYS", "key");
    put(&cluster.connect(0).await, &message).await;
    let found = cli(&format!("query key --broker {}", cluster.address(0))).finish();
    assert!(
        found.stdout.ends_with("a\\u{1b}[2J\\nnot stored\n"),
        "{found:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_dump_of_the_log_prints_no_control_character_of_a_client() {
    let cluster = Setup::of(1).start(TOPIC, 1).await;
    let unregister =
        Frame::request(quorumlog_protocol::codes::request::UNREGISTER_CLIENT).with("clientID", "c");
    let unregister = unregister.with("consumerGroup", "g\u{1b}[2J\nforged");
    call_ok(&cluster.connect(0).await, unregister).await;
    let dump = cli(&format!("log dump --force {}", cluster.store(0).display())).finish();
    assert!(dump.stdout.contains("g\\u{1b}[2J\\nforged"), "{dump:?}");
}
