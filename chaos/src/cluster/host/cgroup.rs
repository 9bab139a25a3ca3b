//! Limits of memory, processor time and writes for one process, by cgroups of version 1. Names carry the process id,
//! so that what a killed run left behind is found and removed by the next one.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::owner;
use crate::cluster::ClusterError;

const ROOT: &str = "/sys/fs/cgroup";
/// A cgroup cannot be removed before its processes are really gone.
const EMPTIES_WITHIN: Duration = Duration::from_secs(5);

/// One cgroup of one controller; removed when dropped. Its processes must have ended, or have moved.
pub struct Cgroup {
    path: PathBuf,
}

impl Cgroup {
    /// A cgroup that limits memory: whatever is touched from now on counts, and beyond `bytes` the process is
    /// killed.
    pub fn memory(name: &str, bytes: u64) -> Result<Cgroup, ClusterError> {
        let cgroup = Cgroup::create("memory", name)?;
        cgroup.write("memory.limit_in_bytes", &bytes.to_string())?;
        Ok(cgroup)
    }

    /// A cgroup that gives `percent` of one processor, in slices of 100 ms.
    pub fn processor(name: &str, percent: u32) -> Result<Cgroup, ClusterError> {
        let cgroup = Cgroup::create("cpu", name)?;
        cgroup.write("cpu.cfs_period_us", "100000")?;
        cgroup.write("cpu.cfs_quota_us", &(percent * 1000).to_string())?;
        Ok(cgroup)
    }

    /// A cgroup of one process whose writes to a device, `MAJOR:MINOR`, are slow: so many, and so many bytes, a second.
    pub fn writes(
        pid: u32,
        device: &str,
        operations: u64,
        bytes: u64,
    ) -> Result<Cgroup, ClusterError> {
        let cgroup = Cgroup::create("blkio", &format!("writes-{pid}"))?;
        let limit = |limit: u64| format!("{device} {limit}");
        cgroup.write("blkio.throttle.write_iops_device", &limit(operations))?;
        cgroup.write("blkio.throttle.write_bps_device", &limit(bytes))?;
        Ok(cgroup)
    }

    fn create(controller: &str, name: &str) -> Result<Cgroup, ClusterError> {
        let path = Path::new(ROOT).join(controller).join(owner::name(name));
        fs_err::create_dir_all(&path)?;
        Ok(Cgroup { path })
    }

    /// Moves a process in.
    pub fn take(&self, pid: u32) -> Result<(), ClusterError> {
        self.write("cgroup.procs", &pid.to_string())
    }

    /// Processes that were killed because the memory was used up.
    pub fn oom_kills(&self) -> Result<u64, ClusterError> {
        let path = self.path.join("memory.oom_control");
        let text = fs_err::read_to_string(&path)?;
        let kills = text
            .lines()
            .find_map(|line| line.strip_prefix("oom_kill "))
            .and_then(|count| count.trim().parse().ok());
        Ok(kills.unwrap_or(0))
    }

    fn write(&self, file: &str, value: &str) -> Result<(), ClusterError> {
        Ok(fs_err::write(self.path.join(file), value)?)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        release(&self.path);
    }
}

/// Moves the processes of a cgroup out and removes it.
fn release(path: &Path) {
    let begun = Instant::now();
    let parent = path.parent().map(|parent| parent.join("cgroup.procs"));
    while fs_err::remove_dir(path).is_err() && begun.elapsed() < EMPTIES_WITHIN {
        let pids = fs_err::read_to_string(path.join("cgroup.procs")).unwrap_or_default();
        for pid in pids.lines() {
            if let Some(parent) = &parent {
                // One that has ended meanwhile cannot be moved.
                let _gone = fs_err::write(parent, pid);
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Removes the cgroups of runs that are no longer alive; returns their names.
pub(crate) fn remove_leftovers() -> Vec<String> {
    let mut removed = Vec::new();
    for controller in ["memory", "cpu", "blkio"] {
        for path in owner::leftovers(&Path::new(ROOT).join(controller)) {
            release(&path);
            removed.push(path.display().to_string());
        }
    }
    removed
}
