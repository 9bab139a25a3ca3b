//! The record of a backup's history, and its comparison with earlier backups.
//!
//! [`LogEnd`] has the rules. A rotation deletes only the backups that the newest backup continues.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorumlog_raft::env::Env;
use quorumlog_raft::log::{base_name, identity_of};
use quorumlog_raft::offline::LogEnd;
use quorumlog_store::replace_file;
use serde::{Deserialize, Serialize};

use crate::error::CliError;

/// The file with the [`Record`] of a backup. Version 1.2.0 gave it this name in a snapshot of restic.
/// For full copies, it kept only the record of the newest one, in their parent.
const FILE: &str = "newest";

/// The origin of a backup. Its file has one line of JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    pub end: LogEnd,
    /// The machine or the node that has taken the backup. It is only displayed.
    pub host: Option<String>,
}

/// Earlier backups, by their relation to a new backup.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Earlier {
    /// The backups that the new backup continues.
    pub continued: Vec<PathBuf>,
    /// The backups of another history, and those whose record is unreadable.
    pub other_histories: Vec<PathBuf>,
}

impl Record {
    /// Returns the record of the backup `dir`, or `None` if it is unreadable.
    pub(super) fn of_backup(dir: &Path) -> Option<Record> {
        if let Some(record) = read(&dir.join(FILE)).ok()? {
            return Some(record);
        }
        let group = identity_of(dir)?.group;
        let shared = read(&dir.with_file_name(FILE)).ok().flatten();
        let shared = shared.filter(|record| base_name(&record.end.group) == base_name(&group));
        Some(Record {
            end: LogEnd::unrecorded(group, shared.and_then(|record| record.end.log_id)),
            host: None,
        })
    }

    /// Durably adds this record to the backup `dir`.
    pub(super) fn store(&self, dir: &Path) -> Result<(), CliError> {
        self.write(&dir.join(FILE))
    }

    /// Sorts the `backups` by their history, and keeps their order.
    ///
    /// # Errors
    ///
    /// Fails if the group has lost its data since them, and has formed again. It looks healthy, so
    /// nothing else would report that loss.
    pub(super) fn compare(&self, backups: &[PathBuf]) -> Result<Earlier, CliError> {
        let records: Vec<_> = backups.iter().map(|dir| Record::of_backup(dir)).collect();
        let ends = records.iter().flatten().map(|record| &record.end);
        if self.end.has_formed_again(ends) {
            return Err(CliError::new(
                "the log does not continue any backup in the storage, so the group has lost its \
                 data, or is another group. Restore a backup. To continue without that data, give \
                 the new backups another place, or remove the old ones \
                 (docs/guides/changes.md#backups-of-another-history)",
            ));
        }
        let mut earlier = Earlier::default();
        for (dir, record) in backups.iter().zip(records) {
            match record.is_some_and(|record| self.end.continues(&record.end)) {
                true => earlier.continued.push(dir.clone()),
                false => earlier.other_histories.push(dir.clone()),
            }
        }
        Ok(earlier)
    }

    /// Durably replaces the record in `file`. A missing or empty file accepts every log.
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
        if earlier.is_some_and(|earlier| !self.end.continues(&earlier.end)) {
            return Err(CliError::new(format!(
                "the log does not continue the newest backup, so the group has lost its data, was \
                 restored, or is a copy. Give its backups another place, or {start_over}"
            )));
        }
        self.write(file)
    }

    fn write(&self, file: &Path) -> Result<(), CliError> {
        let line = serde_json::to_vec(self).map_err(CliError::of)?;
        replace_file(&*Env::real().files, file, &[&line, b"\n"]).map_err(|error| {
            CliError::new(format!(
                "cannot write {}: {error}. Check the free space, and the owner of its directory",
                file.display()
            ))
        })
    }
}

impl std::fmt::Display for Record {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let host = self.host.as_deref().unwrap_or("an unrecorded host");
        write!(out, "generation {} on {host}", self.end.group)
    }
}

fn read(file: &Path) -> std::io::Result<Option<Record>> {
    match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Ok(bytes) if bytes.is_empty() => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn record(group: &str, log_id: u64) -> Record {
        Record {
            end: LogEnd::unrecorded(group.into(), Some(log_id)),
            host: None,
        }
    }

    #[test]
    fn a_refusal_lasts_until_the_file_is_emptied() {
        for other in [record("g", 2), record("g.recovered-5", 1)] {
            let dir = tempfile::tempdir().unwrap();
            let file = &dir.path().join("newest");
            record("g", 1).advance(file).unwrap();
            assert!(other.advance(file).is_err() && other.advance(file).is_err());
            record("g", 1).advance(file).unwrap();
            fs::write(file, "damaged").unwrap();
            assert!(other.advance(file).is_err());
            fs::write(file, "").unwrap();
            other.advance(file).unwrap();
        }
    }
}
