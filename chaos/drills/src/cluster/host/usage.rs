//! Reads a process's resource usage and state from `/proc`, and sets its open file limit.

use std::path::PathBuf;
use std::time::Duration;

use procfs::process::{ClearRefs, FDTarget, Process};

use super::tool;
use crate::cluster::ClusterError;

/// Opens the `/proc` entry of a process.
///
/// # Errors
///
/// Fails if the process does not exist.
pub fn process(pid: u32) -> Result<Process, ClusterError> {
    Ok(Process::new(pid.cast_signed())?)
}

/// The current resource usage of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Resident memory of the process, in bytes.
    pub resident: u64,
    /// Peak resident memory in bytes, since the start or the last reset.
    pub peak: u64,
    /// The part of `resident` that maps files, such as the executable.
    pub mapped: u64,
    /// Number of threads of the process.
    pub threads: u64,
    /// Number of open file descriptors of the process.
    pub fds: u64,
}

impl Usage {
    /// Reads the usage of the process `pid`.
    ///
    /// # Errors
    ///
    /// Fails if the process's `/proc` entry cannot be read.
    pub fn of(pid: u32) -> Result<Usage, ClusterError> {
        let process = process(pid)?;
        let status = process.status()?;
        Ok(Usage {
            resident: status.vmrss.unwrap_or(0) * 1024,
            peak: status.vmhwm.unwrap_or(0) * 1024,
            mapped: status.rssfile.unwrap_or(0) * 1024,
            threads: status.threads,
            fds: process.fd_count()? as u64,
        })
    }
}

/// Resets the peak resident memory of a process.
///
/// # Errors
///
/// Fails if the process does not exist.
pub fn reset_peak(pid: u32) -> Result<(), ClusterError> {
    Ok(process(pid)?.clear_refs(ClearRefs::PeakRSS)?)
}

/// Returns the CPU time that all threads of a process have used.
///
/// # Errors
///
/// Fails if the process does not exist.
pub fn processor_time(pid: u32) -> Result<Duration, ClusterError> {
    let stat = process(pid)?.stat()?;
    let ticks = stat.utime + stat.stime;
    Ok(Duration::from_millis(
        ticks * 1000 / procfs::ticks_per_second(),
    ))
}

/// Sets the soft open file limit of a running process, and returns the previous limit.
///
/// # Errors
///
/// Fails if the limit cannot be read or set.
pub fn limit_files(pid: u32, limit: u64) -> Result<u64, ClusterError> {
    let of_process = format!("--pid={pid}");
    let old = tool("prlimit", "--nofile --output=SOFT --noheadings").arg(&of_process);
    let old = old.output()?.trim().parse().unwrap_or(u64::MAX);
    tool("prlimit", &format!("{of_process} --nofile={limit}:")).run()?;
    Ok(old)
}

/// Returns whether no thread of a process can run: each is stopped, has exited, or is in
/// uninterruptible disk sleep, after which a pending SIGSTOP stops it.
///
/// # Errors
///
/// Fails if the process's `/proc` entry cannot be read.
pub fn is_stopped(pid: u32) -> Result<bool, ClusterError> {
    let mut threads = process(pid)?.tasks()?.flatten();
    // A thread that exits between the two calls makes this false, and the caller retries.
    Ok(threads.all(|thread| thread.stat().is_ok_and(|stat| "TtDZX".contains(stat.state))))
}

/// Returns the paths that a process has open, excluding those under `/dev`.
///
/// # Errors
///
/// Fails if the process's `/proc` entry cannot be read.
pub fn open_files(pid: u32) -> Result<Vec<PathBuf>, ClusterError> {
    let files = process(pid)?.fd()?.flatten();
    let paths = files.filter_map(|file| match file.target {
        FDTarget::Path(path) => Some(path),
        _ => None,
    });
    Ok(paths.filter(|path| !path.starts_with("/dev")).collect())
}

/// Returns the ids of a process's child processes.
///
/// # Errors
///
/// Fails if the process's `/proc` entry cannot be read.
pub fn children(pid: u32) -> Result<Vec<u32>, ClusterError> {
    let threads = process(pid)?.tasks()?.flatten();
    Ok(threads
        .flat_map(|thread| thread.children().unwrap_or_default())
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_memory_open_files_and_children_are_reported() {
        let me = std::process::id();
        let before = processor_time(me).unwrap();
        let begun = std::time::Instant::now();
        while processor_time(me).unwrap() < before + Duration::from_millis(50) {
            assert!(begun.elapsed() < Duration::from_secs(60));
        }
        reset_peak(me).unwrap();
        let before = Usage::of(me).unwrap().peak;
        let taken = vec![1_u8; 64 << 20];
        let most = Usage::of(me).unwrap().peak;
        assert!(most >= before + (32 << 20), "{}", taken.len());
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(open_files(me).unwrap().contains(&file.path().to_owned()));
        let mut sleep = std::process::Command::new("sleep");
        let mut child = sleep.arg("60").spawn().unwrap();
        assert!(children(me).unwrap().contains(&child.id()));
        let old = limit_files(child.id(), 64).unwrap();
        assert_eq!(limit_files(child.id(), old).unwrap(), 64);
        assert!(!is_stopped(me).unwrap());
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
