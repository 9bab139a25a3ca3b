//! A directory of full backups that are named after their start, as `backup --keep` and the
//! scheduled backup write it.
//!
//! Only a verified backup gets such a name, so a failure never deletes a backup. Several histories
//! may write to the directory, and each deletes only its own backups.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::error::CliError;

const NAME_FORMAT: &str = "backup-%Y%m%dT%H%M%SZ";
const INCOMPLETE: &str = "incomplete";

/// A directory of backups, locked against other writers.
pub(super) struct Series {
    dir: PathBuf,
    _lock: File,
}

impl Series {
    /// Creates and locks `dir`, and removes the remains of an interrupted backup.
    pub(super) fn open(dir: &Path) -> Result<Series, CliError> {
        let created = fs::create_dir_all(dir).and_then(|()| File::create(dir.join("lock")));
        let lock = created.map_err(cannot_write(dir))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::Error(error) => cannot_write(dir)(error),
            TryLockError::WouldBlock => CliError::new(format!(
                "another backup is writing to {}. Wait until it has ended",
                dir.display()
            )),
        })?;
        Series::of_locked(dir, lock)
    }

    /// Like [`Series::open`], but waits for another writer. Fails if `dir` does not exist.
    pub(super) fn wait_for(dir: &Path) -> Result<Series, CliError> {
        let lock = File::create(dir.join("lock")).map_err(cannot_write(dir))?;
        lock.lock().map_err(cannot_write(dir))?;
        Series::of_locked(dir, lock)
    }

    fn of_locked(dir: &Path, lock: File) -> Result<Series, CliError> {
        let series = Series {
            dir: dir.into(),
            _lock: lock,
        };
        match fs::remove_dir_all(series.incomplete()) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(cannot_write(&series.incomplete())(error))
            }
            _ => Ok(series),
        }
    }

    /// Returns the place for the next backup.
    pub(super) fn incomplete(&self) -> PathBuf {
        self.dir.join(INCOMPLETE)
    }

    /// Returns the paths of the backups, oldest first.
    pub(super) fn backups(&self) -> Result<Vec<PathBuf>, CliError> {
        backups_in(&self.dir).map_err(cannot_write(&self.dir))
    }

    /// Durably names the verified backup in [`Self::incomplete`] after `begun_ms`, a Unix time.
    /// Returns its new path.
    pub(super) fn add(&self, begun_ms: i64) -> Result<PathBuf, CliError> {
        let path = |ms| {
            let begun = Timestamp::from_millisecond(ms).unwrap_or_default();
            self.dir.join(begun.strftime(NAME_FORMAT).to_string())
        };
        // The schedule of another history may have begun in the same second.
        let mut names = (begun_ms..).step_by(1000).map(path);
        let newest = names.find(|name| !name.exists()).expect("a name is free");
        fs::rename(self.incomplete(), &newest)
            .and_then(|()| File::open(&self.dir)?.sync_all())
            .map_err(cannot_write(&self.dir))?;
        Ok(newest)
    }

    /// Deletes `backups`. Each loses its name first, so that no partly deleted backup has one.
    pub(super) fn remove(&self, backups: &[PathBuf]) -> Result<(), CliError> {
        for backup in backups {
            fs::rename(backup, self.incomplete())
                .and_then(|()| fs::remove_dir_all(self.incomplete()))
                .map_err(cannot_write(&self.dir))?;
        }
        Ok(())
    }
}

/// Returns the Unix time in the name of a backup, in seconds, or `None` for any other name.
pub(super) fn start_of(backup: &Path) -> Option<i64> {
    let name = backup.file_name()?.to_str()?;
    let time = DateTime::strptime(NAME_FORMAT, name).ok()?;
    // The parser also accepts signs, spaces and fewer digits. An operator has chosen such a name.
    let is_exact = time.strftime(NAME_FORMAT).to_string() == name;
    is_exact.then_some(Offset::UTC.to_timestamp(time).ok()?.as_second())
}

/// Returns the paths of the backups in `dir`, oldest first.
pub(super) fn backups_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut backups = Vec::new();
    for entry in dir.read_dir()? {
        let path = entry?.path();
        if start_of(&path).is_some() && path.try_exists()? {
            backups.push(path);
        }
    }
    backups.sort();
    Ok(backups)
}

fn cannot_write(dir: &Path) -> impl Fn(io::Error) -> CliError {
    move |error| {
        CliError::new(format!(
            "cannot write to {}: {error}. Check that the storage is mounted, has free space, and \
             belongs to this user",
            dir.display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recover::continuity::Record;
    use crate::recover::continuity::tests::record;

    fn add_of(record: &Record, dir: &Path, second: i64) -> Result<PathBuf, CliError> {
        let series = Series::open(dir)?;
        fs::create_dir_all(series.incomplete().join("log")).unwrap();
        record.store(&series.incomplete())?;
        let earlier = record.clone().compare(&series.backups()?)?;
        let newest = series.add(second * 1000)?;
        series.remove(earlier.outdated(2.try_into().unwrap()))?;
        Ok(newest)
    }

    fn add(dir: &Path, second: i64) -> PathBuf {
        add_of(&record("g", 1), dir, second).unwrap()
    }

    #[test]
    fn the_new_backup_and_the_newest_others_remain() {
        let dir = tempfile::tempdir().unwrap();
        let foreign = dir.path().join("backup-before-upgrade");
        fs::create_dir(&foreign).unwrap();
        let [_, second, third] = [10, 20, 30].map(|second| add(dir.path(), second));
        assert_eq!(backups_in(dir.path()).unwrap(), [second, third.clone()]);
        let after_clock_step = add(dir.path(), 5);
        assert_eq!(backups_in(dir.path()).unwrap(), [after_clock_step, third]);
        assert!(foreign.exists());
    }

    #[test]
    fn similar_names_and_dangling_links_are_no_backups() {
        let dir = tempfile::tempdir().unwrap();
        for id in [
            "20260103T00000Z",
            "2026014T000000Z",
            "+20260107T000000Z",
            " 20260106T000000Z",
        ] {
            fs::create_dir(dir.path().join(format!("backup-{id}"))).unwrap();
        }
        std::os::unix::fs::symlink("none", dir.path().join("backup-20250101T000000Z")).unwrap();
        let own = add(dir.path(), 10);
        assert_eq!(backups_in(dir.path()).unwrap(), [own]);
    }

    #[test]
    fn a_group_that_has_formed_again_adds_no_backup() {
        let dir = tempfile::tempdir().unwrap();
        let first = add(dir.path(), 10);
        assert!(add_of(&record("g", 2), dir.path(), 20).is_err());
        assert_eq!(backups_in(dir.path()).unwrap(), [first]);
    }

    #[test]
    fn two_generations_with_one_schedule_keep_their_own_backups() {
        let dir = tempfile::tempdir().unwrap();
        let mut added = Vec::new();
        for second in [10, 20, 30] {
            added.push(add(dir.path(), second));
            added.push(add_of(&record("g.recovered-1", 1), dir.path(), second).unwrap());
        }
        assert_eq!(backups_in(dir.path()).unwrap(), added[2..]);
    }

    #[test]
    fn a_second_writer_leaves_the_running_backup_alone() {
        let dir = tempfile::tempdir().unwrap();
        let running = Series::open(dir.path()).unwrap();
        let incomplete = running.incomplete();
        fs::create_dir(&incomplete).unwrap();
        assert!(Series::open(dir.path()).is_err() && incomplete.exists());
        drop(running);
        assert!(Series::open(dir.path()).is_ok() && !incomplete.exists());
    }
}
