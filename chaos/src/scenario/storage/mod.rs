//! Storage faults (D1 to D25), one file per kind. This module has the shared helpers for starting
//! clusters, expecting exits and waiting for segments.

pub mod auxiliary;
pub mod damage;
pub mod dead_letters;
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
pub mod witness;

use quorumlog_drills::history::{NODE, WIPE};

use super::prelude::*;
use crate::faults::damage::{segments as segment_files, wipe_dir};

const DIRECT_IO: &str = "commitLogDirectIo";

/// Time allowed for a node to exit after a fault, or to refuse to start.
const ENDS_WITHIN: Duration = secs(20);

/// Returns the default setup with small segments, so that a short run produces sealed segments,
/// index files and checkpoints. The disk reserve is far below the size of a test disk. Every third
/// seed writes the log with direct I/O, and the others use the page cache.
fn small_segments(run: &Run) -> Setup {
    let is_direct = run.seed.is_multiple_of(3);
    run.setup()
        .with(DIRECT_IO, &is_direct.to_string())
        .with("mappedFileSizeCommitLog", "1048576")
        .with("diskReserveBytes", "33554432")
}

/// Starts the cluster with small segments and the default workload.
async fn start(run: &mut Run) -> Result {
    run.start_loaded(small_segments(run), 200).await
}

/// Like [`start`], with a separate disk for each node.
async fn start_on_disks(run: &mut Run, kind: Kind) -> Result {
    run.disks = Disks::create(3, kind, Disk::create)?;
    start(run).await
}

/// Like [`start`], with messages large enough to fill about one segment per second.
async fn start_large(run: &mut Run) -> Result {
    run.start(small_segments(run)).await?;
    run.begin_load_of(|load| {
        load.connections = 8;
        load.body = (1024, 4096);
    });
    run.wait_acknowledged(200).await
}

/// Starts a node that must refuse to start: it must exit with a non-zero status and log all of
/// `words`.
async fn refuses_to_start(run: &mut Run, at: usize, words: &[&str]) -> Result {
    run.cluster.spawn(at)?;
    let log = match exits_with_error(&mut run.cluster, at).await {
        Err(ScenarioError::Cluster(ClusterError::StillRunning { node, .. })) => {
            return Err(violated(format!("{node} starts on damaged files")));
        }
        other => other?,
    };
    for word in words {
        run.require(log.contains(word), || {
            format!("n{at} refused to start without logging {word:?}: {log}")
        });
    }
    Ok(())
}

/// Waits until a node exits with a non-zero status, and returns its log since its start.
async fn exits_with_error(cluster: &mut Cluster, at: usize) -> Result<String> {
    let status = cluster.wait_end(at, ENDS_WITHIN).await?;
    match status.code() {
        None | Some(0) => Err(violated(format!("n{at} exited with {status}"))),
        Some(_) => Ok(cluster[at].log()),
    }
}

/// Returns the exit status if the node exits within `within`, or `None` if it keeps running.
async fn may_exit(
    run: &mut Run,
    at: usize,
    within: Duration,
) -> Result<Option<std::process::ExitStatus>> {
    match run.cluster.wait_end(at, within).await {
        Ok(status) => Ok(Some(status)),
        Err(ClusterError::StillRunning { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Kills a node and waits until the others have a leader again.
async fn kill_one(run: &mut Run, at: usize) -> Result {
    run.cluster.kill(&[at])?;
    Ok(run.cluster.wait_serving().await?)
}

/// Records that a stopped node's files are about to be wiped or replaced, so that the checker
/// discards its earlier reports.
fn note_loss(run: &mut Run, at: usize) {
    let name = &run.cluster[at].name;
    run.recorder.fault_start(WIPE, &[(NODE, name)]);
    run.recorder.fault_end(WIPE);
}

/// Wipes the data directory of a stopped node.
pub(super) fn wipe(run: &mut Run, at: usize) -> Result {
    note_loss(run, at);
    Ok(wipe_dir(&run.cluster[at].store)?)
}

/// Returns the number of segment files of a node.
fn segments(run: &Run, at: usize) -> Result<usize> {
    Ok(segment_files(&run.cluster[at].store)?.len())
}

/// Runs the workload until a node has `count` segment files.
async fn wait_segments(run: &mut Run, at: usize, count: usize) -> Result {
    let begun = Instant::now();
    while segments(run, at)? < count {
        if begun.elapsed() > PROGRESS_TIMEOUT {
            let text = format!("n{at} has fewer than {count} segments after {PROGRESS_TIMEOUT:?}");
            return Err(ScenarioError::Late(text));
        }
        run.wait_acknowledged(100).await?;
    }
    Ok(())
}

/// Requires that neither `damaged` nor `intact` becomes the leader for 10 s. `why` is the reason
/// that they must not. The damaged node may be unable to start, but the intact node must respond.
async fn require_no_leader(run: &Run, [damaged, intact]: [usize; 2], why: &str) -> Result {
    let begun = Instant::now();
    while begun.elapsed() < secs(10) {
        for at in [damaged, intact] {
            if run.cluster.view(at).await.is_some_and(|view| view.leads) {
                return Err(violated(format!("n{at} became the leader, although {why}")));
            }
        }
        sleep(ms(50)).await;
    }
    run.durable(intact).await.map(drop)
}
