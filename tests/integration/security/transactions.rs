//! A transaction belongs to the user who began it.

use quorumlog_protocol::codes::request;
use quorumlog_protocol::message::split_records;

use super::fixture::*;
use crate::common::prelude::*;

const OWNER: &str = "__TRANSACTION_OWNER";

/// Connects root, ann and eve to a follower. All of them may send to and consume the topic `t`.
async fn users(cluster: &Cluster) -> [Connection; 3] {
    cluster.create_topic("t", 1).await;
    let root = cluster.connect_follower().await;
    add_user(&root, "ann", Some("t")).await;
    add_user(&root, "eve", Some("t")).await;
    let ann = connect(&identity("ann"), root.peer()).await;
    let eve = connect(&identity("eve"), root.peer()).await;
    [root, ann, eve]
}

/// Sends a half message that claims to be from eve.
async fn begin(producer: &Connection) -> Frame {
    let half = Message::new("t", 0, "key", "text")
        .half("g")
        .with_property(OWNER, "eve");
    call_ok(producer, send_request(&half)).await
}

async fn join(producer: &Connection) {
    producer.heartbeat("shared-id", &["g"], &[]).await.unwrap();
}

async fn next_check(producer: &Connection) -> Option<Frame> {
    join(producer).await;
    producer.server_request(Duration::from_secs(10)).await
}

#[apply(simulated)]
async fn another_user_of_the_topic_can_neither_read_nor_end_a_transaction() {
    let cluster = secured(Setup::default()).await;
    let [root, ann, eve] = users(&cluster).await;
    let commit = begin(&ann).await.end_transaction("g", true);
    for other in [&root, &eve] {
        assert_eq!(next_check(other).await, None);
        assert_eq!(code_of(other, commit.clone()).await, NO_PERMISSION);
    }
    let at_half = |code| Frame::request(code).with("offset", &commit.ext["commitLogOffset"]);
    for read in [
        at_half(33),
        at_half(36).with("group", "t").with("delayLevel", 0),
    ] {
        assert_eq!(code_of(&eve, read).await, NO_PERMISSION);
    }
    for (user, count) in [(&root, 1), (&ann, 1), (&eve, 0)] {
        assert_eq!(user.query_messages("t", "key").await.unwrap().len(), count);
    }
    // The latest heartbeat with the owner's client id comes from another user.
    join(&ann).await;
    assert_eq!(next_check(&eve).await, None);
    let check = ann.server_request(TIMEOUT).await.unwrap();
    ann.call(check.end_transaction("g", true)).await.unwrap();
    assert_eq!(code_of(&eve, commit).await, NO_PERMISSION);
    assert_eq!(
        eve.query_messages("t", "key").await.unwrap()[0].property(OWNER),
        None
    );
}

#[apply(simulated)]
async fn a_query_finds_an_abandoned_transaction_once_and_only_while_it_waits() {
    let cluster = secured(Setup::default()).await;
    let [root, ann, eve] = users(&cluster).await;
    let other = Message::new("t", 0, "other", "text").with_property("KEYS", "key");
    call_ok(&ann, send_request(&other)).await;
    begin(&ann).await;
    let resolve = Frame::request(request::RESOLVE_TRANSACTIONS).with("producerGroup", "g");
    let letters = |code, offset| {
        let request = Frame::request(code).with("group", "CID_RMQ_SYS_TRANS");
        request.with("offsets", offset)
    };
    for (step, expected) in [
        (resolve.clone().with("outcome", "abandon"), 2),
        (letters(request::RESEND_DEAD_LETTERS, 0), 2),
        (resolve.clone().with("outcome", "abandon"), 2),
        (letters(request::PURGE_DEAD_LETTERS, 1), 1),
    ] {
        call_ok(&root, step.clone()).await;
        sleep(Duration::from_secs(1)).await;
        for (user, count) in [(&root, expected), (&ann, expected), (&eve, 1)] {
            let query = Frame::request(request::QUERY_MESSAGE).with("withAbandoned", true);
            let query = query
                .with("topic", "t")
                .with("key", "key")
                .with("maxNum", 9);
            let query = query
                .with("beginTimestamp", 0)
                .with("endTimestamp", i64::MAX);
            let found = split_records(call_ok(user, query).await.body);
            assert_eq!(found.count(), count, "{step:?}");
        }
    }
}

