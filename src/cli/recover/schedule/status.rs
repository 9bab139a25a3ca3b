//! The lock of a schedule, and the files from which the node reports its backups.

use std::collections::BTreeSet;
use std::fs::TryLockError;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use fs_err::{self as fs, File};
use quorumlog_client::status::{BackupResult, BackupStatus};
use rustix::io::{FdFlags, fcntl_setfd};

use super::settings::Schedule;
use super::system::{file_error, remove_tree};
use crate::error::CliError;

/// The file in the data directory with the [`BackupStatus`].
const STATUS: &str = "backup-status";
/// The file in the data directory whose modification time is the start of the last good backup.
const LAST_GOOD: &str = "last-backup";
/// The linked backup in the data directory. The node removes it when it needs the disk space.
pub(super) const LINKS: &str = "linked-backup";
/// The name that the node gives to [`LINKS`] before the removal.
const REMOVED_LINKS: &str = "linked-backup.removed";
/// The file in the cache with the ids of the backups of other histories, one in each line.
const OTHERS: &str = "others";

/// The state of a schedule, locked against its other runs.
pub(super) struct Status<'a> {
    schedule: &'a Schedule,
    lock: File,
}

impl<'a> Status<'a> {
    /// Waits until no other run holds the lock.
    pub fn lock(schedule: &'a Schedule) -> Result<Status<'a>, CliError> {
        let status = Status::open(schedule)?;
        status.lock.lock().map_err(file_error)?;
        Ok(status)
    }

    /// Returns `None` if another run holds the lock.
    pub fn try_lock(schedule: &'a Schedule) -> Result<Option<Status<'a>>, CliError> {
        let status = Status::open(schedule)?;
        match status.lock.file().try_lock() {
            Ok(()) => Ok(Some(status)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(file_error(error)),
        }
    }

    fn open(schedule: &'a Schedule) -> Result<Status<'a>, CliError> {
        let lock = File::create(schedule.cache.join("lock")).map_err(file_error)?;
        // restic inherits the lock. If only this process is killed, the next run would otherwise
        // replace the links during their upload.
        fcntl_setfd(&lock, FdFlags::empty()).map_err(|error| file_error(error.into()))?;
        Ok(Status { schedule, lock })
    }

    fn in_store(&self, name: &str) -> PathBuf {
        self.schedule.store.join(name)
    }

    /// Records the `result` in the `step` of the attempt that has started at the Unix time `begun`.
    pub fn record(&self, begun: i64, step: &str, result: BackupResult) -> Result<(), CliError> {
        // A restore needs an empty data directory.
        if !self.in_store("node.id").exists() {
            return Ok(());
        }
        let last_good = self.in_store(LAST_GOOD).metadata().ok();
        self.write(&BackupStatus {
            good_seconds: last_good.map(|metadata| metadata.mtime()),
            begun_seconds: begun,
            result,
            step: step.into(),
            alert_after_hours: self.schedule.alert_after_hours,
            other_backups: self.others(),
        })
    }

    /// Removes the links, and records the failure of an attempt that has not ended.
    pub fn finish(&self) -> Result<(), CliError> {
        let has_links = self.in_store(LINKS).exists();
        for name in [LINKS, REMOVED_LINKS] {
            // The node may be removing them too. Any remains make the next linked backup fail.
            let _ = remove_tree(&self.in_store(name));
        }
        match self.read() {
            Some(status) if status.result == BackupResult::Running => self.write(&BackupStatus {
                result: failure_in(&status.step, has_links),
                ..status
            }),
            _ => Ok(()),
        }
    }

    fn others(&self) -> Vec<String> {
        let text = fs::read_to_string(self.schedule.cache.join(OTHERS)).unwrap_or_default();
        text.lines().map(String::from).collect()
    }

    /// Sets the backups of other histories, which all later records name.
    pub fn set_others(&self, ids: &[String]) -> Result<(), CliError> {
        let lines: String = ids.iter().map(|id| format!("{id}\n")).collect();
        fs::write(self.schedule.cache.join(OTHERS), lines).map_err(file_error)
    }

    /// Ends the warning about backups that were deleted.
    pub fn forget_others(&self, ids: &BTreeSet<String>) -> Result<(), CliError> {
        let mut others = self.others();
        others.retain(|id| !ids.contains(id));
        self.set_others(&others)?;
        let Some(mut status) = self.read() else {
            return Ok(());
        };
        status.other_backups.retain(|id| !ids.contains(id));
        self.write(&status)
    }

    fn read(&self) -> Option<BackupStatus> {
        serde_json::from_slice(&fs::read(self.in_store(STATUS)).ok()?).ok()
    }

    fn write(&self, status: &BackupStatus) -> Result<(), CliError> {
        let line = serde_json::to_string(status).map_err(CliError::of)? + "\n";
        let path = self.in_store(STATUS);
        let new = path.with_added_extension("new");
        let written = fs::write(&new, line).and_then(|()| fs::rename(&new, &path));
        written.map_err(file_error)
    }
}

/// Records the start of the newest good backup of `store`, in seconds since the Unix epoch.
pub(super) fn set_last_good(store: &Path, begun: i64) -> Result<(), CliError> {
    let time = UNIX_EPOCH + Duration::from_secs(begun.try_into().unwrap_or_default());
    let set = File::create(store.join(LAST_GOOD)).and_then(|file| file.file().set_modified(time));
    set.map_err(file_error)
}

/// Returns the result of an attempt that has ended in `step`. In two steps, only the node removes
/// the links.
fn failure_in(step: &str, has_links: bool) -> BackupResult {
    match step {
        "upload" | "check" if !has_links => BackupResult::LinksRemoved,
        _ => BackupResult::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_links_are_the_cause_only_while_a_step_needs_them() {
        for (step, has_links, expected) in [
            ("upload", false, BackupResult::LinksRemoved),
            ("check", false, BackupResult::LinksRemoved),
            ("upload", true, BackupResult::Failed),
            ("link", false, BackupResult::Failed),
            ("tag", false, BackupResult::Failed),
        ] {
            assert_eq!(failure_in(step, has_links), expected, "{step}");
        }
    }
}
