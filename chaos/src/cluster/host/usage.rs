//! What a process takes and holds, as the kernel says it, and its limit of open files.

use std::path::PathBuf;
use std::time::Duration;

use procfs::process::{ClearRefs, FDTarget, Process};

use super::tool;
use crate::cluster::ClusterError;

/// A process as the kernel describes it.
pub fn process(pid: u32) -> Result<Process, ClusterError> {
    Ok(Process::new(pid.cast_signed())?)
}

/// What a process holds now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Bytes.
    pub resident: u64,
    /// The most bytes that were resident since [`reset_peak`].
    pub peak: u64,
    pub threads: u64,
    /// Open descriptors.
    pub fds: u64,
}

impl Usage {
    pub fn of(pid: u32) -> Result<Usage, ClusterError> {
        let process = process(pid)?;
        let status = process.status()?;
        Ok(Usage {
            resident: status.vmrss.unwrap_or(0) * 1024,
            peak: status.vmhwm.unwrap_or(0) * 1024,
            threads: status.threads,
            fds: process.fd_count()? as u64,
        })
    }
}

/// Lets the most memory that a process had resident be measured from now on.
pub(crate) fn reset_peak(pid: u32) -> Result<(), ClusterError> {
    Ok(process(pid)?.clear_refs(ClearRefs::PeakRSS)?)
}

/// Processor time that a process has used so far, all threads together.
pub(crate) fn processor_time(pid: u32) -> Result<Duration, ClusterError> {
    let stat = process(pid)?.stat()?;
    let ticks = stat.utime + stat.stime;
    Ok(Duration::from_millis(
        ticks * 1000 / procfs::ticks_per_second(),
    ))
}

/// Sets how many files a running process may have open; the hard limit stays. Returns the old one.
pub(crate) fn limit_files(pid: u32, limit: u64) -> Result<u64, ClusterError> {
    let of_process = format!("--pid={pid}");
    let old = tool("prlimit", "--nofile --output=SOFT --noheadings").arg(&of_process);
    let old = old.output()?.trim().parse().unwrap_or(u64::MAX);
    tool("prlimit", &format!("{of_process} --nofile={limit}:")).run()?;
    Ok(old)
}

/// Whether no thread of a process does anything: each is stopped, has ended, or waits for the disk (and stops when that
/// has answered).
pub fn stands_still(pid: u32) -> Result<bool, ClusterError> {
    let mut threads = process(pid)?.tasks()?.flatten();
    // One that has ended between the two calls does nothing.
    Ok(threads.all(|thread| thread.stat().is_ok_and(|stat| "TtDZX".contains(stat.state))))
}

/// Regular files that a process has open.
pub fn open_files(pid: u32) -> Result<Vec<PathBuf>, ClusterError> {
    let files = process(pid)?.fd()?.flatten();
    let paths = files.filter_map(|file| match file.target {
        FDTarget::Path(path) => Some(path),
        _ => None,
    });
    Ok(paths.filter(|path| !path.starts_with("/dev")).collect())
}

/// Processes that a process has started and that live.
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
    fn a_process_is_seen_to_work_to_open_files_and_to_start_others() {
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
        assert!(!stands_still(me).unwrap());
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