#[apply(simulated)]
async fn the_half_message_of_another_user_hides_no_older_message_from_a_query() {
    let cluster = secured(Setup::default()).await;
    let [_root, ann, eve] = users(&cluster).await;
    let older = Message::new("t", 0, "older", "text").with_property("KEYS", "key");
    call_ok(&ann, send_request(&older)).await;
    begin(&ann).await;
    let newest = Frame::request(request::QUERY_MESSAGE)
        .with("topic", "t")
        .with("key", "key")
        .with("maxNum", 1)
        .with("beginTimestamp", 0)
        .with("endTimestamp", i64::MAX);
    call_ok(&eve, newest).await;
}

#[apply(simulated)]
async fn the_owner_keeps_a_resumed_transaction_after_it_is_created_again() {
    let cluster = secured(Setup::default()).await;
    let [root, ann, eve] = users(&cluster).await;
    begin(&ann).await;
    call_ok(
        &root,
        Frame::request(request::AUTH_DELETE_USER).with("username", "ann"),
    )
    .await;
    let abandon = Frame::request(request::RESOLVE_TRANSACTIONS)
        .with("producerGroup", "g")
        .with("outcome", "abandon");
    root.call(abandon).await.unwrap();
    let found = root
        .query_messages("TRANS_CHECK_MAX_TIME_TOPIC", "key")
        .await
        .unwrap();
    let id = format!("{:032X}", found[0].position);
    call_ok(
        &root,
        Frame::request(request::RESUME_CHECK_HALF_MESSAGE).with("msgId", id),
    )
    .await;
    assert_eq!(next_check(&eve).await, None);
    add_user(&root, "ann", Some("t")).await;
    let ann = connect(&identity("ann"), root.peer()).await;
    let check = next_check(&ann).await.unwrap();
    ann.call(check.end_transaction("g", true)).await.unwrap();
}

#[apply(simulated)]
async fn a_transaction_from_before_authentication_has_no_owner() {
    let mut cluster = prepare(Setup::default()).await;
    cluster.restart_dead().await;
    cluster.create_topic("t", 1).await;
    begin(&cluster.connect_leader().await).await;
    cluster.kill(&[0, 1, 2]);
    secure(&mut cluster);
    cluster.restart_dead().await;
    let [_, ann, _] = users(&cluster).await;
    let check = next_check(&ann).await.unwrap();
    ann.call(check.end_transaction("g", true)).await.unwrap();
}

#[apply(simulated)]
async fn the_list_of_transactions_shows_keys_only_to_a_reader_of_their_topic() {
    let cluster = secured(Setup::default()).await;
    let [root, ann, _eve] = users(&cluster).await;
    begin(&ann).await;
    add_user(&root, "monitor", None).await;
    let entry = json!({"resource": "Cluster:*", "actions": ["Get"], "decision": "Allow"});
    let body = json!({"policies": [{"entries": [entry]}]});
    let allow = Frame::request(request::AUTH_CREATE_ACL).with("subject", "User:monitor");
    call_ok(&root, allow.with_body(body.to_string())).await;
    let monitor = connect(&identity("monitor"), root.peer()).await;
    for (user, expected) in [(&root, json!("key")), (&monitor, Value::Null)] {
        let list = Frame::request(request::LIST_TRANSACTIONS).with("producerGroup", "g");
        let row = &json_of(user, list).await["transactions"][0];
        assert_eq!((&row["topic"], &row["uniqueKey"]), (&json!("t"), &expected));
    }
}
