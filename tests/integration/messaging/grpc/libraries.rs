//! The differences between client libraries: authorities, routes and retries.

use std::net::SocketAddr;

use quorumlog_drills::simulator;
use quorumlog_protocol::grpc::{self, AddressScheme, Code, Message, SystemProperties};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{TOPIC, client, plain, start, stored};
use crate::common::grpc::{Client, address, message, named, prepare};
use crate::common::prelude::*;

/// The version that the Go module 5.1.2 reports.
const GO_5_1_2: &str = "5.0.1-rc1";

fn library(client: &Client, language: &str, version: &str) -> Client {
    let client = client.clone().with("x-mq-language", language);
    client.with("x-mq-client-version", version)
}

/// Returns the addresses of the first queue for a client with this access point.
async fn route(client: &Client, access_point: &[SocketAddr]) -> Vec<SocketAddr> {
    let addresses = access_point.iter().map(|address| grpc::Address {
        host: address.ip().to_string(),
        port: address.port().into(),
    });
    let request = grpc::QueryRouteRequest {
        topic: named(TOPIC),
        endpoints: Some(grpc::Endpoints {
            scheme: AddressScheme::Ipv4.into(),
            addresses: addresses.collect(),
        }),
    };
    let response: grpc::QueryRouteResponse = client.call("QueryRoute", &request).await;
    let queues = response.message_queues.into_iter().take(1);
    queues
        .flat_map(|queue| queue.broker.unwrap().endpoints.unwrap().addresses)
        .map(|address| SocketAddr::new(address.host.parse().unwrap(), address.port as u16))
        .collect()
}

#[apply(simulated)]
async fn a_huffman_coded_list_of_addresses_is_accepted_as_the_authority() {
    let cluster = start(Setup::single(), 1).await;
    client(&cluster, 0).await;
    let mut socket = simulator::connect(address(&cluster, 0)).await.unwrap();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    socket.write_all(preface).await.unwrap();
    // `POST http://a:1;b:2/`. The second request refers to the table entry of the first.
    let literal = &b"\x83\x86\x84\x41\x86\x1d\xc0\xfd\xc7\x70\x5f"[..];
    for (stream, block) in [(1, literal), (3, b"\x83\x86\x84\xbe")] {
        let frame = [&[0, 0, block.len() as u8, 1, 5, 0, 0, 0, stream], block].concat();
        socket.write_all(&frame).await.unwrap();
        let mut header = [0; 9];
        while header[8] != stream {
            socket.read_exact(&mut header).await.unwrap();
            let mut payload = vec![0; u16::from_be_bytes([header[1], header[2]]).into()];
            socket.read_exact(&mut payload).await.unwrap();
        }
        assert_eq!(header[3], 1, "the response is HEADERS, not RST_STREAM");
    }
}

#[apply(simulated)]
async fn a_client_gets_a_list_only_if_it_can_use_one() {
    let cluster = start(Setup::default(), 1).await;
    let (java, all) = (
        client(&cluster, 0).await,
        [0, 1, 2].map(|at| address(&cluster, at)),
    );
    let (one, two) = (&all[2..], &all[1..]);
    until("the route has all nodes", async || {
        route(&java, one).await == all
    })
    .await;
    for (language, version, access_point, expected) in [
        ("GO", "5.1.4", one, one),
        ("GO", "5.1.4", two, &all[..]),
        ("GO", GO_5_1_2, one, one),
        ("GO", "5.2.0", two, two),
        ("PHP", "5.0.0", one, one),
    ] {
        let client = library(&java, language, version);
        assert_eq!(
            route(&client, access_point).await,
            expected,
            "{language} {version}"
        );
    }
}

