//! Abandoned transactions, which wait as dead letters.

use quorumlog_protocol::codes::request;
use quorumlog_protocol::names::{
    TRANSACTION_DLQ_TOPIC, TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_GROUP,
};

use super::{PATIENCE, TOPIC, keys_in, message, send, start, try_send};
use crate::common::prelude::*;
use crate::messaging::retention::{KEYS, displace};

async fn resolve(to: &Connection, outcome: &str) -> Result<Frame, WireError> {
    let resolve = Frame::request(request::RESOLVE_TRANSACTIONS).with("producerGroup", "p");
    to.call(resolve.with("outcome", outcome)).await
}

async fn letters(to: &Connection) -> Vec<Value> {
    let list = Frame::request(request::LIST_DEAD_LETTERS).with("group", TRANSACTION_GROUP);
    serde_json::from_value(json_of(to, list).await["letters"].take()).unwrap()
}

async fn open_count(to: &Connection) -> Value {
    json_of(to, Frame::request(request::LIST_TRANSACTIONS)).await["open"].take()
}

fn resume(position: &Value) -> Frame {
    let id = format!("{:032X}", position.as_u64().unwrap());
    Frame::request(request::RESUME_CHECK_HALF_MESSAGE).with("msgId", id)
}

#[apply(simulated)]
async fn an_abandoned_transaction_outlives_the_log_and_only_a_commit_delivers_it() {
    let (mut cluster, to) = start(3, &KEYS).await;
    cluster.create_topic("orders", 1).await;
    let half = |key| Message::new("orders", 0, key, "body").half("p");
    let late = send(&to, half("resent")).await;
    send(&to, half("resumed")).await;
    resolve(&to, "abandon").await.unwrap();
    assert_code(to.call(late.end_transaction("p", true)).await, 604);
    displace(&to).await;
    cluster.kill(&[cluster.leader().await]);
    let to = cluster.connect_leader().await.with_timeout(PATIENCE);
    displace(&to).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(min_offset(&to, TRANSACTION_GIVEN_UP_TOPIC, 0).await, Ok(2));

    let waiting = letters(&to).await;
    let shown = waiting
        .iter()
        .map(|letter| json!([letter["id"], letter["topic"], letter["obstacle"]]));
    let expected = ["resent", "resumed"].map(|id| json!([id, "orders", null]));
    assert_eq!(Vec::from_iter(shown), expected, "a lost transaction");
    let resend = Frame::request(request::RESEND_DEAD_LETTERS).with("group", TRANSACTION_GROUP);
    let resend = resend.with("offsets", &waiting[0]["offset"]);
    for count in [1, 0] {
        assert_eq!(json_of(&to, resend.clone()).await["count"], count);
        call_ok(&to, resume(&waiting[1]["position"])).await;
        assert_eq!(
            (open_count(&to).await, letters(&to).await),
            (json!(2), vec![])
        );
    }
    assert_eq!(to.max_offset("orders", 0).await, Ok(0));
    resolve(&to, "commit").await.unwrap();
    assert_eq!(keys_in(&to, "orders", 2).await, ["resent", "resumed"]);
}

#[apply(simulated)]
async fn a_resumption_by_the_first_copy_ends_the_wait_of_the_letter() {
    let (_cluster, to) = start(1, &[]).await;
    send(&to, message("half").half("p")).await;
    for _ in 0..2 {
        resolve(&to, "abandon").await.unwrap();
        assert_eq!(letters(&to).await.len(), 1);
        let copies = to.query_messages(TRANSACTION_GIVEN_UP_TOPIC, "half").await;
        call_ok(&to, resume(&json!(copies.unwrap()[0].position))).await;
        assert_eq!(
            (open_count(&to).await, letters(&to).await),
            (json!(1), vec![])
        );
    }
    let delete = Frame::request(request::DELETE_SUBSCRIPTIONGROUP).with("cleanOffset", true);
    call_ok(&to, delete.with("groupName", TRANSACTION_GROUP)).await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(letters(&to).await.len(), 0, "settled letters have returned");

    resolve(&to, "abandon").await.unwrap();
    to.delete_topic(TOPIC).await.unwrap();
    let resend = Frame::request(request::RESEND_DEAD_LETTERS).with("group", TRANSACTION_GROUP);
    let resend = resend.with("offsets", &letters(&to).await[0]["offset"]);
    assert_eq!(
        (code_of(&to, resend).await, letters(&to).await.len()),
        (1, 1)
    );
    let forged = Message::new(TRANSACTION_DLQ_TOPIC, 0, "forged", "body");
    assert_eq!(
        try_send(&to, forged.with_property("REAL_TOPIC", TOPIC))
            .await
            .code,
        16
    );
}

#[apply(simulated)]
async fn a_leader_that_dies_during_an_abandonment_leaves_each_letter_once() {
    let (mut cluster, _) = start(3, &[]).await;
    let mut unfinished = 0;
    for round in 0..12 {
        let leader = cluster.leader().await;
        let to = cluster.connect(leader).await;
        send(&to, message(&round.to_string()).half("p")).await;
        let kill = async {
            sleep(Duration::from_micros(round * 2_500)).await;
            cluster.kill(&[leader]);
        };
        unfinished += usize::from(tokio::join!(resolve(&to, "abandon"), kill).0.is_err());
        cluster.restart_dead().await;
        let to = cluster.connect_leader().await;
        sleep(Duration::from_secs(2)).await;
        let open = open_count(&to).await.as_u64().unwrap();
        assert_eq!(letters(&to).await.len() as u64 + open, round + 1);
    }
    assert!(
        (2..12).contains(&unfinished),
        "{unfinished} rounds were interrupted"
    );
}
