//! Cleans up the processes, network namespaces and cgroups of killed runs.

use std::ffi::OsStr;

use procfs::process::all_processes;
use rustix::process::{Pid, Signal, kill_process};

use super::ClusterError;
use super::host::cgroup;
use super::host::owner::is_orphaned;
use super::host::process::OWNER;
use super::network::netns;

/// Removes the processes, network namespaces and cgroups of killed runs, and returns their names.
///
/// # Errors
///
/// Fails if a namespace cannot be removed.
pub fn remove_leftovers() -> Result<Vec<String>, ClusterError> {
    let mut removed = end_nodes();
    removed.extend(netns::remove_leftovers()?);
    removed.extend(cgroup::remove_leftovers());
    Ok(removed)
}

/// Kills the nodes whose parent run has exited.
fn end_nodes() -> Vec<String> {
    let mut ended = Vec::new();
    for process in all_processes().into_iter().flatten().flatten() {
        // The environment is unreadable for other users' processes and for exited processes.
        let environment = process.environ().unwrap_or_default();
        let owner = environment.get(OsStr::new(OWNER));
        let orphaned = owner.is_some_and(|owner| is_orphaned(&owner.to_string_lossy()));
        let pid = Pid::from_raw(process.pid()).filter(|_| orphaned);
        if pid.is_some_and(|pid| kill_process(pid, Signal::KILL).is_ok()) {
            ended.push(format!("process {}", process.pid()));
        }
    }
    ended
}
