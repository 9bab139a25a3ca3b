//! The gRPC port: retries, handles at other nodes, renewal, routes and invalid input.
//! `tests/clients` tests the real clients.

mod libraries;

mod compression;
mod overload;
mod renewal;

use std::io::Write;

use futures_util::stream;
use quorumlog_drills::wire;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::grpc::{self, Code, Command, Message, SystemProperties};
use tokio::time::Instant;

use super::assert_elapsed;
use crate::common::clocks::real_ms;
use crate::common::grpc::*;
use crate::common::prelude::*;

const TOPIC: &str = "t";
const GROUP: &str = "g";

async fn start(setup: Setup, queues: i32) -> Cluster {
    let mut cluster = prepare(setup.with("recallMessageEnable", "true")).await;
    cluster.restart_dead().await;
    cluster.create_topic(TOPIC, queues).await;
    cluster
}

async fn client(cluster: &Cluster, at: usize) -> Client {
    Client::connect(address(cluster, at), "c").await
}

fn plain(id: &str) -> Message {
    message(TOPIC, id, |_| {})
}

fn half(id: &str) -> Message {
    message(TOPIC, id, |system| {
        system.set_message_type(grpc::MessageType::Transaction)
    })
}

fn delayed(id: &str, ms: i64) -> Message {
    message(TOPIC, id, |system| {
        system.delivery_timestamp = Some(grpc::Timestamp::from_ms(real_ms() + ms))
    })
}

fn ids(messages: &[Message]) -> Vec<&str> {
    messages
        .iter()
        .map(|message| &*system(message).message_id)
        .collect()
}

fn push_poll() -> grpc::ReceiveMessageRequest {
    grpc::ReceiveMessageRequest {
        auto_renew: true,
        invisible_duration: None,
        ..poll(GROUP, TOPIC)
    }
}

async fn stored(cluster: &Cluster) -> i64 {
    cluster
        .connect_leader()
        .await
        .max_offset(TOPIC, 0)
        .await
        .unwrap()
}

async fn commit(client: &Client, id: &str) -> Code {
    let commit = grpc::TransactionResolution::Commit;
    client.end_transaction(TOPIC, id, commit).await.code()
}

#[apply(simulated)]
async fn retries_and_handles_work_at_another_node_after_the_leader_is_killed() {
    let mut cluster = start(Setup::default(), 1).await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    let first = client(&cluster, leader).await;
    let messages = [plain("plain"), half("half"), delayed("later", 600_000)];
    let mut results = Vec::new();
    for message in &messages {
        results.push(first.send(message).await);
    }
    let received = first.receive(&poll(GROUP, TOPIC)).await;
    cluster.kill(&[leader]);
    let second = client(&cluster, follower).await;
    for (message, result) in messages.iter().zip(&results) {
        assert_eq!(second.send(message).await, *result);
    }
    assert_eq!(second.ack(GROUP, &received[0]).await, Code::Ok);
    assert_eq!(commit(&second, &results[1].transaction_id).await, Code::Ok);
    let recall = grpc::RecallMessageRequest {
        topic: named(TOPIC),
        recall_handle: results[2].recall_handle.clone(),
    };
    assert_eq!(second.code("RecallMessage", &recall).await, Code::Ok);
    assert_eq!(ids(&second.receive(&poll(GROUP, TOPIC)).await), ["half"]);

    // The window survives a restart of all nodes.
    cluster.kill(&Vec::from_iter((0..3).filter(|at| *at != leader)));
    cluster.restart_dead().await;
    assert_eq!(
        client(&cluster, leader).await.send(&messages[0]).await,
        results[0]
    );
    assert_eq!(stored(&cluster).await, 2);
}

