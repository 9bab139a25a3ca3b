//! Each command covers all groups, and never presents a partial result as complete.

use quorumlog_drills::cluster::Deployment;
use rustix::process::Signal;
use tokio::net::{TcpListener, TcpStream};

use super::{Shell, UNKNOWN, deployment};
use crate::common::demo_group::DemoGroup;
use crate::common::prelude::*;

const SINGLE_A: &str = "brokerName=a";
const SINGLE_B: &str = "brokerName=b";
const MASTER_B: &str = "brokerName=b\nbrokerId=0\nbrokerRole=SYNC_MASTER\nslaveReadEnable=true";
const SLAVE_B: &str = "brokerName=b\nbrokerId=1\nbrokerRole=SLAVE\nslaveReadEnable=true";

/// Starts one broker for each set of keys.
fn start(brokers: &mut Deployment, files: &[&str]) -> Shell {
    for keys in files {
        let at = brokers.add(keys).unwrap();
        brokers.start(at).unwrap();
    }
    Shell::of(brokers.name_server)
}

#[tokio::test]
#[ignore]
async fn query_searches_every_group_and_is_unknown_while_a_group_is_lost() {
    let (_dir, mut brokers) = deployment();
    let shell = start(&mut brokers, &[SINGLE_A, SINGLE_B]);
    for (at, key) in ["in-a", "in-b"].into_iter().enumerate() {
        let only = format!("--broker {}", brokers[at].address);
        shell.until(&format!("topic create t {only}"), 0, &[]).await;
        let send = format!("send t body --key {key} {only}");
        shell.run(&send, 0, &[]).await;
    }
    shell.until("status", 0, &["group a", "group b"]).await;
    shell
        .run("query in-b", 0, &["stored: topic t", "broker group b"])
        .await;
    shell.run("query absent", 1, &["not stored"]).await;
    shell
        .run("query in-b --broker-name a", 1, &["not stored"])
        .await;
    shell
        .run(
            "query in-b --broker-name c",
            UNKNOWN,
            &["no such broker group"],
        )
        .await;

    brokers[1].signal(Signal::STOP).unwrap();
    shell
        .run("status", UNKNOWN, &["unknown: 1 of 2", "b is unknown"])
        .await;
    assert_eq!(
        shell.json("topic list", UNKNOWN, "/0/messages").await,
        json!(["unknown"])
    );
    // A paused node must not use up the long timeout of the search.
    let expected = ["stored: topic t", "unknown: b: ", "no response within 2s"];
    shell.run("query in-a", 0, &expected).await;

    brokers.kill(1);
    shell
        .until("status", UNKNOWN, &["b is unknown", "have lost all nodes"])
        .await;
    let text = shell.run("query in-b", UNKNOWN, &["unknown: b: "]).await;
    assert!(!text.contains("not stored"), "{text}");
    shell
        .run("query in-a", 0, &["stored: topic t", "unknown: b: "])
        .await;
    for (words, status, expected) in [
        ("topic delete t --yes", UNKNOWN, "--broker-name"),
        ("topic show t", UNKNOWN, "at least 1 message"),
        ("topic show other", UNKNOWN, "groups that responded"),
        ("read t --group g", UNKNOWN, "lag of group g is unknown"),
        ("group lag g", UNKNOWN, "at least 0 messages"),
        ("transaction list", UNKNOWN, "groups that responded"),
        ("send t more", 0, "sent to t on a"),
        ("send other more", UNKNOWN, "unknown: b: "),
        ("bench consume --topic t", UNKNOWN, "unknown: b: "),
        ("broker-group forget a", 1, "a is registered"),
        ("broker-group forget c", 1, "no name server lists c"),
        ("broker-group forget b", 0, "removed b"),
        ("query in-b", 1, "not stored"),
    ] {
        shell.run(words, status, &[expected]).await;
    }
}

#[tokio::test]
#[ignore]
async fn commands_work_while_one_group_has_no_master() {
    let (_dir, mut brokers) = deployment();
    let shell = start(&mut brokers, &[SINGLE_A, MASTER_B, SLAVE_B]);
    shell
        .until(
            "status",
            0,
            &["healthy: 2 of 2 broker groups", "2 of 2 in sync"],
        )
        .await;
    for (words, pointer, expected) in [
        ("topic create t --queues 1", "/brokers", json!([["a", "b"]])),
        ("send t one --broker-name b", "/broker", json!(["b"])),
        ("read t --group g --broker-name b", "/body", json!(["one"])),
        ("send t two --broker-name a", "/broker", json!(["a"])),
        // The consumer group does not exist in a yet, but its lag there counts.
        ("group lag g", "/lag", json!([1])),
        ("group list", "/0/lag", json!([1])),
        ("topic show t", "/groups/0/lag", json!([1])),
        ("send t three --broker-name b", "/offset", json!([1])),
        ("read t", "/body", json!(["one", "two", "three"])),
        ("read t --group g", "/broker", json!(["a", "b"])),
        ("group reset g --to earliest -y", "/lag", json!([1, 2])),
        ("topic create u", "/queues", json!([4])),
        ("topic delete u -y", "/brokers", json!([["a", "b"]])),
    ] {
        assert_eq!(shell.json(words, 0, pointer).await, expected, "{words}");
    }
    for words in [
        "send t x --queue 0",
        "group reset g --topic t --to-offsets 0",
        "transaction commit p 1",
        "voter remove n1",
    ] {
        shell.run(words, 1, &["--broker-name a or b"]).await;
    }

    brokers.kill(1);
    let first_line = "unavailable: 1 of 2 broker groups are healthy; b is unavailable";
    let text = shell
        .until("status", 1, &[first_line, "there is no master"])
        .await;
    let (a, b) = text.split_once("== b ==").unwrap();
    let slave = brokers[2].address.to_string();
    assert!(!a.contains(&slave) && b.contains(&slave), "{text}");
    shell
        .run("status --broker-name a", 0, &["healthy: n0 leads"])
        .await;
    assert_eq!(shell.json("topic list", 0, "/0/messages").await, json!([3]));
    shell.run("group lag g", 0, &["3 messages behind"]).await;
    for _ in 0..4 {
        shell.run("send t more", 0, &["sent to t on a"]).await;
    }
    let partial = ["created topic v with 4 queues on a\n", "b: ", "[REFUSED]"];
    shell.run("topic create v", 1, &partial).await;
    shell
        .run("topic delete v -y", 1, &["nothing was changed"])
        .await;
}

