//! A group of three serves an imported store exactly as the real broker reported it.

use std::collections::BTreeMap;

use quorumlog_drills::simulator::wall_ms;
use ring::digest::{SHA256, digest};

use super::fixture::{PATIENCE, POLL, Site, quorumlog, recorded, report_of, setup};
use crate::common::prelude::*;

#[tokio::test]
#[ignore]
async fn a_killed_dledger_group_continues_from_its_leader() {
    let dirs = "--from-dir n0 --from-dir n1 --from-dir n2";
    import_and_serve("dledger3-5.5.0-killed", dirs, "n2").await;
}

#[tokio::test]
#[ignore]
async fn a_plain_store_continues() {
    import_and_serve("plain-5.5.0-orderly", "", "n0").await;
}

#[tokio::test]
#[ignore]
async fn a_mixed_store_of_rocketmq_4_continues() {
    import_and_serve("mixed-4.9.7-orderly", "", "n0").await;
}

#[tokio::test]
#[ignore]
async fn a_controller_group_continues_from_its_last_epoch() {
    let dirs = "--from-dir n0 --from-dir n1";
    import_and_serve("controller-5.5.0-orderly", dirs, "n1").await;
}

async fn import_and_serve(name: &str, options: &str, chosen: &str) {
    let (site, expected) = (Site::unpack(name), recorded(name));
    let mut cluster = Cluster::prepare(setup()).await;
    // The empty nodes run first, and must not start a group of their own.
    cluster.spawn(0);
    cluster.spawn(2);
    let conf = cluster[1].file.clone();
    let report = report_of(&mut site.command_for(&conf, options));
    assert_eq!(report["imported"], true, "{report:#}");
    assert!(
        report["source"].as_str().unwrap().ends_with(chosen),
        "{report:#}"
    );
    let counts =
        ["delayed", "timers", "halves", "pops"].map(|kind| list(&expected["pending"][kind]).len());
    let reported = ["delayed", "timers", "transactions", "popped"].map(|kind| report[kind].clone());
    assert_eq!(reported, counts.map(Value::from));
    cluster.restart_dead().await;
    assert_eq!(cluster.leader().await, 1);

    let mut additions = due_messages(&expected);
    check_metadata(&cluster.connect(1).await, &expected).await;
    check_queues(&cluster.connect(1).await, &expected, &additions).await;
    // Both followers must have the log before the imported node may fail.
    for follower in [0, 2] {
        let marker = cluster.store(follower).join("unfilled");
        until("the resync ends", async || !marker.exists()).await;
    }
    cluster.kill(&[1]);
    let leader = cluster.leader().await;
    let mut commit = quorumlog();
    commit.args([
        "transaction",
        "commit",
        "Deciders",
        "--all",
        "-y",
        "--broker",
    ]);
    commit.arg(cluster.address(leader).to_string());
    commit.finish().into_result().unwrap();
    for half in list(&expected["pending"]["halves"]) {
        add(&mut additions, half);
    }
    let leader = cluster.connect(leader).await;
    check_metadata(&leader, &expected).await;
    check_queues(&leader, &expected, &additions).await;
    if !list(&expected["pending"]["pops"]).is_empty() {
        check_pops(&leader, &expected).await;
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn rows(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().expect("a table").iter()
}

/// The sorted keys of the messages that must follow the recorded ones, by `topic/queue`.
type Additions = BTreeMap<String, Vec<String>>;

fn add(additions: &mut Additions, message: &Value) {
    let queue = format!(
        "{}/{}",
        message["topic"].as_str().unwrap(),
        message["queue"]
    );
    let keys = additions.entry(queue).or_default();
    keys.push(message["key"].as_str().unwrap().to_string());
    keys.sort();
}

/// Returns the pending messages whose time has come since the store was recorded.
fn due_messages(expected: &Value) -> Additions {
    let (pending, mut additions) = (&expected["pending"], Additions::new());
    let scheduled = ["timers", "delayed"].map(|kind| list(&pending[kind]));
    // The time of a message without `due`, and of every pop, has passed.
    let is_due = |message: &&Value| message["due"].as_i64() < Some(wall_ms());
    for message in scheduled.into_iter().flatten().filter(is_due) {
        add(&mut additions, message);
    }
    for pop in list(&pending["pops"]) {
        let (group, topic) = (
            pop["group"].as_str().unwrap(),
            pop["topic"].as_str().unwrap(),
        );
        let queue = &expected["queues"][format!("{topic}/{}", pop["queue"])];
        let message = list(&queue["messages"])
            .iter()
            .find(|message| message[0] == pop["offset"]);
        let retry_topic = format!("%RETRY%{group}_{topic}");
        add(
            &mut additions,
            &json!({"topic": retry_topic, "queue": 0, "key": message.unwrap()[2]}),
        );
    }
    // The leader has a message whose sender got no result.
    for key in list(&expected["uncommitted"]) {
        add(
            &mut additions,
            &json!({"topic": "Unused", "queue": 0, "key": key}),
        );
    }
    additions
}

/// Returns quorumlog's name for a topic of the recorded stores.
fn stored_name(topic: &str) -> String {
    topic.replace("_Popped", "+Popped")
}

async fn table(node: &Connection, code: i32, name: &str) -> Value {
    let reply = until_ok(name, async || node.call(Frame::request(code)).await).await;
    serde_json::from_slice::<Value>(&reply.body).unwrap()[name].take()
}

async fn check_metadata(node: &Connection, expected: &Value) {
    let topics = table(node, 21, "topicConfigTable").await;
    for (name, settings) in rows(&expected["topics"]) {
        let fields = [
            "readQueueNums",
            "writeQueueNums",
            "perm",
            "order",
            "attributes",
        ];
        assert_eq!(
            json!(fields.map(|key| &topics[stored_name(name)][key])),
            *settings,
            "{name}"
        );
    }
    assert_eq!(topics["Deleted"], Value::Null);
    let groups = table(node, 201, "subscriptionGroupTable").await;
    let settings = |group: &Value| json!([group["consumeEnable"], group["retryMaxTimes"]]);
    let groups = rows(&groups).map(|(name, group)| (name.clone(), settings(group)));
    assert_eq!(Value::Object(groups.collect()), expected["groups"]);
    let modes = table(node, 402, "messageRequestModeMap").await;
    for (key, mode) in rows(&expected["request_modes"]) {
        let (topic, group) = key.split_once('@').unwrap();
        let row = &modes[topic][group];
        assert_eq!(json!([row["mode"], row["popShareQueueNum"]]), *mode);
    }
    for (key, offsets) in rows(&expected["offsets"]) {
        let ((topic, group), at_least) =
            (key.split_once('@').unwrap(), &expected["offsets_at_least"]);
        for (queue, offset) in rows(offsets) {
            let (topic, id) = (stored_name(topic), queue.parse().unwrap());
            let served = retry(PATIENCE, POLL, async || {
                node.consumer_offset(group, &topic, id).await
            });
            let lowest = at_least[key][queue].as_i64().or(offset.as_i64());
            let served = served.await.unwrap();
            assert!(
                (lowest..=offset.as_i64()).contains(&served),
                "{key} {queue}: {served:?}"
            );
        }
    }
}

fn describe(record: &Record) -> Value {
    let hash = digest(&SHA256, &record.body);
    let hash: String = hash.as_ref()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    json!([record.offset, hash, record.key(), record.store_ms])
}

async fn check_queues(node: &Connection, expected: &Value, additions: &Additions) {
    let unused = json!({"min": 0, "max": 0, "messages": []});
    let mut queues = BTreeMap::from_iter(additions.keys().map(|name| (name, &unused)));
    let emptied = "Emptied/0".to_string();
    queues.extend(
        expected["topics"]
            .get("Emptied")
            .map(|_| (&emptied, &unused)),
    );
    queues.extend(rows(&expected["queues"]));
    for (name, queue) in queues {
        let (topic, id) = name.split_once('/').unwrap();
        let (topic, id) = (stored_name(topic), id.parse().unwrap());
        let added = additions.get(name).cloned().unwrap_or_default();
        let (first, end) = (
            queue["min"].as_i64().unwrap(),
            queue["max"].as_i64().unwrap(),
        );
        let end = end + added.len() as i64;
        let reached = async || match node.max_offset(&topic, id).await {
            Ok(reached) if reached >= end => Ok(reached),
            other => Err(other),
        };
        assert_eq!(until_ok(name, reached).await, end, "{name}");
        assert_eq!(min_offset(node, &topic, id).await.unwrap(), first, "{name}");
        // The queue is beyond the topic's read queues.
        if queue["messages"].is_null() {
            continue;
        }
        let pull = Pull::new("TOOLS_CONSUMER", &topic, id, first);
        let records = node.pull_up_to(pull, end).await.unwrap();
        let (old, new) = records.split_at(records.len() - added.len());
        let recorded = list(&queue["messages"])
            .iter()
            .map(|message| json!(list(message)[..4]));
        assert_eq!(
            Vec::from_iter(old.iter().map(describe)),
            Vec::from_iter(recorded),
            "{name}"
        );
        let mut keys = Vec::from_iter(new.iter().map(|record| record.key().unwrap()));
        keys.sort();
        assert_eq!(keys, added, "{name}");
        if let Some(last) = old.last() {
            let found = node
                .query_messages(&topic, last.key().unwrap())
                .await
                .unwrap();
            assert!(
                found
                    .iter()
                    .any(|record| describe(record) == describe(last)),
                "{name}"
            );
        }
    }
}

/// Checks that the group `Poppers` receives each of its retries and each unread message once.
async fn check_pops(node: &Connection, expected: &Value) {
    let mut wanted = due_messages(expected)
        .remove("%RETRY%Poppers_Popped/0")
        .unwrap();
    for (name, queue) in rows(&expected["queues"]) {
        let (topic, id) = name.split_once('/').unwrap();
        let offset = expected["offsets"][format!("{topic}@Poppers")][id].as_i64();
        let messages = list(&queue["messages"]).iter();
        let unread = messages.filter(|message| offset.is_some() && message[0].as_i64() >= offset);
        wanted.extend(unread.map(|message| message[2].as_str().unwrap().to_string()));
    }
    let mut keys = Vec::new();
    loop {
        let pop = Frame::pop("Poppers", "Popped", 32, Duration::from_secs(600));
        let popped = node.request(pop).await.unwrap().popped("Poppers").unwrap();
        if popped.is_empty() {
            break;
        }
        keys.extend(
            popped
                .iter()
                .map(|popped| popped.record.key().unwrap().to_string()),
        );
    }
    keys.sort();
    wanted.sort();
    assert_eq!(keys, wanted);
}