#[apply(simulated)]
async fn different_sends_are_never_merged() {
    let cluster = start(Setup::single(), 1).await;
    let (java, same) = (client(&cluster, 0).await, plain("same"));
    let other_body = Message {
        body: "other".into(),
        ..same.clone()
    };
    let rust = java
        .clone()
        .with("x-mq-client-id", "r")
        .with("x-mq-language", "RUST");
    let python = java
        .clone()
        .with("x-mq-client-id", "p")
        .with("x-mq-language", "PYTHON");
    let sends = [
        (&java, &same),
        (&java, &other_body),
        (&java.clone().with("x-mq-client-id", "d"), &same),
        (&rust, &same),
        (&rust, &same),
        (&python, &same),
        (&python, &same),
    ];
    for (offset, (client, message)) in (0..).zip(sends) {
        assert_eq!(client.send(message).await.offset, offset);
    }
    let twice = grpc::SendMessageRequest {
        messages: vec![plain("twice"); 2],
    };
    assert_eq!(java.code("SendMessage", &twice).await, Code::Ok);
    assert_eq!(stored(&cluster).await, 9);

    // A retry that arrives after the delivery time is no longer a timer, but still a retry.
    let soon = delayed("soon", 700);
    java.send(&soon).await;
    until("the timer is delivered", async || {
        stored(&cluster).await == 10
    })
    .await;
    java.send(&soon).await;
    assert_eq!(stored(&cluster).await, 10);
}

#[apply(simulated)]
async fn a_send_without_a_majority_is_refused_and_never_appears() {
    let mut cluster = start(Setup::default(), 1).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let client = client(&cluster, leader).await;
    cluster.kill(&followers);
    sleep(Duration::from_secs(2)).await;
    let status = client.try_send(&plain("refused")).await.status.unwrap();
    assert_eq!(status.code(), Code::HaNotAvailable, "{status:?}");
    cluster.restart_dead().await;
    let client = self::client(&cluster, leader).await;
    assert_eq!(client.send(&plain("accepted")).await.offset, 0);
}

#[apply(simulated)]
async fn routes_are_equal_at_all_nodes_and_keep_a_dead_node() {
    let mut cluster = start(Setup::default(), 2).await;
    let request = grpc::QueryRouteRequest {
        topic: named(TOPIC),
        endpoints: None,
    };
    let route = async |client: &Client| {
        client
            .call::<grpc::QueryRouteResponse>("QueryRoute", &request)
            .await
            .message_queues
    };
    let (first, last) = (client(&cluster, 0).await, client(&cluster, 2).await);
    let ports = |route: Vec<grpc::MessageQueue>| {
        let endpoints = route[0].broker.clone().unwrap().endpoints.unwrap();
        Vec::from_iter(
            endpoints
                .addresses
                .iter()
                .map(|address| address.port as u16),
        )
    };
    let all = [0, 1, 2].map(|at| address(&cluster, at).port());
    until("the routes have all nodes", async || {
        ports(route(&first).await) == all && ports(route(&last).await) == all
    })
    .await;
    let before = route(&first).await;
    cluster.kill(&[0]);
    last.send(&plain("after")).await;
    assert_eq!(route(&last).await, before);
}

#[apply(simulated)]
async fn a_taken_default_port_does_not_stop_a_node() {
    // All three nodes have the default port, and one of them gets it.
    let cluster = Cluster::start().await;
    let logs = cluster.iter().map(|node| node.log());
    let warned = logs.filter(|log| log.contains("this node serves no gRPC clients"));
    assert_eq!(warned.count(), 2);
}

