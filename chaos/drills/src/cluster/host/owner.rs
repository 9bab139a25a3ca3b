//! Names for resources that can outlive this process. They include the process id, so that a later
//! run can find and remove them.

use std::path::{Path, PathBuf};

use procfs::ProcError;
use procfs::process::Process;

const PREFIX: &str = "qlog";

/// Returns the name for a resource owned by this process.
pub fn name(what: &str) -> String {
    format!("{PREFIX}{}-{what}", std::process::id())
}

/// Returns the entries of `dir` that are [orphaned](is_orphaned). A missing directory has none.
pub fn leftovers(dir: &Path) -> Vec<PathBuf> {
    let entries = fs_err::read_dir(dir).into_iter().flatten().flatten();
    let dead = entries.filter(|entry| is_orphaned(&entry.file_name().to_string_lossy()));
    dead.map(|entry| entry.path()).collect()
}

/// Returns whether `name` belongs to a process that has exited, or to an earlier program with the
/// id of this process. The caller must therefore own no resources.
pub fn is_orphaned(name: &str) -> bool {
    let owner = name
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.split_once('-'))
        .and_then(|(pid, _)| pid.parse::<u32>().ok());
    owner.is_some_and(|pid| pid == std::process::id() || has_exited(pid))
}

/// Returns whether a process is gone, or only waits to be reaped.
pub fn has_exited(pid: u32) -> bool {
    match Process::new(pid.cast_signed()).and_then(|process| process.stat()) {
        Ok(stat) => stat.state == 'Z' && stat.num_threads <= 1,
        Err(error) => matches!(error, ProcError::NotFound(_)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_other_running_processes_are_not_leftovers() {
        let parent = std::os::unix::process::parent_id();
        assert!(!is_orphaned(&format!("qlog{parent}-x")));
        assert!(is_orphaned(&name("x")));
        // This number exceeds the largest Linux process id.
        assert!(is_orphaned("qlog4194305-0-n1"));
        for other in ["qlog4194305", "other4194305-x", "qlog-x", "qlogx-1"] {
            assert!(!is_orphaned(other), "{other}");
        }
    }
}
