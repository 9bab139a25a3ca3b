//! What disks, file systems and operators do to a node's files (D1 to D25). One file per kind; here is what they
//! share: disks to stand on, nodes that must end or refuse to start, and how far a node is.

pub mod beside;
pub mod damage;
pub mod directory;
pub mod errors;
pub mod full;
pub mod power;
mod readback;
pub mod retention;
pub mod rot;
pub mod slow;
pub mod tail;
pub mod trial;

use super::prelude::*;
use crate::cluster::damage::{segments as segment_files, wipe_dir};
use crate::history::{NODE, WIPE};

/// How long a node may take to end by itself or to refuse a start.
const ENDS_WITHIN: Duration = secs(20);

/// The usual setup with small segments, so that a run of seconds has sealed ones, index files and checkpoints, and
/// with a reserve far below what a test disk has.
fn small_segments(run: &Run) -> Setup {
    run.setup()
        .with("mappedFileSizeCommitLog", "1048576")
        .with("diskReserveBytes", "33554432")
}

/// Starts the cluster with small segments, under the usual load.
async fn start(run: &mut Run) -> Result {
    run.start_loaded(small_segments(run), 200).await
}

/// The same with each node on a disk of its own.
async fn start_on_disks(run: &mut Run, kind: Kind) -> Result {
    run.disks = Disks::create(3, kind, Disk::create)?;
    start(run).await
}

/// The same under messages large enough for a segment every second or so.
async fn start_large(run: &mut Run) -> Result {
    run.start(small_segments(run)).await?;
    run.begin_load_of(|load| {
        load.connections = 8;
        load.body = (1024, 4096);
    });
    run.wait_acknowledged(200).await
}

/// Starts a node that must refuse: it ends by itself, not by a signal, with a status that is not 0, and what it
/// logs has all of `words`.
async fn refuses_to_start(run: &mut Run, at: usize, words: &[&str]) -> Result {
    run.cluster.spawn(at)?;
    let log = match ends_by_itself(&mut run.cluster, at).await {
        Err(ScenarioError::Cluster(ClusterError::Lasting { node, .. })) => {
            return Err(violated(format!("{node} starts on damaged files")));
        }
        other => other?,
    };
    for word in words {
        run.require(log.contains(word), || {
            format!("n{at} refused its files without naming {word:?}: {log}")
        });
    }
    Ok(())
}

/// Waits until a node has ended by itself, with a status that is not 0; returns what it logged since its start.
async fn ends_by_itself(cluster: &mut Cluster, at: usize) -> Result<String> {
    let status = cluster.wait_end(at, ENDS_WITHIN).await?;
    match status.code() {
        None | Some(0) => Err(violated(format!("n{at} ended with {status}"))),
        Some(_) => Ok(cluster[at].log_text()?),
    }
}

/// How a node ended that may do so by itself within a moment; `None`: it goes on.
async fn may_end(
    run: &mut Run,
    at: usize,
    within: Duration,
) -> Result<Option<std::process::ExitStatus>> {
    match run.cluster.wait_end(at, within).await {
        Ok(status) => Ok(Some(status)),
        Err(ClusterError::Lasting { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Kills a node and waits until the others have a leader again.
async fn kill_one(run: &mut Run, at: usize) -> Result {
    run.cluster.kill(&[at])?;
    Ok(run.cluster.wait_serving().await?)
}

/// Tells the checker that a node that does not run has lost what it had shown: its files are about to be emptied or
/// replaced.
fn note_loss(run: &mut Run, at: usize) {
    let name = &run.cluster[at].name;
    run.recorder.fault_start(WIPE, &[(NODE, name)]);
    run.recorder.fault_end(WIPE);
}

/// Empties the directory of a node that does not run.
pub(super) fn wipe(run: &mut Run, at: usize) -> Result {
    note_loss(run, at);
    Ok(wipe_dir(&run.cluster[at].store)?)
}

/// Segment files of a node.
fn segments(run: &Run, at: usize) -> Result<usize> {
    Ok(segment_files(&run.cluster[at].store)?.len())
}

/// Lets the load go on until a node has so many segment files.
async fn wait_segments(run: &mut Run, at: usize, count: usize) -> Result {
    while segments(run, at)? < count {
        run.wait_acknowledged(100).await?;
    }
    Ok(())
}

/// For longer than many elections take, neither of two nodes leads: neither has what `why` says.
async fn elects_nobody(run: &Run, nodes: [usize; 2], why: &str) -> Result {
    let begun = Instant::now();
    while begun.elapsed() < secs(10) {
        for at in nodes {
            if run.cluster.view(at).await.is_some_and(|view| view.leads) {
                return Err(violated(format!("n{at} leads, though {why}")));
            }
        }
        sleep(ms(50)).await;
    }
    Ok(())
}
