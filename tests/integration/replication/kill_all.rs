//! Restarts of all nodes under load. Every acknowledged message must keep its offset on every node.
//! This does not simulate a power cut, because the page cache survives a killed process.

use crate::common::prelude::*;

const TOPIC: &str = "kill_all";
const QUEUES: i32 = 4;
/// Number of messages that are acknowledged before each restart.
const MESSAGES: usize = 100;

/// Restarts all nodes under load, `kills` times after SIGKILL and then once after SIGTERM, and
/// checks the history.
pub(super) async fn restart_all_under_load(kills: usize) {
    // With small segments and large bodies, a kill can coincide with the creation of a segment.
    let setup = Setup::default().with("mappedFileSizeCommitLog", "1048576");
    let mut cluster = setup.start(TOPIC, QUEUES).await;
    let recorder = cluster.recorder();
    let reading = cluster.readers(TOPIC, QUEUES).start(&recorder);
    for round in 0..=kills {
        let mut load = cluster.producers(TOPIC, QUEUES);
        load.prefix = format!("r{round}p");
        load.seed = round as u64;
        load.body = (32, 32 * 1024);
        let load = load.start(&recorder);
        let progress = load.progress(MESSAGES as u64, Duration::from_secs(60));
        assert!(progress.await, "no load in round {round}");
        recorder.fault_start("restart-all", &[]);
        if round < kills {
            cluster.kill(&[0, 1, 2]);
        } else {
            for at in 0..3 {
                let status = cluster.terminate(at).await;
                assert!(status.success(), "node {at} ended with {status}");
            }
        }
        load.stop().await;
        cluster.restart_dead().await;
        recorder.fault_end("restart-all");
    }
    reading.stop().await;
    let report = cluster.drain_and_check(&recorder, TOPIC, QUEUES).await;
    let acknowledged = report.coverage.acknowledged;
    assert!(acknowledged >= MESSAGES * (kills + 1), "{report}");
}

#[apply(simulated)]
async fn killing_all_nodes_loses_no_acknowledged_message() {
    restart_all_under_load(5).await;
}