#[apply(simulated)]
async fn an_invalid_message_gets_the_code_of_its_field() {
    let cluster = start(Setup::single(), 1).await;
    let admin = cluster.connect(0).await;
    let fifo = Topic::new("fifo", 1).request();
    call_ok(&admin, fifo.with("attributes", "+message.type=FIFO")).await;
    call_ok(&admin, Topic::new("closed", 1).request().with("perm", 4)).await;
    let with = |change: fn(&mut SystemProperties)| message(TOPIC, "m", change);
    let with_properties = |pairs: Vec<(String, String)>| Message {
        user_properties: pairs.into_iter().collect(),
        ..plain("m")
    };
    let with_body = |body: Vec<u8>| Message {
        body: body.into(),
        ..plain("m")
    };
    let to = |topic| message(topic, "m", |_| {});
    let client = client(&cluster, 0).await;
    for (message, code, field) in [
        (to("a b"), 40002, "topic"),
        (to("SCHEDULE_TOPIC_XXXX"), 40002, "topic"),
        (to("missing"), 40402, "missing"),
        (to("closed"), 40300, "perm"),
        (to("fifo"), 40014, "message_type"),
        (with_body(vec![]), 41302, "body"),
        (with_body(vec![0; (4 << 20) + 1]), 41301, "maxMessageSize"),
        (
            with(|system| system.set_body_encoding(grpc::Encoding::Gzip)),
            40016,
            "body_encoding",
        ),
        (with(|system| system.tag = Some("a|b".into())), 40004, "tag"),
        (with(|system| system.keys = vec![" ".into()]), 40005, "keys"),
        (
            with(|system| system.message_group = Some("g".repeat(64))),
            40006,
            "message_group",
        ),
        (
            with(|system| system.message_id.clear()),
            40009,
            "message_id",
        ),
        (with(|system| system.priority = Some(1)), 40014, "priority"),
        (
            with(|system| system.lite_topic = Some("a".into())),
            50100,
            "lite topics",
        ),
        (delayed("m", 86_500_000), 40012, "delivery_timestamp"),
        (
            with_properties(vec![("REAL_TOPIC".into(), "x".into())]),
            40007,
            "REAL_TOPIC",
        ),
        (
            with_properties(vec![("a".into(), "x\u{2}TAGS\u{1}y".into())]),
            40007,
            "control",
        ),
        (
            with_properties(vec![("a".into(), "x".repeat(16 << 10))]),
            43101,
            "16 KiB",
        ),
        (
            with_properties(Vec::from_iter(
                (0..129).map(|key| (key.to_string(), "x".into())),
            )),
            43101,
            "128",
        ),
        (
            with(|system| system.keys = vec![String::new(); 70_000]),
            40000,
            "fields",
        ),
    ] {
        let status = client.try_send(&message).await.status.unwrap();
        assert!(
            status.code == code && status.message.contains(field),
            "{code} {field}: {status:?}"
        );
    }
    assert_eq!(stored(&cluster).await, 0);

    check_other_invalid_calls(&client).await;
}

async fn check_other_invalid_calls(client: &Client) {
    let filter = grpc::FilterExpression {
        r#type: 1,
        expression: "||".into(),
    };
    let valid = poll(GROUP, TOPIC);
    for (request, code) in [
        (poll("", TOPIC), 40003),
        (poll(GROUP, "missing"), 40402),
        (
            grpc::ReceiveMessageRequest {
                filter_expression: Some(filter),
                ..valid.clone()
            },
            40010,
        ),
        (
            grpc::ReceiveMessageRequest {
                invisible_duration: None,
                ..valid.clone()
            },
            40011,
        ),
    ] {
        assert_eq!(client.status("ReceiveMessage", &request).await.code, code);
    }
    let hurried = client.clone().with("grpc-timeout", "3S");
    assert_eq!(hurried.status("ReceiveMessage", &valid).await.code, 40018);
    assert_eq!(
        client
            .clone()
            .with("x-mq-client-id", "")
            .status("Heartbeat", &())
            .await
            .code,
        40017
    );
    assert_eq!(commit(client, "1-2-t").await, Code::InvalidTransactionId);
    assert_eq!(
        client.ack(GROUP, &plain("m")).await,
        Code::InvalidReceiptHandle
    );
    let announced = client
        .open("SendMessage", stream::iter([vec![0, 127, 0, 0, 0].into()]))
        .await;
    assert_eq!(
        announced.unwrap().end.unwrap().code(),
        tonic::Code::ResourceExhausted
    );
}

