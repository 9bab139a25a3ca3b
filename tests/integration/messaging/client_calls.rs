//! Requests from the broker to a client: request-reply messages, queries from admin tools, and
//! offset resets.

use quorumlog_drills::wire::{HeaderKind, decode_records};
use quorumlog_protocol::codes::request;
use tokio::join;

use super::semantics::send;
use crate::common::prelude::*;

const TOPIC: &str = "relay";
const PATIENCE: Duration = Duration::from_secs(10);
const MOVED: i32 = 21;

/// Starts a cluster with three messages, and connects client `c` to the leader or to a follower.
async fn start(setup: Setup, at_leader: bool) -> (Cluster, Connection) {
    let cluster = setup.start(TOPIC, 1).await;
    let client = if at_leader {
        cluster.connect_leader().await
    } else {
        cluster.connect_follower().await
    };
    for key in ["a", "b", "c"] {
        send(&client, &Message::new(TOPIC, 0, key, key)).await;
    }
    introduce(&client).await;
    (cluster, client)
}

async fn introduce(client: &Connection) {
    let consumer = [Consumer::new("g", TOPIC, "*", 1)];
    client
        .heartbeat("c", &["p"], &consumer)
        .await
        .expect("joined");
    assert_eq!(
        client
            .server_request(PATIENCE)
            .await
            .expect("a request from the broker")
            .code,
        40
    );
}

async fn front(cluster: &Cluster, at: usize) -> Connection {
    let mut address = cluster.address(at);
    address.set_port(address.port() + 1);
    Connection::open(address, PATIENCE)
        .await
        .expect("a write front")
}

/// Responds to the broker's next request with `body`, and returns that request.
async fn answer(client: &Connection, body: &str) -> Frame {
    let asked = client.server_request(PATIENCE).await.expect("a request");
    let answer = Frame {
        flag: 1,
        opaque: asked.opaque,
        ..Frame::request(0).with_body(body.to_owned())
    };
    client
        .send_bytes(answer.encode(HeaderKind::Json))
        .await
        .expect("sent");
    asked
}

