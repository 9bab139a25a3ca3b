//! Open transactions: their fair shares, their cleanup, and their administration.

use futures_util::future::join_all;
use quorumlog_drills::cluster::usage::processor_time;
use quorumlog_drills::wire::decode_records;
use quorumlog_protocol::codes::request;

use super::{PATIENCE, TOPIC, keys_in, message, send, start, try_send};
use crate::common::prelude::*;

const GIVEN_UP: &str = "TRANS_CHECK_MAX_TIME_TOPIC";

/// Runs `quorumlog transaction` at a node. Returns its JSON output, or its error message.
fn transaction(cluster: &Cluster, at: usize, words: &str) -> Result<Value, String> {
    let broker = cluster.address(at);
    let output = cli(&format!("transaction {words} --json --broker {broker}")).finish();
    let json = output.succeeded().then(|| output.stdout.parse().unwrap());
    json.ok_or(output.stderr)
}

async fn open_count(to: &Connection) -> usize {
    to.runtime_info().await.unwrap()["openTransactions"]
        .parse()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn an_admin_lists_resolves_and_resumes_transactions_through_a_follower() {
    let (cluster, to) = start(3, &[]).await;
    let follower = cluster.followers().await[0];
    let run = |words: &str| transaction(&cluster, follower, words);
    for key in ["committed", "rolled-back", "abandoned"] {
        send(&to, message(key).half("few")).await;
    }
    // More than one listing, and more than one batch.
    for _ in 0..6 {
        join_all((0..100).map(|_| send(&to, message("bulk").half("many")))).await;
    }
    let groups = json!([{"group": "many", "open": 600}, {"group": "few", "open": 3}]);
    assert_eq!(run("list").unwrap()["groups"], groups);
    let listed = run("list few --from-id 1").unwrap();
    let first = &listed["transactions"][0];
    assert_eq!(
        json!([
            listed["open"],
            first["id"],
            first["unique_id"],
            first["topic"]
        ]),
        json!([2, 1, "rolled-back", TOPIC])
    );
    let error = run("commit many 0 -y").unwrap_err();
    assert!(
        error.contains("no open transaction with the id 0"),
        "{error}"
    );
    for (words, resolved) in [
        ("rollback many --all", 600),
        ("commit few 0", 1),
        ("rollback few 1", 1),
        ("abandon few 2", 1),
    ] {
        assert_eq!(
            run(&format!("{words} -y")).unwrap()["resolved"],
            resolved,
            "{words}"
        );
    }
    // The count is local to a node, and the leader may have changed.
    assert_eq!(open_count(&cluster.connect_leader().await).await, 0);
    let broker = cluster.address(follower);
    for (topic, start) in [
        (TOPIC, "stored, and its transaction was abandoned"),
        ("other", "not stored"),
    ] {
        let found = cli(&format!(
            "query abandoned --topic {topic} --broker {broker}"
        ))
        .finish();
        assert!(found.stdout.starts_with(start), "{found:?}");
    }
    let found = cli(&format!("query abandoned --json --broker {broker}")).finish();
    let found: Value = serde_json::from_str(&found.stdout).unwrap();
    let shown = |at: usize| {
        json!([
            found["messages"][at]["state"],
            found["messages"][at]["topic"]
        ])
    };
    assert_eq!(
        [shown(0), shown(1)],
        [json!(["abandoned", TOPIC]), json!([null, null])]
    );
    assert!(run("resume committed").is_err());
    run("resume abandoned").unwrap();
    assert_eq!(run("commit few --all -y").unwrap()["resolved"], 1);
    assert_eq!(keys_in(&to, TOPIC, 2).await, ["committed", "abandoned"]);
}

#[apply(simulated)]
async fn only_an_abandoned_transaction_can_be_resumed_and_its_checks_start_again() {
    let keys = [
        ("transactionTimeOut", "1"),
        ("transactionCheckInterval", "1"),
        ("transactionCheckMax", "1"),
    ];
    let (_cluster, to) = start(1, &keys).await;
    let plain = send(&to, message("plain").with_property("REAL_TOPIC", TOPIC)).await;
    send(&to, message("half").half("g")).await;
    to.heartbeat("client", &["g"], &[]).await.unwrap();
    to.server_request(PATIENCE).await.unwrap();
    until("the transaction is abandoned", async || {
        open_count(&to).await == 0
    })
    .await;
    let change =
        Frame::request(request::UPDATE_BROKER_CONFIG).with_body("transactionCheckInterval=3600000");
    call_ok(&to, change).await;

    let abandoned = to.query_messages(GIVEN_UP, "half").await.unwrap().remove(0);
    let id = format!("{:032X}", abandoned.position);
    for (topic, id, code) in [
        (TOPIC, "x", 1),
        (TOPIC, &plain.ext["msgId"], 1),
        ("other", &id, 1),
        (GIVEN_UP, &id, 0),
        (TOPIC, &id, 0),
    ] {
        let resume = Frame::request(request::RESUME_CHECK_HALF_MESSAGE)
            .with("topic", topic)
            .with("msgId", id);
        assert_eq!(code_of(&to, resume).await, code, "{topic} {id}");
        assert_eq!(open_count(&to).await, usize::from(code == 0));
    }
    let check = to.server_request(PATIENCE).await.unwrap();
    let record = decode_records(check.body.clone()).unwrap().remove(0);
    assert_eq!(record.property("TRANSACTION_CHECK_TIMES"), Some("1"));
    to.call(check.end_transaction("g", true)).await.unwrap();
    assert_eq!(keys_in(&to, TOPIC, 2).await, ["plain", "half"]);
}

#[apply(simulated)]
async fn a_deleted_topic_or_group_loses_the_transactions_that_have_no_producer() {
    let keys = [
        ("transactionTimeOut", "1"),
        ("transactionCheckInterval", "1"),
        ("transactionCheckMax", "9999"),
    ];
    let (cluster, to) = start(1, &keys).await;
    cluster.create_topic("deleted", 1).await;
    to.heartbeat("client", &["connected"], &[]).await.unwrap();
    let connected = send(&to, message("connected").half("connected")).await;
    let unaffected = send(&to, message("unaffected").half("g")).await;
    send(
        &to,
        Message::new("deleted", 0, "of-topic", "body").half("g"),
    )
    .await;
    send(&to, message("of-group").half("gone")).await;
    to.delete_topic("deleted").await.unwrap();
    for group in ["connected", "gone"] {
        call_ok(
            &to,
            Frame::request(request::DELETE_SUBSCRIPTIONGROUP).with("groupName", group),
        )
        .await;
    }
    until("two transactions are abandoned", async || {
        open_count(&to).await == 2
    })
    .await;
    assert_eq!(keys_in(&to, GIVEN_UP, 2).await, ["of-topic", "of-group"]);
    call_ok(&to, connected.end_transaction("connected", true)).await;
    call_ok(&to, unaffected.end_transaction("g", true)).await;
}

/// Returns the CPU time that a process uses in two seconds, in clock ticks of 10 ms.
async fn cpu_ticks(pid: u32) -> u64 {
    let total = || processor_time(pid).unwrap().as_millis() as u64 / 10;
    let before = total();
    tokio::time::sleep(Duration::from_secs(2)).await;
    total() - before
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn abandoned_transactions_neither_block_other_groups_nor_keep_a_node_busy() {
    let (cluster, to) = start(1, &[("flushDiskType", "ASYNC_FLUSH")]).await;
    let idle_ticks = cpu_ticks(cluster.pid(0)).await;
    for group in ["a", "b", "c", "d"] {
        for _ in 0..200 {
            join_all((0..250).map(|_| send(&to, message("left").half(group)))).await;
        }
        assert_eq!(try_send(&to, message("left").half(group)).await.code, 2);
    }
    let other = send(&to, message("other").half("other")).await;
    to.call(other.end_transaction("other", true)).await.unwrap();
    until("the node is as idle as without transactions", async || {
        cpu_ticks(cluster.pid(0)).await <= 2 * idle_ticks + 5
    })
    .await;
    let resolved = transaction(&cluster, 0, "rollback a --all -y").unwrap();
    assert_eq!(resolved["resolved"], 50_000);
    send(&to, message("again").half("a")).await;
}
