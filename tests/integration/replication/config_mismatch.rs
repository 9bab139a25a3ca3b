//! Detection of settings that must be equal on all nodes but differ.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::common::Cluster;

const LOGGED_WITHIN: Duration = Duration::from_secs(20);

/// The usual mistake is a copied file with one changed line. Clients would then see different
/// behaviour on each node.
#[tokio::test]
async fn a_configuration_mismatch_is_logged() {
    let mut cluster = Cluster::start().await;
    cluster.restart_with(2, "messageDelayLevel=1s 2s").await;
    let begun = Instant::now();
    let mut said = String::new();
    while !said.contains("configuration mismatch with node n0") {
        assert!(begun.elapsed() < LOGGED_WITHIN, "log of n2: {said}");
        sleep(Duration::from_millis(50)).await;
        said = std::fs::read_to_string(cluster.dir().join("n2.log")).expect("the node's log");
    }
    assert!(said.contains("messageDelayLevel"), "{said}");
}
