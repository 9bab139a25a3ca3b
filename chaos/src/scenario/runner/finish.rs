//! The final steps of every run: undo all faults, wait for progress, stop the workloads, drain
//! every queue from every node, inspect the processes, and read the files of the stopped nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumlog_drills::cluster::usage::{self, Usage};
use quorumlog_drills::workload::Drainer;

use crate::faults::damage::copy_dir;
use crate::offline;
use crate::scenario::context::{QUEUES, Run, TOPIC, wait_until};
use crate::scenario::error::{Result, ScenarioError, violated};

/// Number of messages that a healed cluster must acknowledge.
const PROGRESS: u64 = 50;
/// Allowed growth in the number of a node's open file descriptors over the run. A third of it is
/// for log files, and each further segment in the node's cache of open files may add one.
const MORE_FDS: u64 = 48;
const RESIDENT_MAX: u64 = 1 << 30;
const THREADS_MAX: u64 = 64;
/// Time allowed for a node to notice closed connections.
const CONNECTIONS_END_WITHIN: Duration = Duration::from_secs(5);

/// Heals, drains and inspects the cluster. Failures are added to the run's findings.
pub async fn finish(run: &mut Run) {
    let healed = heal(run).await;
    let whole = note(run, healed);
    if whole {
        // Start a new workload, so that progress is checked even if the scenario has none running.
        run.begin_load();
        let progress = run.wait_acknowledged(PROGRESS).await;
        note(run, progress);
    }
    run.stop_load().await;
    if let Some(reading) = run.reading.take() {
        reading.stop().await;
    }
    if let Some(committing) = run.committing.take() {
        let answered = committing.stop().await;
        run.measurement("offset requests answered", answered as f64);
    }
    if whole {
        let drainer = Drainer::new(run.cluster.nodes(), TOPIC, QUEUES);
        let drained = drainer.drain_all(&run.recorder).await;
        note(run, drained.map(drop).map_err(ScenarioError::from));
    }
    run.observer.shutdown().await;
    if let Some(timer_lag) = run.timer_lag.take() {
        run.found.stall = timer_lag.stop().await;
        let ms = run.found.stall.as_millis() as f64;
        run.measurement("ms by which the clients' timers were late", ms);
    }
    let looked = look(run, whole).await;
    note(run, looked);
    if whole {
        let read = read_files(run);
        note(run, read);
    }
}

/// Adds an error to the findings. Returns true if there was no error.
fn note(run: &mut Run, result: Result) -> bool {
    result.map_err(|error| run.found.add(&error)).is_ok()
}

/// Kills all nodes and records the content of their files in the history. This applies to every
/// scenario, so each must have repaired its damage by the time it ends.
fn read_files(run: &mut Run) -> Result {
    let cluster = &mut run.cluster;
    let all: Vec<usize> = (0..cluster.len()).collect();
    cluster.kill(&all)?;
    for at in all {
        let kept = run.dir.join(&cluster[at].name);
        if cluster[at].store != kept {
            // The node's disk is removed with the run, so keep a copy.
            copy_dir(&cluster[at].store, &kept)?;
        }
        run.files.push(offline::read(&kept).map_err(violated)?);
    }
    // Every acknowledged message is on a majority.
    let common = crate::file_checks::common_prefix(&run.files);
    for (at, files) in run.files.iter().enumerate() {
        let queues = [(TOPIC, QUEUES)];
        offline::record(&run.recorder, &cluster[at].name, files, &queues, common);
    }
    Ok(())
}

/// Undoes all faults: runs the registered undo actions in reverse order, repairs the network and
/// the disks, resumes paused nodes and restarts stopped nodes.
async fn heal(run: &mut Run) -> Result {
    let mut first = Ok(());
    while let Some(undo) = run.undo.pop() {
        first = first.and(undo());
    }
    first?;
    if let Some(network) = run.site.network() {
        network.heal()?;
    }
    for disk in run.disks.iter() {
        disk.empty()?;
    }
    let cluster = &mut run.cluster;
    for at in 0..cluster.len() {
        if cluster[at].is_paused {
            cluster.resume(at)?;
        }
    }
    // Detect unexpected exits first, so that those nodes are restarted too.
    cluster.unexpected_ends()?;
    cluster.restart_dead().await?;
    run.recorder.heal();
    Ok(())
}

/// Checks the nodes' logs for panics and their final resource usage. Also records unexpected exits,
/// which the checker reports.
async fn look(run: &mut Run, whole: bool) -> Result {
    run.cluster.unexpected_ends()?;
    for at in 0..run.cluster.len() {
        let log = fs_err::read(&run.cluster[at].log_file)?;
        let panic = first_panic(&log);
        run.require(panic.is_none(), || format!("n{at} panicked: {panic:?}"));
        if whole && run.cluster[at].is_started() {
            require_low_usage(run, at).await?;
        }
    }
    Ok(())
}

/// Returns the first log line that reports a panic.
fn first_panic(log: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(log);
    let line = text.lines().find(|line| line.contains("panicked at"));
    line.map(str::to_owned)
}

async fn require_low_usage(run: &mut Run, at: usize) -> Result {
    let (cluster, before) = (&run.cluster, run.fds_at_start);
    let mut segments: BTreeSet<_> = usage::open_files(cluster[at].pid()?)?.into_iter().collect();
    // A deleted file has another ending, so it counts as a leak, as does a second descriptor.
    segments.retain(|path| path.extension().is_some_and(|ending| ending == "seg"));
    let allowed = MORE_FDS + (segments.len() as u64).saturating_sub(MORE_FDS / 3);
    let fds = wait_until(CONNECTIONS_END_WITHIN, async || match cluster[at].usage() {
        Ok(Usage { fds, .. }) if fds > before + allowed => Err(format!(
            "n{at} has {fds} open files, but had {before} at the start; at most {allowed} more \
             are allowed"
        )),
        _ => Ok(()),
    });
    if let Err(error) = fds.await {
        run.require(false, || error.to_string());
    }
    let usage = run.cluster[at].usage()?;
    let little = usage.resident <= RESIDENT_MAX && usage.threads <= THREADS_MAX;
    run.require(little, || {
        format!("n{at} uses too much memory or too many threads: {usage:?}")
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::first_panic;

    #[test]
    fn a_panic_is_found_in_a_log() {
        assert_eq!(first_panic(b"started\nready\n"), None);
        let log = b"started\n\xffthread 'b' panicked at b.rs:2:\noh\n";
        assert!(first_panic(log).is_some_and(|line| line.ends_with("b.rs:2:")));
    }
}
