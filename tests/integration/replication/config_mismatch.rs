//! Nodes that are configured differently where they must not be.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::common::Cluster;

const TOLD_WITHIN: Duration = Duration::from_secs(20);

/// A copied file with one changed line is the usual mistake; clients would see another broker at each node.
#[tokio::test]
async fn a_node_whose_configuration_differs_from_the_others_says_so() {
    let mut cluster = Cluster::start().await;
    cluster.restart_with(2, "messageDelayLevel=1s 2s").await;
    let begun = Instant::now();
    let mut said = String::new();
    while !said.contains("configuration mismatch with node n0") {
        assert!(begun.elapsed() < TOLD_WITHIN, "n2 said only: {said}");
        sleep(Duration::from_millis(50)).await;
        said = std::fs::read_to_string(cluster.dir().join("n2.log")).expect("the node's log");
    }
    assert!(said.contains("messageDelayLevel"), "{said}");
}