#[apply(simulated)]
async fn a_client_that_needs_every_address_gets_no_dead_or_paused_node() {
    let mut cluster = start(Setup::default(), 1).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let all = [0, 1, 2].map(|at| address(&cluster, at));
    let without = |at: usize| [&all[..at], &all[at + 1..]].concat();
    let go = library(&client(&cluster, followers[0]).await, "GO", GO_5_1_2);
    let is_complete = async || route(&go, &all).await == all;
    until("the route has all nodes", is_complete).await;

    cluster.kill(&[followers[1]]);
    sleep(Duration::from_secs(4)).await;
    assert_eq!(route(&go, &all).await, without(followers[1]));
    assert_eq!(route(&library(&go, "GO", "5.1.4"), &all).await, all);
    cluster.restart_dead().await;
    until("the node has returned", is_complete).await;

    cluster.pause(leader);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(route(&go, &all).await, without(leader));
}

#[apply(simulated)]
async fn the_single_address_of_another_group_is_a_running_node() {
    let mut first = prepare(Setup::single().with("brokerName", "other")).await;
    first.restart_dead().await;
    let name_server = first.name_server(0).to_string();
    let mut second = start(Setup::default().with("namesrvAddr", &name_server), 1).await;
    let go = library(&client(&first, 0).await, "GO", "5.1.4");
    let access_point = [address(&first, 0)];
    let all = [0, 1, 2].map(|at| address(&second, at));
    let names = async |at: usize| route(&go, &access_point).await == [all[at]];
    until("the route has the first node", async || names(0).await).await;
    second.kill(&[0]);
    until("the route has the second node", async || names(1).await).await;
}

#[apply(simulated)]
async fn libraries_that_can_repeat_a_message_id_have_every_send_stored() {
    let cluster = start(Setup::single(), 1).await;
    let java = client(&cluster, 0).await.with("grpc-timeout", "3S");
    for (language, version, copies) in [
        ("PYTHON", "5.1.2", 2),
        ("NODE_JS", "1.0.8", 2),
        ("JAVA", "6.0.0", 2),
        ("GO", "5.1.4", 1),
        ("GO", GO_5_1_2, 1),
    ] {
        let (client, before) = (library(&java, language, version), stored(&cluster).await);
        client.send(&plain(version)).await;
        sleep(Duration::from_secs(2)).await;
        client.send(&plain(version)).await;
        assert_eq!(stored(&cluster).await - before, copies, "{language}");
    }
}

#[apply(simulated)]
async fn the_key_covers_every_field_that_the_application_sets() {
    let cluster = start(Setup::single(), 1).await;
    let java = client(&cluster, 0).await;
    let changed = |change: fn(&mut SystemProperties)| message(TOPIC, "id", change);
    let messages = [
        plain("id"),
        changed(|system| system.tag = Some("a".into())),
        changed(|system| system.keys = vec!["a".into()]),
        changed(|system| system.message_group = Some("a".into())),
        changed(|system| system.trace_context = Some("a".into())),
        changed(|system| system.delivery_timestamp = Some(grpc::Timestamp::from_ms(1_000))),
        Message {
            user_properties: [("a".into(), "b".into())].into(),
            ..plain("id")
        },
    ];
    for (offset, message) in (0..).zip(&messages) {
        assert_eq!(java.send(message).await.offset, offset, "{message:?}");
    }
    let retry = changed(|system| {
        (system.born_timestamp, system.queue_id) = (Some(grpc::Timestamp::from_ms(1_000)), 3);
    });
    assert_eq!(java.send(&retry).await.offset, 0);
}

#[apply(simulated)]
async fn a_refusal_after_an_unknown_or_cancelled_attempt_is_not_definite() {
    let mut cluster = start(Setup::default(), 1).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let python = library(&client(&cluster, leader).await, "PYTHON", "5.1.2");
    let code =
        async |client: &Client, id: &str| client.try_send(&plain(id)).await.status.unwrap().code();
    followers.iter().for_each(|at| cluster.pause(*at));
    let cancel = async {
        let attempt = timeout(Duration::from_millis(20), code(&python, "cancelled"));
        assert!(attempt.await.is_err());
        cluster.kill(&followers);
    };
    let (first, ()) = tokio::join!(code(&python, "unknown"), cancel);
    assert_eq!(first, Code::ProxyTimeout);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(code(&python, "new").await, Code::HaNotAvailable);
    assert_eq!(code(&python, "unknown").await, Code::ProxyTimeout);
    assert_eq!(code(&python, "cancelled").await, Code::ProxyTimeout);
}