#[apply(simulated)]
async fn remoting_and_grpc_clients_read_each_others_messages() {
    let cluster = start(Setup::single(), 1).await;
    let (client, remoting) = (client(&cluster, 0).await, cluster.connect(0).await);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    gzip.write_all(b"from gRPC").unwrap();
    let mut sent = message(TOPIC, "id", |system| {
        (system.tag, system.keys) = (Some("Aa".into()), vec!["k1".into(), "k2".into()]);
        system.set_body_encoding(grpc::Encoding::Gzip);
    });
    sent.body = gzip.finish().unwrap().into();
    sent.user_properties.insert("colour".into(), "blue".into());
    client.send(&sent).await;
    let record = &remoting
        .pull_up_to(Pull::new("r", TOPIC, 0, 0), 1)
        .await
        .unwrap()[0];
    let properties =
        ["UNIQ_KEY", "TAGS", "KEYS", "colour"].map(|name| record.property(name).unwrap());
    assert_eq!(
        (&record.body[..], properties),
        (&b"from gRPC"[..], ["id", "Aa", "k1 k2", "blue"])
    );

    // The tags Aa and BB have the same hash.
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
    zlib.write_all(b"abc").unwrap();
    let compressed = wire::Message::new(TOPIC, 0, "remote", zlib.finish().unwrap())
        .with_tag("BB")
        .with_property("size", "9");
    call_ok(&remoting, send_request(&compressed).with("f", 1)).await;
    let filter_expression = Some(grpc::FilterExpression {
        r#type: 1,
        expression: "BB".into(),
    });
    let received = client
        .receive(&grpc::ReceiveMessageRequest {
            filter_expression,
            ..poll(GROUP, TOPIC)
        })
        .await;
    assert_eq!(
        (ids(&received), &received[0].body[..]),
        (vec!["remote"], &b"abc"[..])
    );
    assert_eq!(Vec::from_iter(received[0].user_properties.keys()), ["size"]);
    let digest = system(&received[0]).body_digest.as_ref().unwrap();
    assert_eq!(digest.checksum, "900150983CD24FB0D6963F7D28E17F72");
    let listed = call_ok(
        &remoting,
        Frame::request(request::GET_CONSUMER_CONNECTION_LIST).with("consumerGroup", GROUP),
    )
    .await;
    assert!(String::from_utf8_lossy(&listed.body).contains(r#""clientId":"c""#));
}

#[apply(simulated)]
async fn an_orderly_group_keeps_its_order_past_a_dead_letter() {
    let cluster = start(Setup::single(), 8).await;
    let (client, admin) = (client(&cluster, 0).await, cluster.connect(0).await);
    let group = json!({"groupName": GROUP, "consumeMessageOrderly": true});
    call_ok(
        &admin,
        Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(group.to_string()),
    )
    .await;
    for id in ["1", "2"] {
        client
            .send(&message(TOPIC, id, |system| {
                system.message_group = Some("order-7".into())
            }))
            .await;
    }
    let one = grpc::ReceiveMessageRequest {
        batch_size: 1,
        ..push_poll()
    };
    let first = client.receive(&one).await;
    let forward = async {
        sleep(Duration::from_millis(300)).await;
        let begun = Instant::now();
        for _repeated in 0..2 {
            assert_eq!(client.dead_letter(GROUP, &first[0]).await.code(), Code::Ok);
        }
        begun
    };
    let ((second, received_at), forwarded_at) = tokio::join!(
        async { (client.receive(&one).await, Instant::now()) },
        forward
    );
    assert_eq!(
        (ids(&first), ids(&second), received_at > forwarded_at),
        (vec!["1"], vec!["2"], true)
    );
    let dead = client.receive(&poll("reader", "%DLQ%g")).await;
    assert_eq!(
        (
            ids(&dead),
            &*system(&dead[0]).dead_letter_queue.as_ref().unwrap().topic
        ),
        (vec!["1"], TOPIC)
    );

    // A consumer that leaves returns its messages, and that is not a failed attempt.
    check_leaving(client, one).await;
}

async fn check_leaving(client: Client, one: grpc::ReceiveMessageRequest) {
    let leaving = grpc::NotifyClientTerminationRequest {
        group: named(GROUP),
    };
    let leave = async {
        sleep(Duration::from_millis(300)).await;
        client.code("NotifyClientTermination", &leaving).await
    };
    assert_eq!(
        tokio::join!(client.receive(&one), leave),
        (Vec::new(), Code::Ok)
    );
    let again = client.with("x-mq-client-id", "next").receive(&one).await;
    assert_eq!(
        (ids(&again), system(&again[0]).delivery_attempt),
        (vec!["2"], Some(1))
    );
}

#[apply(simulated)]
async fn a_transaction_is_checked_only_with_a_producer_that_can_answer() {
    // A check that goes to the wrong producer would use up the only check.
    let setup = Setup::single().with("transactionTimeOut", "100");
    let cluster = start(setup.with("transactionCheckMax", "1"), 1).await;
    let client = client(&cluster, 0).await;
    let plain_producer = client.clone().with("x-mq-client-id", "plain");
    plain_producer.send(&plain("plain")).await;
    let _unanswered = plain_producer
        .telemetry(grpc::PubSub::Publishing(Default::default()))
        .await;
    let sent = client.send(&half("open")).await;
    sleep(Duration::from_millis(2500)).await;
    let mut stream = client
        .telemetry(grpc::PubSub::Publishing(Default::default()))
        .await;
    let check = loop {
        let next = tokio::time::timeout(Duration::from_secs(30), stream.next());
        let command: grpc::TelemetryCommand = next.await.unwrap().unwrap();
        if let Some(Command::RecoverOrphanedTransactionCommand(check)) = command.command {
            break check;
        }
    };
    assert_eq!(
        (&check.transaction_id, &check.message.unwrap().body[..]),
        (&sent.transaction_id, &b"open"[..])
    );
    assert_eq!(commit(&client, &check.transaction_id).await, Code::Ok);
    assert_eq!(stored(&cluster).await, 2);
}

#[apply(simulated)]
async fn a_cancelled_poll_takes_no_message_and_a_deleted_topic_ends_the_handles() {
    let cluster = start(Setup::default(), 1).await;
    let client = client(&cluster, cluster.followers().await[0]).await;
    let request = poll(GROUP, TOPIC);
    assert!(
        tokio::time::timeout(Duration::from_secs(1), client.receive(&request))
            .await
            .is_err()
    );
    sleep(Duration::from_millis(500)).await;
    client.send(&plain("m")).await;
    let received = client.receive(&request).await;
    assert_eq!(ids(&received), ["m"]);
    cluster
        .connect_leader()
        .await
        .delete_topic(TOPIC)
        .await
        .unwrap();
    assert_eq!(
        client.ack(GROUP, &received[0]).await,
        Code::InvalidReceiptHandle
    );
}

#[apply(simulated)]
async fn a_push_consumer_keeps_its_messages_through_a_leader_change_until_it_disappears() {
    let mut cluster = start(Setup::default(), 1).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let holder = client(&cluster, leader).await;
    holder.send(&plain("held")).await;
    assert_eq!(ids(&holder.receive(&push_poll()).await), ["held"]);
    let heartbeat = grpc::HeartbeatRequest {
        group: named(GROUP),
        client_type: grpc::ClientType::PushConsumer.into(),
    };
    assert_eq!(holder.receive(&push_poll()).await, []);
    cluster.kill(&[leader]);
    let holder = client(&cluster, followers[0]).await;
    assert_eq!(holder.code("Heartbeat", &heartbeat).await, Code::Ok);
    let other = client(&cluster, followers[1])
        .await
        .with("x-mq-client-id", "other");
    for _ in 0..8 {
        assert_eq!(other.receive(&push_poll()).await, []);
    }
    drop(holder);
    let (gone, mut received) = (Instant::now(), Vec::new());
    while received.is_empty() && gone.elapsed() < Duration::from_secs(60) {
        received = other.receive(&push_poll()).await;
    }
    // The leader looks for absent holders every 5 s, and releases their messages after 30 s.
    assert_elapsed(gone, 30_000..=37_000);
    assert_eq!(
        (ids(&received), system(&received[0]).delivery_attempt),
        (vec!["held"], Some(2))
    );
}

#[apply(simulated)]
async fn a_node_without_its_peers_turns_clients_away_and_a_paused_node_drops_cancelled_sends() {
    let mut cluster = start(Setup::default(), 1).await;
    let followers = cluster.followers().await;
    let (leader, stale) = (cluster.leader().await, client(&cluster, followers[0]).await);
    cluster.pause(followers[0]);
    let cancelled = plain("cancelled");
    assert!(
        tokio::time::timeout(Duration::from_secs(1), stale.try_send(&cancelled))
            .await
            .is_err()
    );
    // The node reads this send after the cancelled send, because both use one connection.
    let awaited = plain("awaited");
    let (sent, ()) = tokio::join!(stale.send(&awaited), async {
        sleep(Duration::from_millis(300)).await;
        cluster.resume(followers[0]);
    });
    assert_eq!(sent.offset, 0);
    // A node works on a request for less than 3 s.
    sleep(Duration::from_secs(3)).await;
    assert_eq!(stored(&cluster).await, 1);

    followers.iter().for_each(|at| cluster.pause(*at));
    let to = address(&cluster, leader);
    until("the port closes", async || {
        Client::try_connect(to, "c").await.is_none()
    })
    .await;
    let status = Client::connect(to, "c")
        .await
        .try_send(&plain("m"))
        .await
        .status
        .unwrap();
    assert_eq!(status.code(), Code::HaNotAvailable);
}

#[apply(simulated)]
async fn messages_that_a_push_consumer_has_not_read_are_not_renewed() {
    let cluster = start(Setup::single(), 1).await;
    let (stuck, silent) = (client(&cluster, 0).await, client(&cluster, 0).await);
    stuck.send(&plain("lost")).await;
    let silent = silent.with("x-mq-client-id", "silent");
    assert_eq!(ids(&silent.receive(&push_poll()).await), ["lost"]);
    for id in ["unreadable", "innocent"] {
        stuck.send(&plain(id)).await;
    }
    let repeated = grpc::ReceiveMessageRequest {
        attempt_id: Some("same".into()),
        ..push_poll()
    };
    for _ in 0..2 {
        assert_eq!(
            ids(&stuck.receive(&repeated).await),
            ["unreadable", "innocent"]
        );
    }
    let mut again = Vec::new();
    for _ in 0..9 {
        if again.len() < 3 {
            let received = stuck.receive(&repeated).await;
            assert!(
                received.len() <= 1
                    && received
                        .iter()
                        .all(|message| system(message).delivery_attempt == Some(2))
            );
            again.extend(received);
        }
    }
    assert_eq!(ids(&again), ["lost", "unreadable", "innocent"]);
}

#[apply(simulated)]
async fn a_lite_consumer_learns_that_lite_topics_are_missing() {
    let cluster = start(Setup::single(), 1).await;
    let client = client(&cluster, 0).await;
    client.send(&plain("of the parent")).await;
    let wanted = grpc::PubSub::Subscription(Default::default());
    let kind = grpc::ClientType::LitePushConsumer;
    let mut stream = client.telemetry_as(kind, wanted).await;
    let settings: grpc::TelemetryCommand = stream.next().await.unwrap();
    assert!(matches!(settings.command, Some(Command::Settings(_))));
    let heartbeat = grpc::HeartbeatRequest {
        group: named(GROUP),
        client_type: kind.into(),
    };
    let status = client.status("Heartbeat", &heartbeat).await;
    assert!(status.message.contains("lite topics"), "{status:?}");
    let status = client.status("SyncLiteSubscription", &()).await;
    assert!(status.message.contains("lite topics"), "{status:?}");
    let (status, _) = client.try_receive(&poll(GROUP, TOPIC)).await;
    assert!(status.message.contains("lite topics"), "{status:?}");
}

#[apply(simulated)]
async fn a_namespace_is_refused_unless_it_is_listed_as_shared() {
    let setup = Setup::single().with("grpcSharedNamespaces", "prod, blue");
    let cluster = start(setup, 1).await;
    let client = client(&cluster, 0).await;
    let within = |namespace: &str, name: &str| {
        Some(grpc::Resource {
            resource_namespace: namespace.into(),
            name: name.into(),
        })
    };
    let sent_in = |namespace: &str| Message {
        topic: within(namespace, TOPIC),
        ..plain(namespace)
    };
    let poll_in = |namespace: &str| grpc::ReceiveMessageRequest {
        group: within(namespace, GROUP),
        ..poll(GROUP, TOPIC)
    };
    let route = grpc::QueryRouteRequest {
        topic: within("test", TOPIC),
        ..Default::default()
    };
    let batch = grpc::SendMessageRequest {
        messages: vec![sent_in("prod"), sent_in("test")],
    };
    let by_header = client.clone().with("x-mq-namespace", "test");
    for status in [
        client.status("QueryRoute", &route).await,
        client.status("SendMessage", &batch).await,
        client.try_receive(&poll_in("test")).await.0,
        by_header.try_send(&plain("header")).await.status.unwrap(),
    ] {
        assert_eq!(status.code(), Code::BadRequest);
        assert!(
            status.message.contains("grpcSharedNamespaces"),
            "{status:?}"
        );
    }
    client.send(&sent_in("prod")).await;
    assert_eq!(ids(&client.receive(&poll_in("blue")).await), ["prod"]);
}
