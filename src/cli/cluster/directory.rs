//! The directory of a local cluster.
//!
//! A killed command cannot delete its temporary directory, so the next command does that. A marker
//! file identifies a temporary directory, and is locked while the directory is in use.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempDir};

use crate::CliError;

const PREFIX: &str = "quorumlog-cluster-";
const MARKER: &str = "temporary.lock";

/// The directory with the files of all nodes. Dropping this value deletes a temporary directory.
pub(super) struct Directory {
    pub path: PathBuf,
    _temporary: Option<(TempDir, File)>,
}

impl Directory {
    /// Uses the directory that the user has chosen, or else creates a temporary directory.
    pub fn open(chosen: Option<&Path>) -> Result<Directory, CliError> {
        let Some(dir) = chosen else {
            return Directory::temporary(&std::env::temp_dir()).map_err(|error| {
                CliError::new(format!(
                    "cannot create a temporary directory: {error}. Specify a directory with --dir"
                ))
            });
        };
        let path = std::path::absolute(dir)
            .map_err(|error| CliError::new(format!("--dir {}: {error}", dir.display())))?;
        // The marker exists only if the user keeps the directory of a killed command.
        let _ = fs::remove_file(path.join(MARKER));
        Ok(Directory {
            path,
            _temporary: None,
        })
    }

    fn temporary(parent: &Path) -> io::Result<Directory> {
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            if is_abandoned(&entry) {
                // After a failure, the new cluster can still run.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        let dir = TempDir::with_prefix_in(PREFIX, parent)?;
        // The marker is locked before it gets its name, so it never appears abandoned.
        let marker = NamedTempFile::new_in(&dir)?;
        marker.as_file().lock()?;
        let marker = marker.persist(dir.path().join(MARKER))?;
        Ok(Directory {
            path: dir.path().to_owned(),
            _temporary: Some((dir, marker)),
        })
    }
}

fn is_abandoned(entry: &fs::DirEntry) -> bool {
    let user = rustix::process::geteuid().as_raw();
    entry.file_name().to_string_lossy().starts_with(PREFIX)
        && entry
            .metadata()
            .is_ok_and(|dir| dir.is_dir() && dir.uid() == user)
        && File::open(entry.path().join(MARKER)).is_ok_and(|marker| marker.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_temporary_directories_are_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let in_use = Directory::temporary(parent.path()).unwrap();
        let names = ["quorumlog-cluster-a", "quorumlog-cluster-b", "copy"];
        let [abandoned, chosen, copy] = names.map(|name| {
            let dir = parent.path().join(name);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join(MARKER), "").unwrap();
            dir
        });
        Directory::open(Some(&chosen)).unwrap();
        Directory::temporary(parent.path()).unwrap();
        assert!(in_use.path.exists() && chosen.exists() && copy.exists());
        assert!(!abandoned.exists());
    }
}
