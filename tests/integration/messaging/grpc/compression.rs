//! Compressed bodies that cost far more than their size.

use std::io::Write;

use futures_util::future::join_all;
use quorumlog_drills::wire;
use quorumlog_protocol::grpc::{self, Code};

use super::renewal::create_group;
use super::{GROUP, TOPIC, client, ids, start};
use crate::common::grpc::{Client, message, named, poll, system};
use crate::common::prelude::*;
use crate::security::fixture::{add_user, password, secured};

const MIB: usize = 1 << 20;

fn zeros(bytes: usize) -> Vec<u8> {
    let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
    zlib.write_all(&vec![0; bytes]).unwrap();
    zlib.finish().unwrap()
}

/// Returns a valid body of one byte, after three million empty blocks of 10 bits.
fn empty_blocks() -> Vec<u8> {
    let (body, four_blocks) = (zeros(1), [0x02, 0x08, 0x20, 0x80, 0x00]);
    [&body[..2], &four_blocks.repeat(750_000), &body[2..]].concat()
}

fn compressed(body: Vec<u8>) -> grpc::Message {
    grpc::Message {
        body: body.into(),
        ..message(TOPIC, "m", |system| {
            system.set_body_encoding(grpc::Encoding::Gzip)
        })
    }
}

/// Stores compressed bodies as a remoting producer does. The ids are their indexes.
async fn store(cluster: &Cluster, bodies: Vec<Vec<u8>>) {
    let remoting = cluster.connect(0).await;
    for (index, body) in bodies.into_iter().enumerate() {
        let message = wire::Message::new(TOPIC, 0, &index.to_string(), body);
        let request = send_request(&message).with("f", 1);
        remoting.call(request).await.unwrap();
    }
}

#[apply(simulated)]
async fn a_send_is_authorized_before_its_body_is_decompressed_within_limits() {
    let cluster = secured(Setup::single()).await;
    cluster.create_topic(TOPIC, 1).await;
    let root = cluster.connect(0).await;
    add_user(&root, "nobody", None).await;
    add_user(&root, "app", Some(TOPIC)).await;
    for (user, bodies, code, reason) in [
        ("nobody", vec![b"damaged".into()], Code::Unauthorized, ""),
        ("nobody", vec![empty_blocks()], Code::Unauthorized, ""),
        (
            "app",
            vec![empty_blocks()],
            Code::MessageCorrupted,
            "processor time",
        ),
        (
            "app",
            vec![zeros(5 * MIB)],
            Code::MessageBodyTooLarge,
            "maxMessageSize",
        ),
        (
            "app",
            vec![zeros(3 * MIB); 6],
            Code::MessageBodyTooLarge,
            "split the call",
        ),
        ("app", vec![zeros(9), zeros(3 * MIB)], Code::Ok, ""),
    ] {
        let client = client(&cluster, 0).await.signed(user, &password(user));
        let messages = bodies.into_iter().map(compressed).collect();
        let status = client
            .status("SendMessage", &grpc::SendMessageRequest { messages })
            .await;
        assert!(
            status.code() == code && status.message.contains(reason),
            "{user}: {status:?}"
        );
    }
    let stored = root
        .pull_up_to(Pull::new("r", TOPIC, 0, 0), 2)
        .await
        .unwrap();
    assert_eq!([stored[0].body.len(), stored[1].body.len()], [9, 3 * MIB]);
}

#[apply(simulated)]
async fn messages_that_do_not_fit_a_response_follow_in_order_and_use_no_attempt() {
    let cluster = start(Setup::single(), 1).await;
    store(&cluster, vec![zeros(9 * MIB); 3]).await;
    let client = client(&cluster, 0).await;
    for (group, is_orderly) in [("any", false), ("orderly", true)] {
        create_group(&cluster, group, is_orderly).await;
        for id in ["0", "1", "2"] {
            let received = client.receive(&poll(group, TOPIC)).await;
            assert_eq!(
                (ids(&received), received[0].body.len()),
                (vec![id], 9 * MIB)
            );
            assert_eq!(system(&received[0]).delivery_attempt, Some(1));
            assert_eq!(client.ack(group, &received[0]).await, Code::Ok);
        }
    }
}

#[apply(simulated)]
async fn a_stored_body_beyond_the_budget_is_kept_and_does_not_block_its_queue() {
    let cluster = start(Setup::single(), 1).await;
    create_group(&cluster, GROUP, true).await;
    store(&cluster, vec![empty_blocks(), zeros(7)]).await;
    let client = client(&cluster, 0).await;
    let costly = client.receive(&poll(GROUP, TOPIC)).await.remove(0);
    assert_eq!(
        system(&costly).body_digest.as_ref().unwrap().checksum,
        "0".repeat(32)
    );
    client.dead_letter(GROUP, &costly).await;
    assert_eq!(ids(&client.receive(&poll(GROUP, TOPIC)).await), ["1"]);
    let remoting = cluster.connect(0).await;
    let dead = remoting
        .pull_up_to(Pull::new("r", "%DLQ%g", 0, 0), 1)
        .await
        .unwrap();
    assert!(dead[0].body == empty_blocks() && costly.body == empty_blocks());
}

#[apply(simulated)]
async fn a_transaction_check_has_the_decompressed_body() {
    let cluster = start(Setup::single().with("transactionTimeOut", "100"), 1).await;
    let client = client(&cluster, 0).await;
    let publishing = grpc::Publishing {
        topics: Vec::from_iter(named(TOPIC)),
        ..Default::default()
    };
    let mut stream = client.telemetry(grpc::PubSub::Publishing(publishing)).await;
    let half = wire::Message::new(TOPIC, 0, "half", zeros(2 * MIB))
        .with_property("TRAN_MSG", "true")
        .with_property("PGROUP", TOPIC);
    let request = send_request(&half).with("a", TOPIC).with("f", 5);
    cluster.connect(0).await.call(request).await.unwrap();
    loop {
        let command: grpc::TelemetryCommand = stream.next().await.unwrap();
        if let Some(grpc::Command::RecoverOrphanedTransactionCommand(check)) = command.command {
            return assert_eq!(check.message.unwrap().body.len(), 2 * MIB);
        }
    }
}

/// Polls until it has one message, and returns the size of the body.
async fn receive_one(client: &Client) -> usize {
    let request = grpc::ReceiveMessageRequest {
        batch_size: 1,
        ..poll(GROUP, TOPIC)
    };
    loop {
        if let Some(message) = client.receive(&request).await.pop() {
            assert_eq!(client.ack(GROUP, &message).await, Code::Ok);
            return message.body.len();
        }
    }
}

#[tokio::test]
#[ignore = "measures a real process"]
async fn concurrent_receives_of_expanding_bodies_stay_within_the_memory_limit() {
    const MESSAGES: usize = 40;
    let cluster = start(Setup::single().with_memory_gib(1), 1).await;
    store(&cluster, vec![zeros(15 * MIB); MESSAGES]).await;
    let clients = join_all((0..MESSAGES).map(|_| client(&cluster, 0))).await;
    let before = cluster.peak_resident(0);
    let sizes = join_all(clients.iter().map(receive_one)).await;
    let grown = (cluster.peak_resident(0) - before) as usize / MIB;
    println!("the peak has grown by {grown} MiB");
    assert_eq!(sizes, [15 * MIB; MESSAGES]);
    // The limit is 96 MiB, and the allocator keeps some freed memory.
    assert!(grown < 160);
}
