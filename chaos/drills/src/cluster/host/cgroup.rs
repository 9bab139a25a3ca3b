//! Limits the memory, CPU time and disk writes of a process with cgroup v1. Cgroup names include
//! the process id, so that the next run can remove those of a killed run.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::owner;
use crate::cluster::ClusterError;

const ROOT: &str = "/sys/fs/cgroup";
/// Time allowed for a cgroup to become empty, which its removal requires.
const EMPTIES_WITHIN: Duration = Duration::from_secs(5);

/// A cgroup of one controller. On drop, its processes are moved out and it is removed.
pub struct Cgroup {
    path: PathBuf,
}

impl Cgroup {
    /// Creates a memory cgroup. A process is killed when the memory that it touches after joining
    /// exceeds `bytes`.
    ///
    /// # Errors
    ///
    /// Fails without root or the controller.
    pub fn memory(name: &str, bytes: u64) -> Result<Cgroup, ClusterError> {
        let cgroup = Cgroup::create("memory", name)?;
        cgroup.write("memory.limit_in_bytes", &bytes.to_string())?;
        Ok(cgroup)
    }

    /// Creates a cgroup with a quota of `percent` of one CPU, in periods of 100 ms.
    ///
    /// # Errors
    ///
    /// Fails without root or the controller.
    pub fn processor(name: &str, percent: u32) -> Result<Cgroup, ClusterError> {
        let cgroup = Cgroup::create("cpu", name)?;
        cgroup.write("cpu.cfs_period_us", "100000")?;
        cgroup.write("cpu.cfs_quota_us", &(percent * 1000).to_string())?;
        Ok(cgroup)
    }

    /// Creates a cgroup that limits writes to `device` (`MAJOR:MINOR`) to `operations` and `bytes`
    /// per second.
    pub(crate) fn writes(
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

    /// Moves a process into the cgroup.
    ///
    /// # Errors
    ///
    /// Fails if the process does not exist.
    pub fn take(&self, pid: u32) -> Result<(), ClusterError> {
        self.write("cgroup.procs", &pid.to_string())
    }

    /// Returns the number of out-of-memory kills in the cgroup.
    ///
    /// # Errors
    ///
    /// Fails unless this is a memory cgroup.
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
                // This fails for a process that has just exited.
                let _gone = fs_err::write(parent, pid);
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Removes the cgroups of killed runs, and returns their paths.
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