#[tokio::test]
#[ignore]
async fn status_names_the_master_the_slave_their_broker_ids_and_the_mode() {
    let (_dir, mut brokers) = deployment();
    let shell = start(&mut brokers, &[MASTER_B, SLAVE_B]);
    let (master, slave) = (brokers[0].address, brokers[1].address);
    let check = |text: String| {
        let words = Vec::from_iter(text.split_whitespace());
        for row in [format!("0 {master} master"), format!("1 {slave} slave")] {
            assert!(words.join(" ").contains(&row), "{text}");
        }
        for internal in ["leader", "learner", "TERM", "term", "n1", "n2"] {
            assert!(!words.contains(&internal), "{text}");
        }
    };
    let mode = "mode master/slave (synchronous, 2 copies)";
    check(
        shell
            .until("status", 0, &["healthy", "2 of 2", "brokerId", mode])
            .await,
    );
    let json = [r#""role_name":"master""#, r#""role_name":"slave""#];
    shell.run("status --json", 0, &json).await;
    brokers.kill(0);
    check(
        shell
            .until("status", 1, &["no master", "mode master/slave"])
            .await,
    );
}

#[tokio::test]
#[ignore]
async fn a_change_needs_a_selection_if_the_name_server_has_two_clusters() {
    let (_dir, mut brokers) = deployment();
    let files = [
        "brokerName=a\nbrokerClusterName=A",
        "brokerName=b\nbrokerClusterName=B",
    ];
    let shell = start(&mut brokers, &files);
    shell.until("status", 0, &["healthy: 2 of 2"]).await;
    shell.run("topic create t", 1, &["--cluster A or B"]).await;
    shell
        .run("topic create t --cluster B", 0, &["queues on b\n"])
        .await;
    shell
        .run("topic create t --cluster A", 0, &["queues on a\n"])
        .await;
    shell.run("topic delete t", 1, &["--cluster A or B"]).await;
}

#[tokio::test]
#[ignore = "runs the executable"]
async fn the_cluster_command_starts_several_groups_and_bench_loads_all_of_them() {
    let demo = DemoGroup::start("cluster --groups 2 --nodes 1");
    let rows = demo
        .output
        .lines()
        .filter(|row| row.starts_with("RaftNode"));
    let servers = Vec::from_iter(rows.map(|row| row.split_whitespace().nth(5).unwrap()));
    assert_eq!(servers.len(), 2, "{}", demo.output);
    for server in &servers {
        Shell::of(server)
            .until("status", 0, &["healthy: 2 of 2"])
            .await;
    }
    let shell = Shell::of(servers[1]);
    shell
        .run("bench produce --warm-up 0 --duration 3s", 0, &[])
        .await;
    for name in ["RaftNode00", "RaftNode01"] {
        let show = format!("topic show BenchTopic --broker-name {name}");
        assert!(
            shell.json(&show, 0, "/messages").await[0].as_i64() > Some(0),
            "{name}"
        );
    }
    let stored = shell.json("topic show BenchTopic", 0, "/messages").await;
    assert_eq!(shell.json("bench consume", 0, "/messages").await, stored);
}

#[tokio::test]
#[ignore]
async fn commands_work_with_a_group_address() {
    let (_dir, mut brokers) = deployment();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let balancer = listener.local_addr().unwrap();
    let keys = format!("{SINGLE_B}\nbrokerGroupAddress={balancer}");
    let shell = start(&mut brokers, &[SINGLE_A, &keys]);
    let node = brokers[1].address;
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(node).await.unwrap();
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut server).await },
            );
        }
    });
    let (node, balancer) = (node.to_string(), balancer.to_string());
    shell.until("status", 0, &["healthy: 2 of 2", &node]).await;
    let text = shell
        .run(&format!("status --broker {balancer}"), 0, &[&node])
        .await;
    let mut mentions = text.lines().filter(|line| line.contains(&balancer));
    assert!(
        mentions.all(|line| line.contains("group address")),
        "{text}"
    );
    shell
        .run(
            "bench produce --warm-up 0 --duration 3s --json",
            0,
            &[&balancer],
        )
        .await;
    let send = format!("send BenchTopic body --key k --broker {balancer}");
    shell.run(&send, 0, &[]).await;
    shell.run("query k", 0, &["broker group b"]).await;
}
