//! Checks of the data directory before the log is opened, and access to its small text files.

use std::io::{self, ErrorKind};
use std::path::Path;

use quorumlog_runtime::env::{Files, is_full};
use quorumlog_store::{read_file, replace_file};

use super::error::StartError;

/// Creates the data directory, and checks that it is usable.
pub(super) fn prepare(files: &dyn Files, dir: &Path) -> Result<(), StartError> {
    if holds_rocketmq(files, dir) {
        return Err(StartError::RocketMqStore(dir.to_path_buf()));
    }
    let probe = dir.join(".writable");
    let created = files
        .create_dir_all(dir)
        .and_then(|()| files.open(&probe, true))
        .and_then(|_| files.remove(&probe));
    match created {
        // A node with a full disk still serves reads and votes.
        Err(error) if is_full(&error) => Ok(()),
        result => result.map_err(write_error(dir)),
    }
}

/// Returns whether `dir` is a store of Apache RocketMQ. A directory that is missing, unreadable, or
/// has quorumlog's `node.id` file is not.
pub fn holds_rocketmq(files: &dyn Files, dir: &Path) -> bool {
    let names = files.list(dir).unwrap_or_default();
    let is_file = |name| {
        let listed = files.list(&dir.join(name));
        listed.is_err_and(|error| error.kind() == ErrorKind::NotADirectory)
    };
    !names.iter().any(|name| name == "node.id")
        && names.iter().any(|name| match name.as_str() {
            "commitlog" | "consumequeue" => true,
            // In quorumlog, `checkpoint` is a directory.
            "checkpoint" => is_file(name),
            name => name.starts_with("dledger-"),
        })
}

pub(super) fn exists(files: &dyn Files, path: &Path) -> bool {
    files.exists(path).unwrap_or(false)
}

/// Returns the trimmed content of a file, or an empty string if it is missing or unreadable.
pub(super) fn read_text(files: &dyn Files, path: &Path) -> String {
    let bytes = read_file(files, path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).trim().to_string()
}

/// Atomically and durably replaces a file with one line of text, unless it already has that text.
pub(super) fn write_text(files: &dyn Files, path: &Path, text: &str) -> Result<(), StartError> {
    if read_text(files, path) == text {
        return Ok(());
    }
    replace_file(files, path, &[text.as_bytes(), b"\n"])
        .and_then(|()| path.parent().map_or(Ok(()), |dir| files.sync_dir(dir)))
        .map_err(write_error(path))
}

/// Durably removes a file, if it exists.
pub(super) fn remove(files: &dyn Files, path: &Path) -> Result<(), StartError> {
    if !exists(files, path) {
        return Ok(());
    }
    files
        .remove(path)
        .and_then(|()| path.parent().map_or(Ok(()), |dir| files.sync_dir(dir)))
        .map_err(write_error(path))
}

fn write_error(path: &Path) -> impl FnOnce(io::Error) -> StartError {
    let path = path.to_path_buf();
    |source| StartError::Write { path, source }
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::Env;
    use quorumlog_runtime::env::faulty::FaultyFiles;

    use super::*;

    #[test]
    fn a_rocketmq_store_is_rejected_and_left_unchanged() {
        for (names, rejected) in [
            (&[][..], false),
            (&["commitlog/"], true),
            (&["consumequeue/"], true),
            (&["config/", "dledger-n0/"], true),
            (&["checkpoint"], true),
            (&["checkpoint/"], false),
            (&["log/", "checkpoint/", "tables/", "node.id"], false),
            (&["node.id", "commitlog/"], false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for name in names {
                let path = dir.path().join(name);
                if name.ends_with('/') {
                    std::fs::create_dir(path).unwrap();
                } else {
                    std::fs::write(path, b"").unwrap();
                }
            }
            let outcome = prepare(&*Env::real().files, dir.path());
            assert_eq!(outcome.is_err(), rejected, "{names:?}");
            if let Err(error) = outcome.map_err(|error| error.to_string()) {
                assert!(error.contains("holds a RocketMQ store"), "{error}");
            }
            let left = std::fs::read_dir(dir.path()).unwrap().count();
            assert_eq!(left, names.len(), "{names:?}");
        }
    }

    #[test]
    fn a_written_file_survives_a_power_loss() {
        let path = Path::new("/node/brokerRole");
        for seed in 0..20 {
            let disk = FaultyFiles::new(seed);
            for text in ["slave", "master"] {
                write_text(&disk, path, text).unwrap();
                disk.power_cycle();
                assert_eq!(read_text(&disk, path), text, "seed {seed}");
            }
        }
    }
}
