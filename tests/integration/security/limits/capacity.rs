//! The default limits admit a large installation, even if all of its clients share one address.

use futures_util::{StreamExt, stream};
use procfs::process::Process;
use quorumlog_protocol::codes::request;

use super::{is_debug_server, raise_descriptor_limit, terms};
use crate::common::prelude::*;
use crate::security::fixture::*;
use crate::security::tls::{ECDSA, enforce};

/// The clients connect 2,000 at a time.
#[tokio::test]
#[ignore = "needs a machine with 5 GiB and 16,384 open files"]
async fn a_leader_holds_10_000_tls_connections_without_an_election() {
    const CONNECTIONS: usize = 10_000;
    raise_descriptor_limit();
    let mut setup = Setup::default();
    if is_debug_server() {
        setup = setup.with_slow_elections();
    }
    let mut cluster = prepare(setup).await;
    let client = enforce(&mut cluster, ECDSA).client(None);
    // The harness connects without TLS.
    cluster.configure_all("tls.server.mode=permissive");
    cluster.restart_dead().await;
    cluster.create_topic("t", 1).await;
    let leader = cluster.leader().await;
    let terms_before = terms(&cluster).await;
    let process = Process::new(cluster.pid(leader).cast_signed()).unwrap();
    let table_size = process.status().unwrap().fdsize;

    // In one task, the clients would share Tokio's cooperative budget, and some would starve.
    let address = cluster.address(leader);
    let connections: Vec<Connection> = stream::iter(vec![client; CONNECTIONS])
        .map(|client| tokio::spawn(async move { connect(&client, address).await }))
        .buffer_unordered(2000)
        .map(Result::unwrap)
        .collect()
        .await;
    stream::iter(&connections)
        .for_each_concurrent(100, |connection| async move {
            connection.pull(&Pull::new("g", "t", 0, 0)).await.unwrap();
        })
        .await;
    assert!(
        connections
            .iter()
            .all(|connection| connection.closed().is_none())
    );
    assert_eq!(process.status().unwrap().fdsize, table_size);
    println!("peak {} MiB", cluster.peak_resident(leader) >> 20);

    drop(connections);
    until("the connections are closed", async || {
        process.fd_count().unwrap() < CONNECTIONS / 10
    })
    .await;
    assert_eq!(terms(&cluster).await, terms_before, "an election");
}

const TOPICS: [&str; 3] = ["orders", "payments", "refunds"];
const QUEUES: i32 = 2;

/// Creates a group with a pull, and commits an offset in each queue.
async fn commit_everywhere(leader: &Connection, group: String) {
    leader
        .pull(&Pull::new(&group, TOPICS[0], 0, 0))
        .await
        .unwrap();
    for topic in TOPICS {
        for queue in 0..QUEUES {
            leader.commit_offset(&group, topic, queue, 0).await.unwrap();
        }
    }
}

#[apply(simulated)]
#[ignore = "commits 60,000 offsets"]
async fn a_node_holds_and_reports_the_offsets_of_10_000_groups_with_three_topics() {
    const GROUPS: usize = 10_000;
    let mut cluster = Cluster::start_with(Setup::single()).await;
    for topic in TOPICS {
        cluster.create_topic(topic, QUEUES).await;
    }
    let leader = cluster.connect_leader().await;
    stream::iter(0..GROUPS)
        .for_each_concurrent(32, |number| {
            commit_everywhere(&leader, format!("g{number}"))
        })
        .await;

    cluster.kill(&[0]);
    cluster.restart_dead().await;
    let leader = cluster.connect_leader().await.with_timeout(TIMEOUT);
    // The node has counted its state again after this time.
    sleep(Duration::from_secs(2)).await;
    commit_everywhere(&leader, "late".to_string()).await;
    let stats = leader
        .call(Frame::request(request::GET_BROKER_CONSUME_STATS))
        .await
        .unwrap();
    let queues = text_of(&stats).matches("consumerOffset").count();
    assert_eq!(queues, (GROUPS + 1) * TOPICS.len() * QUEUES as usize);
}
