//! Output of RocketMQ's `mqadmin` for a master with a slave, and for a group without a majority.

use std::process::Command;
use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, Frame, Topic};
use tokio::time::sleep;

use super::script::java_libraries;
use crate::common::BROKER;
use crate::common::Cluster;
use crate::common::pair::{Pair, send};
use crate::common::wait::until;

const TOPIC: &str = "quick-start";
const PATIENCE: Duration = Duration::from_secs(60);

fn mqadmin(home: &std::path::Path, arguments: &[&str]) -> String {
    let mut command = Command::new("java");
    command.arg("-Xmx256m").arg("-cp").arg(java_libraries());
    for key in ["user.home", "rocketmq.home.dir"] {
        command.arg(format!("-D{key}={}", home.display()));
    }
    command.arg("org.apache.rocketmq.tools.command.MQAdminStartup");
    let output = command.args(arguments).output().expect("java");
    let errors = String::from_utf8_lossy(&output.stderr);
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{arguments:?}: {told}{errors}");
    told
}

/// Returns the cells of each output row whose first cell is `first`.
fn rows<'a>(told: &'a str, first: &str) -> Vec<Vec<&'a str>> {
    let cells = told.lines().map(|line| line.split_whitespace().collect());
    let cells = cells.filter(|cells: &Vec<&str>| cells.first() == Some(&first));
    cells.collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn mqadmin_shows_the_master_and_its_slave() {
    let pair = Pair::start(1, "").await;
    let home = tempfile::tempdir().expect("a directory");
    assert_eq!(pair.master_of(2).await, 0);
    let master = pair.connect(0).await;
    let created = master.create_topic(&Topic::new(TOPIC, 1)).await;
    created.expect("a topic");
    let begun = Instant::now();
    while send(&master, TOPIC, "first").await != Some(0) {
        assert!(begun.elapsed() < PATIENCE);
        sleep(Duration::from_millis(50)).await;
    }

    let name_server = pair.name_server.to_string();
    let told = mqadmin(home.path(), &["clusterList", "-n", &name_server]);
    let mut ids: Vec<_> = rows(&told, "DefaultCluster")
        .iter()
        .map(|cells| {
            (
                cells[1].to_string(),
                cells[2].to_string(),
                cells[3].to_string(),
            )
        })
        .collect();
    ids.sort_unstable();
    let expected = [0, 1].map(|at| {
        let address = pair.address(at).to_string();
        (BROKER.to_string(), at.to_string(), address)
    });
    assert_eq!(ids, expected, "{told}");

    let address = pair.address(0).to_string();
    let status = ["brokerStatus", "-n", &name_server, "-b", &address];
    let told = mqadmin(home.path(), &status);
    for (key, value) in [("slaveFallBehind", "0"), ("inSyncReplicas", "2")] {
        let found = rows(&told, key);
        assert_eq!(
            found.first().and_then(|cells| cells.last()),
            Some(&value),
            "{told}"
        );
    }
    let told = mqadmin(
        home.path(),
        &["haStatus", "-n", &name_server, "-b", &address],
    );
    assert!(told.contains(&pair.address(1).ip().to_string()), "{told}");
    println!("{told}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn mqadmin_reports_the_lag_without_a_majority() {
    let mut cluster = Cluster::start().await;
    let left = cluster.leader().await;
    let name_server = cluster.name_server(left).to_string();
    for words in [
        "topic create t",
        "send t a b c d e",
        "read t -g g --count 1",
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorumlog"));
        command
            .args(words.split(' '))
            .env("NAMESRV_ADDR", &name_server);
        assert!(command.status().expect("the program").success(), "{words}");
    }
    cluster.create_topic("%RETRY%g", 1).await;
    cluster.kill(&[(left + 1) % 3, (left + 2) % 3]);
    let node = cluster.connect(left).await;
    until("the loss is noticed", async || {
        let reply = node
            .call(Frame::request(208).with("consumerGroup", "g"))
            .await;
        reply.is_ok_and(|reply| reply.remark_text().contains("may be stale"))
    })
    .await;
    // `mqadmin` queries every broker of a route, and prints 0 if one of them is down.
    let names = Connection::open(cluster.name_server(left), PATIENCE)
        .await
        .unwrap();
    until("the route lists no stopped node", async || {
        let brokers = names.route("t").await.unwrap().broker_datas.into_iter();
        let mut addresses = brokers.flat_map(|broker| broker.broker_addrs.into_values());
        addresses.all(|address| std::net::TcpStream::connect(address).is_ok())
    })
    .await;
    let told = mqadmin(cluster.dir(), &["statsAll", "-t", "t", "-n", &name_server]);
    assert_eq!(rows(&told, "t")[0][1..3], ["g", "4"], "{told}");
    let told = mqadmin(cluster.dir(), &["consumerProgress", "-n", &name_server]);
    assert_eq!(rows(&told, "g")[0].last(), Some(&"4"), "{told}");
}
