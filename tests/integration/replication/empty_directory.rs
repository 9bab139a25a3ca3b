//! Loss of a data directory while another node is out of date.
//!
//! Two nodes acknowledge messages while the third is down. Then one of the two loses its data
//! directory and the other dies. The outdated node and the empty node must not elect a leader. When
//! the node with the messages returns, no message is missing, and the empty node resyncs and votes
//! again.

use tokio::time::Instant;

use crate::common::prelude::*;
use crate::messaging::semantics::send;

const TOPIC: &str = "emptied";
/// Observation period, long enough for several elections.
const WATCHED: Duration = Duration::from_secs(4);

#[apply(simulated)]
async fn a_wiped_node_and_an_outdated_node_elect_no_leader() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let recorder = cluster.recorder();
    let full = cluster.leader().await;
    let (lacks, emptied) = ((full + 1) % 3, (full + 2) % 3);
    cluster.kill(&[lacks]);
    let mut load = cluster.producers(TOPIC, 1);
    load.messages = 50;
    load.start(&recorder).finish().await;
    cluster.kill(&[emptied, full]);
    let dir = cluster.dir().join(format!("n{emptied}"));
    std::fs::remove_dir_all(&dir).expect("the node's directory");

    cluster.spawn(lacks);
    cluster.spawn(emptied);
    let begun = Instant::now();
    while begun.elapsed() < WATCHED {
        assert!(
            !cluster.anyone_leads().await,
            "a node without the messages leads"
        );
        sleep(Duration::from_millis(50)).await;
    }

    cluster.restart_dead().await;
    assert_eq!(cluster.leader().await, full);
    until("the resync ends", async || !dir.join("unfilled").exists()).await;
    cluster.drain_and_check(&recorder, TOPIC, 1).await;

    cluster.kill(&[full]);
    let next = cluster.leader().await;
    let message = Message::new(TOPIC, 0, "after", &b"after"[..]);
    send(&cluster.connect(next).await, &message).await;
}
