//! Timers, POP and searches by time with the Java client, after steps of the nodes' system clocks.
//! The client has the real time.

use std::time::Instant;

use super::script::Script;
use crate::common::clocks::{self, HOUR_MS, probe};
use crate::common::prelude::*;

const TOPIC: &str = "stepped";
/// Longer than the leader waits before it steps group wall time.
const STEPS_WITHIN: Duration = Duration::from_secs(15);

async fn start_client(cluster: &Cluster) -> Script {
    cluster.create_topic(TOPIC, 1).await;
    let name_server = cluster.name_server(0).to_string();
    let broker = cluster.address(cluster.leader().await).to_string();
    Script::java(
        "JavaClocks.java",
        &[&name_server, &broker, TOPIC],
        cluster.dir(),
    )
}

/// Lets the client send, and checks what it has received and found.
fn assert_correct(client: Script) {
    let rows = client.finish();
    let is_popped = |row: &&Value| row["popped"] == true;
    let mut bodies = Vec::from_iter(
        rows.iter()
            .filter(is_popped)
            .map(|row| row["body"].as_str()),
    );
    bodies.sort_unstable();
    bodies.dedup();
    let sent = ["m0", "m1", "m2", "m3", "m4", "timer"];
    assert_eq!(bodies, sent.map(Some), "{rows:?}");
    let field = |name: &str| rows.iter().find_map(|row| row[name].as_i64());
    // Group wall time may be up to a second ahead of the system clocks.
    assert!(field("timer_late_ms") >= Some(-1_000), "{rows:?}");
    assert_eq!(field("found"), field("expected"), "{rows:?}");
    assert!(field("found") > Some(0), "{rows:?}");
}

/// Starts three nodes whose clocks are `ahead_ms` ahead, and then corrects the clocks.
async fn correct_all_clocks(ahead_ms: i64) {
    let (cluster, clocks) = clocks::start(Setup::default(), ahead_ms).await;
    let client = start_client(&cluster).await;
    let node = cluster.connect(0).await;
    probe(&node, ahead_ms).await.unwrap();
    let corrected = Instant::now();
    clocks::set(&clocks, 0);
    until_ok("store times follow the clocks", async || {
        probe(&node, 0).await
    })
    .await;
    let took = corrected.elapsed();
    println!(
        "group wall time followed a step of {} ms in {took:?}",
        -ahead_ms
    );
    assert!(took >= Duration::from_secs(10), "{took:?}");
    assert_correct(client);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_start_with_clocks_two_minutes_behind_is_corrected() {
    correct_all_clocks(-120_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_group_follows_a_step_of_all_clocks_forward() {
    correct_all_clocks(-8 * HOUR_MS).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_group_follows_a_step_of_all_clocks_backward() {
    correct_all_clocks(8 * HOUR_MS).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_step_of_the_leaders_clock_changes_nothing_but_the_status() {
    let (cluster, clocks) = clocks::start(Setup::default(), 0).await;
    let client = start_client(&cluster).await;
    let leader = cluster.leader().await;
    let node = cluster.connect(leader).await;
    for (ahead_ms, direction) in [(-8 * HOUR_MS, "behind"), (8 * HOUR_MS, "ahead of")] {
        clocks::set(&clocks[leader..=leader], ahead_ms);
        sleep(STEPS_WITHIN).await;
        probe(&node, 0).await.unwrap();
        until("the status shows the skew", async || {
            let words = format!("status --broker {}", cluster.address(leader));
            let text = cli(&words).finish().stdout;
            text.starts_with("degraded")
                && text.contains(&format!("clock skew: n{leader} is 28"))
                && text.contains(&format!("s {direction} group wall time"))
        })
        .await;
    }
    assert_correct(client);
}
