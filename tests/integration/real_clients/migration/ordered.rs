//! `migrate --ordered` under several producers with stale routes, and a consumer that lags.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use super::{
    Old, PATIENCE, POLL, QUEUES, Script, bodies, check_order, prepare, wait_for_all,
    wait_for_progress,
};
use crate::common::prelude::*;
use crate::storage::import::fixture::quorumlog;

const MOVE: &str = "--from old --into broker-a --ordered steps --yes --timeout 3m";
const PRODUCERS: i64 = 3;
const PAUSE_MAX_MS: i64 = 90_000;

/// Starts the DLedger group `old`.
fn start_dledger(old: &Old) -> Vec<Running> {
    let ports = [free_port(), free_port(), free_port()];
    let peers = [0, 1, 2].map(|at: usize| format!("n{at}-127.0.0.1:{}", ports[at] + 4));
    let brokers = ports.iter().enumerate().map(|(at, port)| {
        let keys = format!(
            "brokerName=old\nlistenPort={}\nenableDLegerCommitLog=true\ndLegerGroup=old\n\
             dLegerPeers={}\ndLegerSelfId=n{at}\n",
            port + 2,
            peers.join(";")
        );
        old.broker(at, &keys)
    });
    brokers.collect()
}

async fn start_clients(old: &Old) -> Script {
    let master = old.master("old", 3).await;
    old.master(BROKER, 3).await;
    master
        .create_topic(&Topic::new("steps", QUEUES))
        .await
        .unwrap();
    let naming = Connection::open(old.name_server.parse().unwrap(), PATIENCE)
        .await
        .unwrap();
    retry(PATIENCE, POLL, async || naming.route("steps").await)
        .await
        .unwrap();
    old.site.write("slow-old", "");
    let mut clients = Script::java(
        "JavaKeepsOrder.java",
        &[&old.name_server],
        &old.site.path(""),
    );
    wait_for_progress(&mut clients);
    clients
}

/// Moves the lag of the consumer to another group, so that the other messages could overtake.
fn move_lag(old: &Old, from: &str, to: &str) {
    let file = |broker: &str| old.site.path(&format!("slow-{broker}"));
    std::fs::rename(file(from), file(to)).unwrap();
}

fn expect(old: &Old, options: &str, status: i32, part: &str) {
    let (code, text) = old.migrate(options);
    assert!(
        code == Some(status) && text.contains(part),
        "{options}: {code:?} {text}"
    );
}

/// Runs the command until it prints `step`, and kills it with SIGKILL.
fn kill_at(old: &Old, options: &str, step: &str) {
    let mut command = quorumlog();
    command.args(["migrate", "--namesrv", &old.name_server]);
    command.args(["--route-wait", "4s", "--settle", "2s"]);
    command.args(options.split(' ')).stdout(Stdio::piped());
    let mut process = Running(command.spawn().unwrap());
    let output = BufReader::new(process.0.stdout.take().unwrap());
    for line in output.lines().map_while(Result::ok) {
        println!("{line}");
        if line.contains(step) {
            return;
        }
    }
    panic!("{options}: the command ended before {step:?}");
}

/// Waits until `broker` has acknowledged a further send of each producer.
fn wait_for_producers(clients: &mut Script, broker: &str) {
    let before = clients.catch_up();
    for producer in 0..PRODUCERS {
        clients.wait(PATIENCE, |rows| {
            let mut new = rows[before..].iter().rev();
            new.any(|row| row["broker"] == broker && row["producer"] == producer)
        });
    }
}

/// Returns the first step that was delivered before its predecessor.
fn first_overtaking(rows: &[Value]) -> Option<&str> {
    let mut next_steps = BTreeMap::<&str, u64>::new();
    for body in bodies(rows, "received") {
        let (key, step) = body.split_once(' ').unwrap();
        let step: u64 = step.parse().unwrap();
        let next = next_steps.entry(key).or_default();
        if step > *next {
            return Some(body);
        }
        *next = (step + 1).max(*next);
    }
    None
}

/// Returns the longest time between two acknowledgements of one producer.
fn longest_pause_ms(rows: &[Value]) -> i64 {
    let pauses = (0..PRODUCERS).filter_map(|producer| {
        let sends = rows.iter().filter(|row| row["producer"] == producer);
        let times: Vec<i64> = sends.filter_map(|row| row["ms"].as_i64()).collect();
        times.windows(2).map(|pair| pair[1] - pair[0]).max()
    });
    pauses.max().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn an_ordered_move_and_its_undo_keep_the_order_when_killed_at_each_step() {
    let (mut cluster, old) = prepare().await;
    let brokers = start_dledger(&old);
    cluster.restart_dead().await;
    let mut clients = start_clients(&old).await;
    let undo = format!("{MOVE} --undo");

    expect(&old, &format!("{MOVE} --ordered typo"), 1, "typo");
    for step in [
        "has the topics",
        "has order=true",
        "for the clients",
        "consumers keep up",
    ] {
        kill_at(&old, MOVE, step);
    }
    expect(&old, &format!("{MOVE} --max-lag 1s"), 1, "was not started");
    wait_for_producers(&mut clients, "old");
    for step in [
        "pause begins",
        "last messages",
        "pause ends",
        "until it has drained",
    ] {
        kill_at(&old, MOVE, step);
    }
    expect(&old, MOVE, 0, "safe to shut it down");
    wait_for_producers(&mut clients, BROKER);

    move_lag(&old, "old", BROKER);
    expect(&old, "--from old --undo", 1, "--ordered steps");
    for step in ["consumers keep up", "pause begins", "last messages"] {
        kill_at(&old, &undo, step);
    }
    expect(&old, &undo, 0, "accepts sends again");
    wait_for_producers(&mut clients, "old");

    // The way back also starts in the middle of the pause.
    move_lag(&old, BROKER, "old");
    kill_at(&old, MOVE, "pause begins");
    expect(&old, &undo, 0, "accepts sends again");
    wait_for_producers(&mut clients, "old");

    let before = clients.catch_up();
    expect(&old, MOVE, 0, "safe to shut it down");
    drop(brokers);
    wait_for_producers(&mut clients, BROKER);
    let count = clients.catch_up();
    let sent = wait_for_all(&mut clients, count);
    assert_eq!(first_overtaking(&clients.rows), None);
    assert_eq!(bodies(&clients.rows, "mixed").next(), None);
    check_order(&clients.rows);
    let pause = longest_pause_ms(&clients.rows[before..]);
    println!("{sent} sends arrived in order; the last move paused a producer for {pause} ms");
    assert!(pause <= PAUSE_MAX_MS);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_plain_drain_reorders_keys() {
    let (mut cluster, old) = prepare().await;
    let _brokers = start_dledger(&old);
    cluster.restart_dead().await;
    let mut clients = start_clients(&old).await;
    assert_eq!(first_overtaking(&clients.rows), None);

    let plain = "--from old --into broker-a --yes";
    kill_at(&old, plain, "until it has drained");
    wait_for_producers(&mut clients, BROKER);
    let count = clients.catch_up();
    wait_for_all(&mut clients, count);
    assert_ne!(first_overtaking(&clients.rows), None);
    expect(&old, MOVE, 1, "both groups accept");
}
