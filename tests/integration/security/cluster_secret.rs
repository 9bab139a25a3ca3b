//! The introduction and the rotation of the cluster secret, and registration with a name server.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorumlog_chaos::requests::peer_handshake::{self, Hello};
use quorumlog_client::tls::SecureNet;
use quorumlog_config::{SecretConfig, SecurityConfig};
use quorumlog_drills::simulator;
use quorumlog_drills::wire::{HeaderKind, Identity};
use quorumlog_drills::workload::Producers;
use quorumlog_protocol::codes::request;
use quorumlog_runtime::env::{Net, PeerListener, PeerStream};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::fixture::*;
use crate::common::pair::send;
use crate::common::prelude::*;

const TOPIC: &str = "rotated";
/// The time in which a restarting group must acknowledge the next messages.
const PROGRESS_WITHIN: Duration = Duration::from_secs(1);

/// The outgoing connections of the harness, which also reach simulated nodes.
struct HarnessNet;

impl Net for HarnessNet {
    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        unreachable!("the test only connects")
    }

    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        let to = to.parse().expect("an address");
        Box::pin(async move { Ok(Box::new(simulator::connect(to).await?) as Box<dyn PeerStream>) })
    }
}

/// Returns whether a server responds to `request` on a link with the secret in `file`, or on a
/// plain link.
async fn responds(to: SocketAddr, file: Option<&Path>, request: &[u8]) -> bool {
    let secret = file.map(|file| SecretConfig {
        file: file.into(),
        is_enforced: true,
        covers_name_servers: true,
    });
    let config = SecurityConfig {
        secret,
        ..SecurityConfig::default()
    };
    let net = SecureNet::of_node(Arc::new(HarnessNet), &config, &[]).unwrap();
    let exchange = async {
        let mut link = net.connect(&to.to_string()).await?;
        link.write_all(request).await?;
        link.read_u8().await
    };
    exchange.await.is_ok()
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn the_secret_is_introduced_and_rotated_under_load() {
    let mut cluster = Setup::default().start(TOPIC, 4).await;
    let (dir, file) = (cluster.dir().to_owned(), secret_file(&cluster));
    let recorder = cluster.recorder();
    let producers = Producers {
        pace: Duration::from_millis(20),
        ..cluster.producers(TOPIC, 4)
    };
    let load = producers.start(&recorder);
    let progresses = async || load.progress(20, PROGRESS_WITHIN).await;
    let with_file = format!("clusterSecretFile={}", file.display());
    for (command, lines) in [
        (
            "secret cluster.secret",
            &[&with_file, "clusterSecretMode=permissive"][..],
        ),
        ("secret old.secret", &["clusterSecretMode=enforcing"]),
        ("secret cluster.secret --rotate", &[]),
        ("secret cluster.secret --rotate", &[]),
        ("secret cluster.secret --rotate", &[]),
    ] {
        assert!(run(&dir, command).0, "{command}");
        if command.contains("old") {
            std::fs::copy(&file, dir.join("old.secret")).unwrap();
        }
        for at in 0..3 {
            lines.iter().for_each(|line| cluster.configure(at, line));
            assert!(cluster.terminate(at).await.success());
            // The other two nodes are one step apart, and must form the majority.
            assert!(progresses().await, "{command}: without n{at}");
            cluster.restart_dead().await;
            assert!(progresses().await, "{command}: with n{at}");
        }
    }
    load.stop().await;
    cluster.drain_and_check(&recorder, TOPIC, 4).await;

    let hello = Hello {
        version: peer_handshake::VERSION,
        group: BROKER,
        from: 9,
        to: 9,
    }
    .frame();
    let request = Frame::request(request::GET_BROKER_CLUSTER_INFO).encode(HeaderKind::Json);
    let old = dir.join("old.secret");
    for node in cluster.iter() {
        assert!(responds(node.peer, Some(&file), &hello).await);
        assert!(!responds(node.peer, None, &hello).await);
        assert!(!responds(node.peer, Some(&old), &hello).await);
        assert!(responds(node.address, Some(&file), &request).await);
        assert!(!responds(node.address, Some(&old), &request).await);
    }
    let (created, output) = run(&dir, "secret cluster.secret");
    assert!(!created && output.contains("--rotate"), "{output}");
}

/// Starts a name server, a master and a slave with the secret in the returned directory.
async fn pair_with_secret() -> (Pair, TempDir) {
    let dir = crate::common::test_dir();
    assert!(run(dir.path(), "secret cluster.secret").0);
    let line = format!(
        "clusterSecretFile={}/cluster.secret\n",
        dir.path().display()
    );
    let mut pair = Pair::of_files(Vec::new()).await;
    pair.start_name_server(&line).unwrap();
    for at in 0..2 {
        pair.add(&format!("{}\n{line}", example_file(at))).await;
    }
    assert_eq!(pair.master_of(2).await, 0);
    let master = pair.connect(0).await;
    until("the slave is in sync", async || {
        send(&master, "t", "k").await == Some(0)
    })
    .await;
    (pair, dir)
}

#[apply(simulated)]
async fn only_holders_of_the_secret_register_with_a_name_server_or_join_a_master() {
    let (pair, _dir) = pair_with_secret().await;
    let master = pair.connect(0).await;
    let topics = json!({"topicConfigTable": {}, "dataVersion": {"stateVersion": 1_i64 << 62}});
    let body = json!({"topicConfigSerializeWrapper": topics});
    let hijack = named("t").request(103).with_body(body.to_string());
    let stranger = connect(&Identity::default(), pair.name_server).await;
    assert_eq!(code_of(&stranger, hijack).await, NO_PERMISSION);
    assert_eq!(
        code_of(&master, named("t").request(906)).await,
        NO_PERMISSION
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs the executable"]
async fn the_promote_command_uses_the_secret() {
    let (mut pair, _dir) = pair_with_secret().await;
    pair.lose_master(0, 1).await;
    pair.run_promote(1, &[]).into_result().unwrap();
}

#[apply(simulated)]
#[ignore]
async fn a_hundred_thousand_topics_are_registered() {
    let pair = Pair::start(0, "").await;
    pair.master_of(1).await;
    let master = pair.connect(0).await.with_timeout(TIMEOUT);
    let name = |number: usize| format!("{number:x<120}");
    for first in (0..100_000).step_by(10_000) {
        let topic = |number| {
            let name = name(number);
            json!({"topicName": name, "readQueueNums": 1, "writeQueueNums": 1, "perm": 6})
        };
        let body = json!({"topicConfigList": Vec::from_iter((first..first + 10_000).map(topic))});
        let request =
            Frame::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(body.to_string());
        master.call(request).await.unwrap();
    }
    let naming = Connection::open(pair.name_server, Duration::from_secs(5))
        .await
        .unwrap();
    for number in [0, 50_000, 99_999] {
        until_ok("the topic has a route", async || {
            naming.route(&name(number)).await
        })
        .await;
    }
}

#[tokio::test]
#[ignore]
async fn a_node_with_a_wrong_secret_is_diagnosed_and_does_not_recover_a_running_group() {
    let mut cluster = secured(Setup::default().with_slow_elections()).await;
    cluster.create_topic(TOPIC, 1).await;
    cluster.kill(&[2]);
    let dir = cluster.dir();
    assert!(run(dir, "secret wrong.secret").0);
    let text = std::fs::read_to_string(dir.join("n2.conf")).unwrap();
    std::fs::write(
        dir.join("wrong"),
        text.replace("cluster.secret", "wrong.secret"),
    )
    .unwrap();
    std::fs::write(
        dir.join("none"),
        text + "clusterSecretFile=\nauthenticationEnabled=\nauthorizationEnabled=\n",
    )
    .unwrap();
    for (words, expected) in [
        ("doctor -c wrong", "different cluster secret"),
        ("recover -c wrong", "rejects this node"),
        ("recover -c none", "rejects this node"),
    ] {
        let (succeeded, output) = run(dir, words);
        assert!(!succeeded && output.contains(expected), "{words}: {output}");
    }
}
