//! Tests of the conditions for purging the log.

use std::time::Duration;

use quorumlog_raft::log::FlushMode;
use quorumlog_runtime::env::seeded_tokio;
use tokio::time::sleep;

use crate::support::{Cluster, eventually};

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn nothing_is_purged_before_the_entry_that_allows_it_is_durable() {
    let interval = Duration::from_secs(10);
    let mut cluster = Cluster::new(1);
    let mut config = cluster.config(1);
    config.flush = FlushMode::Async { interval };
    cluster.start_node_with(1, config).await;
    cluster.leader().await;
    cluster.seal_segment(1).await;
    cluster.write(1, b"trim").await.unwrap();
    cluster.purge_sealed_segments(1);

    sleep(interval / 2).await;
    let reader = cluster.group(1).reader();
    assert!(reader.unsynced_bytes() > 0);
    assert!(!cluster.has_purged(1), "purged before the sync");
    // No snapshot may exist yet, because a restart would purge up to it.
    assert_eq!(reader.snapshot().unwrap(), None);
    eventually("the log is purged after the fsync", || {
        cluster.has_purged(1)
    })
    .await;
}
