//! Cleanup after runs that were interrupted or killed.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::future::select_all;
use procfs::process::{Process, all_processes};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use super::ClusterError;
use super::faults::disk;
use super::host::cgroup;
use super::host::owner::{has_exited, is_orphaned};
use super::host::process::OWNER;
use super::network::netns;

/// Time allowed for killed nodes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Removes the processes, network namespaces, cgroups and disks of ended runs, and returns their
/// names. Blocks. This process must not have started a run of its own.
///
/// # Errors
///
/// Fails if a node does not exit, or if a namespace or a disk cannot be removed.
pub fn remove_leftovers() -> Result<Vec<String>, ClusterError> {
    disk::thaw_leftovers()?;
    let killed = kill_nodes();
    let mut removed: Vec<String> = killed.iter().map(|pid| format!("process {pid}")).collect();
    removed.extend(netns::remove_leftovers()?);
    removed.extend(cgroup::remove_leftovers());
    removed.extend(disk::remove_leftovers()?);
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while let Some(pid) = killed.iter().find(|pid| !has_exited(**pid)) {
        if Instant::now() > deadline {
            return Err(ClusterError::StillRunning {
                node: format!("process {pid}"),
                within: EXIT_TIMEOUT,
            });
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(removed)
}

/// Installs handlers for SIGINT, SIGTERM and SIGHUP, and returns a future for the first signal.
///
/// # Errors
///
/// Fails if a handler cannot be installed.
///
/// # Panics
///
/// Panics outside a Tokio runtime.
pub fn interruption() -> std::io::Result<impl Future<Output = ()>> {
    let mut signals = vec![
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    ];
    // Under `nohup`, leave SIGHUP ignored. With a handler installed, the nodes would not inherit
    // that setting and would exit when the terminal closes.
    let status = Process::myself().and_then(|process| process.status());
    if !status.is_ok_and(|status| status.sigign >> (Signal::HUP.as_raw() - 1) & 1 == 1) {
        signals.push(signal(SignalKind::hangup())?);
    }
    Ok(async move {
        select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    })
}

/// Replaces this process with `cleaner` at an [`interruption`]. Unlike the cancellation of a
/// future, this also ends a scenario that blocks. `cleaner` must call [`remove_leftovers`].
///
/// # Errors
///
/// Fails if the signal handlers cannot be installed.
pub fn exec_on_interruption(mut cleaner: Command) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let interrupted = {
        let _context = runtime.enter();
        interruption()?
    };
    std::thread::spawn(move || {
        runtime.block_on(interrupted);
        // `exec` waits for all threads, which may be writing to a frozen disk.
        let _repeated_by_the_cleaner = disk::thaw_leftovers();
        eprintln!("cannot clean up: {}. Run `chaos clean`", cleaner.exec());
        std::process::exit(2);
    });
    Ok(())
}

/// Kills the nodes whose run has ended, and returns their process ids.
fn kill_nodes() -> Vec<u32> {
    let mut ended = Vec::new();
    for process in all_processes().into_iter().flatten().flatten() {
        // The environment is unreadable for other users' processes and for exited processes.
        let environment = process.environ().unwrap_or_default();
        let owner = environment.get(OsStr::new(OWNER));
        let orphaned = owner.is_some_and(|owner| is_orphaned(&owner.to_string_lossy()));
        let pid = Pid::from_raw(process.pid()).filter(|_| orphaned);
        if pid.is_some_and(|pid| kill_process(pid, Signal::KILL).is_ok()) {
            ended.push(process.pid().cast_unsigned());
        }
    }
    ended
}
