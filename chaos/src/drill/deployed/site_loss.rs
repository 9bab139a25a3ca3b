//! The steps of the `site-loss` drill that concern the remote replica.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::sleep;

use super::rig::{Rig, failed};
use crate::cluster::{ClusterError, Deployment, View};
use crate::drill::scripts::millis;
use crate::workload::Application;

/// Time in which a replica records its commit index on disk. A recovery keeps no later entry.
const COMMIT_RECORDED: Duration = Duration::from_secs(2);

/// The output of `quorumlog recover --json`.
#[derive(Deserialize)]
struct Recovered {
    queues: Vec<KeptQueue>,
}

#[derive(Deserialize)]
struct KeptQueue {
    topic: String,
    queue: i32,
    last_offset: i64,
}

/// Waits until `remote` has applied every entry that `leader` has appended so far, and has
/// recorded these entries as committed.
pub async fn wait_applied(rig: &mut Rig, leader: usize, remote: usize) -> Result<(), ClusterError> {
    let mut goal = None;
    let attempt = async |rig: &mut Rig| {
        let view = |at: usize| View::of(rig.brokers[at].address, Application::TIMEOUT);
        let views = tokio::try_join!(view(leader), view(remote));
        let (leader, remote) = views.map_err(failed("querying the replicas"))?;
        if remote.applied < *goal.get_or_insert(leader.appended) {
            let state = format!("{remote:?}");
            return Err(ClusterError::wrong("the remote replica lags", state));
        }
        Ok(())
    };
    rig.patiently(millis(rig.in_sync_within), attempt).await?;
    sleep(COMMIT_RECORDED).await;
    Ok(())
}

/// Recovers the group from `remote`, and returns the last kept offset that the command reports for
/// each queue. One of the destroyed brokers becomes the next remote replica. No broker is started.
pub async fn recover(
    brokers: &mut Deployment,
    remote: usize,
) -> Result<BTreeMap<i32, i64>, ClusterError> {
    brokers.stop(remote).await?;
    brokers.configure_group(Some((remote + 1) % brokers.len()))?;
    let file = brokers[remote].file.display().to_string();
    let arguments = ["recover", "-c", &file, "--reason=drill", "--yes", "--json"];
    let recovered: Recovered = serde_json::from_str(&brokers.run(&arguments).await?)
        .map_err(|error| ClusterError::wrong("reading the output of recover", error.to_string()))?;
    let queues = recovered.queues.into_iter();
    Ok(queues
        .filter(|kept| kept.topic == Application::TOPIC)
        .map(|kept| (kept.queue, kept.last_offset))
        .collect())
}
