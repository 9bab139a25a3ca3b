//! The check that a backup continues the log of the previous backup.
//!
//! A group that has lost all of its data forms again under its old name, and is healthy. Without
//! this check, a rotation would replace the last copies of its messages by backups of the new log.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use quorumlog_raft::env::Env;
use quorumlog_raft::log::supersedes;
use quorumlog_store::replace_file;
use serde::{Deserialize, Serialize};

use crate::error::CliError;

/// The end of the log in a backup. Its file has one line of JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LogEnd {
    /// The name of the group, with its generation.
    pub group: String,
    /// The random number in the first stamp of the log, if it is known.
    pub log_id: Option<u64>,
    /// The index of the last entry.
    pub last_entry: u64,
}

impl LogEnd {
    fn continues(&self, earlier: &LogEnd) -> bool {
        let ids = self.log_id.zip(earlier.log_id);
        let is_same_log = self.group == earlier.group && ids.is_none_or(|(new, old)| new == old);
        // An operator starts a new generation on purpose, by a restore or an import.
        supersedes(&self.group, &earlier.group)
            || (is_same_log && self.last_entry >= earlier.last_entry)
    }

    /// Durably replaces the end in `file`. A missing or empty file accepts every log.
    ///
    /// # Errors
    ///
    /// Fails without a change if this log does not continue the recorded one, or if the file is
    /// unusable.
    pub(super) fn advance(&self, file: &Path) -> Result<(), CliError> {
        let name = file.display();
        let start_over =
            format!("run `truncate -s 0 {name}` to let the new backups replace the old ones");
        let earlier = read(file).map_err(|error| {
            CliError::new(format!(
                "cannot read {name}: {error}. Repair the file, or {start_over}"
            ))
        })?;
        if earlier.is_some_and(|earlier| !self.continues(&earlier)) {
            return Err(CliError::new(format!(
                "the log does not continue the newest backup, so the group has lost its data, or \
                 is another group. Restore a backup, or {start_over}"
            )));
        }
        let line = serde_json::to_vec(self).map_err(CliError::of)?;
        replace_file(&*Env::real().files, file, &[&line, b"\n"]).map_err(|error| {
            CliError::new(format!(
                "cannot write {name}: {error}. Check the free space, and the owner of its directory"
            ))
        })
    }
}

fn read(file: &Path) -> std::io::Result<Option<LogEnd>> {
    match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Ok(bytes) if bytes.is_empty() => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn end(group: &str, log_id: Option<u64>, last_entry: u64) -> LogEnd {
        LogEnd {
            group: group.into(),
            log_id,
            last_entry,
        }
    }

    #[test]
    fn only_the_same_log_or_a_later_generation_continues_a_backup() {
        let earlier = end("g.recovered-5", Some(1), 7);
        for (group, log_id, last_entry, expected) in [
            ("g.recovered-5", Some(1), 7, true),
            ("g.recovered-5", Some(1), 6, false),
            ("g.recovered-5", Some(2), 9, false),
            ("g.recovered-5", None, 9, true),
            ("g.recovered-5", None, 6, false),
            ("g.recovered-6", Some(2), 3, true),
            ("g", Some(1), 9, false),
            ("h.recovered-6", Some(1), 9, false),
        ] {
            let end = end(group, log_id, last_entry);
            assert_eq!(end.continues(&earlier), expected, "{end:?}");
        }
    }

    #[test]
    fn a_refusal_lasts_until_the_file_is_emptied() {
        let dir = tempfile::tempdir().unwrap();
        let file = &dir.path().join("newest");
        end("g", Some(1), 7).advance(file).unwrap();
        let other = end("g", Some(2), 9);
        assert!(other.advance(file).is_err() && other.advance(file).is_err());
        fs::write(file, "damaged").unwrap();
        assert!(other.advance(file).is_err());
        fs::write(file, "").unwrap();
        other.advance(file).unwrap();
    }
}