fn table(offset: i64) -> String {
    format!(r#"{{{{"brokerName":"{BROKER}","queueId":0,"topic":"{TOPIC}"}}:{offset}}}"#)
}

fn reset(timestamp: i64) -> Frame {
    let reset = Frame::request(request::INVOKE_BROKER_TO_RESET_OFFSET)
        .with("topic", TOPIC)
        .with("group", "g");
    reset.with("timestamp", timestamp)
}

#[apply(simulated)]
async fn a_reply_reaches_its_requester_once_wherever_the_two_are_connected() {
    let cluster = Cluster::start().await;
    let reply_to = |id| {
        let message = Message::new("DefaultCluster_REPLY_TOPIC", 0, "k", "pong");
        let send = send_request(&message.with_property("REPLY_TO_CLIENT", id));
        Frame { code: 325, ..send }
    };
    let (first, second) = (front(&cluster, 0).await, cluster.connect(1).await);
    introduce(&first).await;
    // The link between two followers may connect after the cluster has begun to serve.
    let last = cluster.connect(2).await;
    until("node 2 reaches node 0", async || {
        consumer_list(&last, "g").await == Ok(vec!["c".to_owned()])
    })
    .await;
    introduce(&second).await;
    for (at, requester) in [(0, &first), (1, &second), (2, &first)] {
        let replier = cluster.connect(at).await;
        let (replied, pushed) = join!(replier.call(reply_to("c")), answer(requester, ""));
        assert_eq!(replied.expect("pushed").number("queueId"), Some(0));
        assert_eq!((pushed.code, &pushed.body[..]), (326, &b"pong"[..]));
        let nobody = replier.request(reply_to("gone")).await.expect("a reply");
        assert!(
            nobody.remark_text().contains("<gone> not found"),
            "{nobody:?}"
        );
    }
    let silent = front(&cluster, 2)
        .await
        .request(reply_to("c"))
        .await
        .expect("a reply");
    assert!(
        silent.remark_text().contains("did not answer"),
        "{silent:?}"
    );
    assert_eq!(second.server_request(Duration::ZERO).await, None);
}

#[apply(simulated)]
async fn an_admin_tool_reaches_a_consumer_on_another_node() {
    let (cluster, consumer) = start(Setup::default(), false).await;
    let tool = cluster.connect_leader().await;
    let ask = |code| {
        Frame::request(code)
            .with("consumerGroup", "g")
            .with("clientId", "c")
    };
    let (told, asked) = join!(tool.call(ask(307)), answer(&consumer, "running"));
    assert_eq!(
        (asked.code, told.expect("an answer").body),
        (307, "running".into())
    );

    let sent = tool.call(send_request(&Message::new(TOPIC, 0, "k", "now")));
    let directly = ask(309).with("msgId", &sent.await.expect("stored").ext["msgId"]);
    let (told, asked) = join!(tool.call(directly), answer(&consumer, "consumed"));
    assert_eq!(
        decode_records(asked.body).expect("a message")[0].body,
        "now"
    );
    assert_eq!(told.expect("an answer").body, "consumed");

    let status = Frame::request(request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS)
        .with("topic", TOPIC)
        .with("group", "g");
    let own = format!(r#"{{"messageQueueTable":{}}}"#, table(2));
    let (told, asked) = join!(tool.call(status), answer(&consumer, &own));
    let all = format!(
        r#"{{"consumerTable":{{"c":{}}},"messageQueueTable":{{}}}}"#,
        table(2)
    );
    assert_eq!(
        (asked.code, told.expect("an answer").body),
        (221, all.into())
    );
}

#[apply(simulated)]
async fn a_reset_survives_stale_commits_and_a_failover_until_the_consumer_applies_it() {
    let (mut cluster, consumer) = start(Setup::default(), false).await;
    let from = |offset| Pull::new("g", TOPIC, 0, offset);
    let leader = cluster.leader().await;
    let tool = cluster.connect(leader).await;
    let held = Pull {
        suspend: Some(Duration::from_secs(30)),
        ..from(3)
    };
    let (held, told) = join!(
        tool.request_within(held.request(), PATIENCE),
        tool.call(reset(0))
    );
    assert_eq!(
        told.expect("reset").body,
        format!(r#"{{"offsetTable":{}}}"#, table(0))
    );
    assert_eq!(held.expect("woken").code, MOVED);
    let at_front = front(&cluster, leader).await.call(reset(-1)).await;
    assert_eq!(at_front.expect("nothing").body, r#"{"offsetTable":{}}"#);

    cluster.kill(&[leader]);
    cluster.wait_serving().await;
    consumer
        .commit_offset("g", TOPIC, 0, 3)
        .await
        .expect("a commit");
    assert_eq!(consumer.consumer_offset("g", TOPIC, 0).await, Ok(Some(0)));
    let pulled = consumer.pull(&from(3)).await.expect("a reply");
    assert_eq!(
        (pulled.code, pulled.next),
        (MOVED, 0),
        "the first reply may be lost"
    );
    assert_eq!(consumer.pull(&from(0)).await.expect("found").next, 3);
    consumer
        .commit_offset("g", TOPIC, 0, 2)
        .await
        .expect("a commit");
    assert_eq!(consumer.consumer_offset("g", TOPIC, 0).await, Ok(Some(2)));
}

#[apply(simulated)]
async fn a_client_side_reset_is_pushed_to_consumers() {
    let setup = Setup::default().with("useServerSideResetOffset", "false");
    // Only the leader pushes the offsets.
    let (_cluster, consumer) = start(setup, true).await;
    consumer
        .commit_offset("g", TOPIC, 0, 1)
        .await
        .expect("a commit");
    for (force, offset) in [(false, 1), (true, 3)] {
        call_ok(&consumer, reset(-1).with("isForce", force)).await;
        let told = consumer
            .server_request(PATIENCE)
            .await
            .expect("a request from the broker");
        let body = format!(r#"{{"offsetTable":{}}}"#, table(offset));
        assert_eq!((told.code, told.body), (220, body.into()));
    }
    let pulled = consumer.pull(&Pull::new("g", TOPIC, 0, 0)).await;
    assert_eq!(pulled.expect("found").records.len(), 3);
}

#[apply(simulated)]
async fn a_pop_after_a_reset_returns_acknowledged_and_invisible_messages() {
    let (_cluster, consumer) = start(Setup::default(), true).await;
    for _ in 0..2 {
        consumer.call(reset(0)).await.expect("reset");
        let reply = consumer
            .call(Frame::pop("g", TOPIC, 3, 60 * PATIENCE))
            .await;
        let popped = reply.expect("found").popped("g").expect("messages");
        assert_eq!(popped.len(), 3);
        call_ok(&consumer, popped[0].acknowledge()).await;
    }
    let pulled = consumer.pull(&Pull::new("g", TOPIC, 0, 0)).await;
    assert_eq!(pulled.expect("a reply").code, 0, "the reset has ended");
}
