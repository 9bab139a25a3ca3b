//! A group behind a group address. The tests take the part of the load balancer: each client
//! connects to one node, and to another one after a failure.

use bytes::BytesMut;
use quorumlog_drills::simulator::{Stream, connect};
use quorumlog_drills::wire::{self, HeaderKind, decode_records};
use quorumlog_protocol::header::LANGUAGE_GO;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{PATIENCE, TOPIC, route_at};
use crate::common::prelude::*;
use crate::messaging::semantics::send;

const ADDRESS: &str = "balancer.example:10911";

async fn start(setup: Setup) -> Cluster {
    setup
        .with("brokerGroupAddress", ADDRESS)
        .start(TOPIC, 1)
        .await
}

async fn join(cluster: &Cluster, at: usize, client: &str) -> Connection {
    let (connection, consumer) = (
        cluster.connect(at).await,
        [Consumer::new("g", TOPIC, "wanted", 1)],
    );
    connection
        .heartbeat(client, &[], &consumer)
        .await
        .expect("a heartbeat");
    connection
}

/// Waits until `to` lists the members.
async fn until_members(to: &Connection, members: &[&str]) {
    until(&format!("the members are {members:?}"), async || {
        consumer_list(to, "g")
            .await
            .is_ok_and(|list| list == members)
    })
    .await;
}

#[apply(simulated)]
async fn routes_have_only_the_group_address_and_the_cluster_table_has_the_nodes() {
    let apart = Pair::of_files(Vec::new()).await;
    let mut cluster =
        start(Setup::default().with("namesrvAddr", &apart.name_server.to_string())).await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    let servers = [cluster.name_server(follower), apart.name_server];
    for server in servers {
        until_ok("the topic has a route", async || {
            route_at(server, TOPIC).await
        })
        .await;
        let naming = Connection::open(server, PATIENCE).await.unwrap();
        until("the table has all nodes", async || {
            let table = naming.cluster().await.unwrap().broker_addr_table;
            let addresses = &table[BROKER].broker_addrs;
            (table.len(), addresses.len()) == (1, 3)
                && addresses.get(&0) == Some(&cluster.address(leader).to_string())
        })
        .await;
    }
    cluster.kill(&[leader]);
    for server in servers.repeat(20) {
        let brokers = route_at(server, TOPIC).await.unwrap().broker_datas;
        let addresses = brokers.into_iter().flat_map(|broker| broker.broker_addrs);
        assert_eq!(Vec::from_iter(addresses), [(0, ADDRESS.to_string())]);
    }
}

#[apply(simulated)]
async fn a_consumer_keeps_its_membership_and_its_filter_when_its_node_dies() {
    let mut cluster = start(Setup::default()).await;
    let (leader, others) = (cluster.leader().await, cluster.followers().await);
    let (moved, stayed) = (
        join(&cluster, leader, "moved").await,
        join(&cluster, others[0], "stayed").await,
    );
    for tag in ["unwanted", "wanted"] {
        let message = Message::new(TOPIC, 0, tag, tag).with_property("TAGS", tag);
        send(&moved, &message).await;
    }
    // The client returns to the restarted node, which has to learn of it from its peers.
    cluster.kill(&[leader]);
    assert_eq!(
        consumer_list(&stayed, "g").await.unwrap(),
        ["moved", "stayed"]
    );
    cluster.restart_dead().await;
    let moved = cluster.connect(leader).await;
    let pulled = call_ok(&moved, registered_pull("g", TOPIC, "TAG")).await;
    assert_eq!(decode_records(pulled.body).unwrap().len(), 1);

    // The new connection is matched to its client: it is notified, and its end counts.
    unregister(&stayed, "stayed", "g").await.unwrap();
    until_members(&moved, &["moved"]).await;
    let third = join(&cluster, others[1], "third").await;
    assert_eq!(
        moved
            .server_request(PATIENCE)
            .await
            .expect("a notification")
            .code,
        40
    );
    drop(moved);
    until_members(&third, &["third"]).await;
}

#[apply(simulated)]
async fn a_producer_without_a_heartbeat_receives_transaction_checks() {
    let cluster = start(Setup::default().with("transactionTimeOut", "100")).await;
    let producer = cluster.connect_follower().await;
    let half = Message::new(TOPIC, 0, "k", "half")
        .with_property("TRAN_MSG", "true")
        .with_property("PGROUP", "p");
    send(&producer, &half).await;
    assert_eq!(
        producer
            .server_request(PATIENCE)
            .await
            .expect("a check")
            .code,
        39
    );
}

/// RocketMQ's tools compare the store host with broker 0 to find out whether a message is consumed.
#[apply(simulated)]
async fn a_follower_names_the_leader_as_the_store_host_of_a_queried_message() {
    let cluster = start(Setup::default()).await;
    let follower = cluster.connect_follower().await;
    let message = Message::new(TOPIC, 0, "id", "body").with_property("KEYS", "k");
    let sent = send_once(&follower, &message).await;
    assert!(sent.stored().is_some(), "{sent:?}");
    let found = follower.query_messages(TOPIC, "k").await.unwrap();
    assert_eq!(found[0].store_host, cluster.address(cluster.leader().await));
}

/// The Go client waits 30 s for a pull whose connection closes, but only 3 s after an error.
#[apply(simulated)]
async fn a_node_that_stops_fails_the_long_polls_of_go_clients() {
    let mut cluster = start(Setup::default()).await;
    let follower = cluster.followers().await[0];
    let mut client = connect(cluster.address(follower)).await.unwrap();
    let poll = Pull::new("g", TOPIC, 0, 0)
        .request()
        .with("sysFlag", 6)
        .with("suspendTimeoutMillis", 20_000);
    let mut poll = poll.encode(HeaderKind::Binary).to_vec();
    // The language follows two lengths and the request code.
    poll[10] = LANGUAGE_GO;
    client.write_all(&poll).await.unwrap();
    let receive = async |client: &mut Box<dyn Stream>| {
        let mut received = BytesMut::with_capacity(4096);
        client.read_buf(&mut received).await.unwrap();
        wire::split(&mut received).unwrap().expect("a response")
    };
    // The response to a later request on this connection shows that the node has read the pull.
    let mut later = Frame::request(code::CONSUMER_LIST).with("consumerGroup", "g");
    later.opaque = 1;
    let later = later.encode(HeaderKind::Binary);
    client.write_all(&later).await.unwrap();
    assert_eq!(receive(&mut client).await.opaque, 1);
    tokio::join!(cluster.terminate(follower), async {
        assert_eq!(receive(&mut client).await.code, 2);
        // The pull of another queue arrives after the connection has become idle.
        sleep(Duration::from_millis(20)).await;
        client.write_all(&poll).await.unwrap();
        assert_eq!(receive(&mut client).await.code, 2);
    });
}
