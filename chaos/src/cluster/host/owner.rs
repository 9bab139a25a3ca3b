//! Everything that can outlive this program has its process id in the name, so that the next one finds it.

use std::path::{Path, PathBuf};

const PREFIX: &str = "qlog";

/// A name for something of this process.
pub fn name(what: &str) -> String {
    format!("{PREFIX}{}-{what}", std::process::id())
}

/// What lies in a directory and has its name from a process that is gone. Nothing where there is no directory.
pub fn leftovers(dir: &Path) -> Vec<PathBuf> {
    let entries = fs_err::read_dir(dir).into_iter().flatten().flatten();
    let dead = entries.filter(|entry| is_of_a_dead_run(&entry.file_name().to_string_lossy()));
    dead.map(|entry| entry.path()).collect()
}

/// Whether a name was given by a process that is gone.
pub fn is_of_a_dead_run(name: &str) -> bool {
    let owner = name
        .strip_prefix(PREFIX)
        .and_then(|rest| rest.split_once('-'))
        .and_then(|(pid, _)| pid.parse::<u32>().ok());
    owner.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_processes_that_are_gone_are_leftovers() {
        assert!(!is_of_a_dead_run(&name("x")));
        // Above the largest process id of Linux.
        assert!(is_of_a_dead_run("qlog4194305-0-n1"));
        for other in ["qlog4194305", "other4194305-x", "qlog-x", "qlogx-1"] {
            assert!(!is_of_a_dead_run(other), "{other}");
        }
    }
}
