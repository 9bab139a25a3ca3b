//! Tests of the number of replication requests, counted in simulated time.

use std::time::Duration;

use quorumlog_runtime::env::seeded_tokio;
use tokio::time::{Instant, sleep};

use crate::support::Cluster;

const WRITES: usize = 100;

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_write_costs_each_follower_one_request() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    // Let the election and the first commits finish.
    sleep(Duration::from_secs(1)).await;

    let before = cluster.requests();
    for number in 0..WRITES {
        cluster.write(leader, &[number as u8]).await.unwrap();
    }
    assert_eq!(cluster.requests() - before, 2 * WRITES);

    // Only the commit index of the last entry needs a request of its own.
    let written = Instant::now();
    cluster.all_applied(WRITES).await;
    assert_eq!(cluster.requests() - before, 2 * WRITES + 2);
    let later = written.elapsed();
    assert!(later <= Duration::from_millis(5), "{later:?}");
}
