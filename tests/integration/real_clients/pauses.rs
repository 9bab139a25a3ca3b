//! Node kills under a Java push consumer with default settings. Measures the consumer's total
//! pause, with and without reads from followers, and checks that it receives every message in
//! order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use super::script::Script;
use crate::common::prelude::*;

const TOPIC: &str = "pauses";
const QUEUES: i32 = 4;
/// Number of kills. The environment variable `KILLS` overrides it.
const KILLS: usize = 1;
/// The client asks for routes every 30 s.
const BETWEEN_KILLS: Duration = Duration::from_secs(40);
/// Delivery gaps above this duration count as pauses.
const PAUSE: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(90);
/// Order in which nodes are killed, a fixed random sequence.
const VICTIMS: [usize; 10] = [1, 0, 2, 2, 0, 1, 0, 2, 1, 0];

/// Sends to the queues in turn until `stopped` is set, and returns the bodies that were stored.
async fn produce(cluster: &Mutex<Cluster>, stopped: &AtomicBool) -> Vec<String> {
    let mut stored = Vec::new();
    let mut number = 0;
    while !stopped.load(Ordering::Relaxed) {
        let leader = cluster.lock().await.connect_leader().await;
        loop {
            number += 1;
            let body = format!("m{number}");
            let message = Message::new(TOPIC, number % QUEUES, &body, body.clone());
            match send_once(&leader, &message).await {
                SendOutcome::Ok(_) => stored.push(body),
                _ => break,
            }
            if stopped.load(Ordering::Relaxed) {
                break;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
    stored
}

/// Kills and restarts a node `kills` times, and returns the sum of the delivery pauses of all
/// queues.
async fn kill_and_watch(cluster: &Mutex<Cluster>, consumer: &mut Script, kills: usize) -> Duration {
    // The consumer balances its queues every 20 s at first.
    sleep(Duration::from_secs(25)).await;
    let mut pauses = Duration::ZERO;
    let mut seen = consumer.catch_up();
    // Tracked per queue, because one queue may stall while the others continue.
    let mut last = [Instant::now(); QUEUES as usize];
    for round in 0..kills {
        cluster.lock().await.kill(&[VICTIMS[round % VICTIMS.len()]]);
        let killed = Instant::now();
        while killed.elapsed() < BETWEEN_KILLS {
            sleep(Duration::from_millis(50)).await;
            let now = consumer.catch_up();
            for row in &consumer.rows[seen..now] {
                let queue = row["queue"].as_u64().expect("a queue") as usize;
                let pause = last[queue].elapsed();
                if pause > PAUSE {
                    pauses += pause;
                }
                last[queue] = Instant::now();
            }
            seen = now;
        }
        cluster.lock().await.restart_dead().await;
    }
    pauses
}

async fn wait_for_all(consumer: &mut Script, stored: &[String]) {
    let attempt = async || {
        consumer.catch_up();
        let rows = consumer.rows.iter();
        let there: BTreeSet<&str> = rows.filter_map(|row| row["body"].as_str()).collect();
        let missing = stored.iter().filter(|body| !there.contains(body.as_str()));
        let missing: Vec<_> = missing.collect();
        missing.is_empty().then_some(()).ok_or(missing)
    };
    let consumed = retry(PATIENCE, Duration::from_millis(200), attempt).await;
    consumed.expect("every message is consumed");
}

/// Asserts that first deliveries are in queue order.
fn assert_in_order(rows: &[serde_json::Value]) {
    let mut reached: BTreeMap<u64, i64> = BTreeMap::new();
    let mut delivered = BTreeSet::new();
    for row in rows {
        let queue = row["queue"].as_u64().expect("a queue");
        let offset = row["offset"].as_i64().expect("an offset");
        if delivered.insert((queue, offset)) {
            let before = reached.insert(queue, offset);
            assert!(
                before < Some(offset),
                "queue {queue}: {offset} after {before:?}"
            );
        }
    }
}

async fn sum_of_pauses(slave_read: bool, kills: usize) -> Duration {
    let setup = Setup::default().with("slaveReadEnable", &slave_read.to_string());
    let cluster = setup.start(TOPIC, QUEUES).await;
    let name_servers = cluster.name_servers();
    let home = tempfile::tempdir().expect("a directory");
    let dir = home.path().to_owned();
    // The start may download libraries. It must not block the other run, which shares this task.
    let start = move || Script::java("JavaConsumes.java", &[name_servers.as_str(), TOPIC], &dir);
    let mut consumer = spawn_blocking(start).await.expect("the consumer starts");
    let cluster = Mutex::new(cluster);
    let stopped = AtomicBool::new(false);
    let watch = async {
        let pauses = kill_and_watch(&cluster, &mut consumer, kills).await;
        stopped.store(true, Ordering::Relaxed);
        pauses
    };
    let (stored, pauses) = tokio::join!(produce(&cluster, &stopped), watch);
    wait_for_all(&mut consumer, &stored).await;
    assert_in_order(&consumer.finish());
    pauses / QUEUES as u32
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn consumers_miss_nothing_when_nodes_die() {
    let kills = std::env::var("KILLS").ok();
    let kills = kills.map_or(KILLS, |kills| kills.parse().expect("a number"));
    let (with, without) = tokio::join!(sum_of_pauses(true, kills), sum_of_pauses(false, kills));
    println!(
        "{kills} deaths: a queue was paused for {with:?} with reads from followers, for \
         {without:?} without"
    );
}
