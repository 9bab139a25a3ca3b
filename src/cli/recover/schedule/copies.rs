//! Scheduled backups that are full copies in a [`Series`].

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use super::attempt::Attempt;
use super::listing::{Listed, PREFIX, VOTERS, check_ids, id_of};
use super::settings::Schedule;
use super::system::{disk_usage, file_error};
use crate::error::CliError;
use crate::recover::continuity::{Earlier, Record};
use crate::recover::series::{Series, backups_in, start_of};

fn folder(schedule: &Schedule) -> PathBuf {
    let folder = schedule.folder();
    folder.expect("the parser requires a directory or a repository")
}

pub(super) fn path(schedule: &Schedule, id: &str) -> PathBuf {
    folder(schedule).join(format!("{PREFIX}{id}"))
}

/// Adds a copy, and deletes the copies that it replaces.
pub(super) fn take(attempt: &mut Attempt<'_>) -> Result<Earlier, CliError> {
    // Another machine may use this storage too.
    let series = Series::wait_for(&folder(attempt.schedule))?;
    // That wait can take hours, so the node is checked after it.
    attempt.await_node()?;
    attempt.step("copy")?;
    let earlier = attempt.back_up(&series.incomplete(), None, &series.backups()?)?;
    let newest = series.add(attempt.begun * 1000)?;
    attempt.begun = start_of(&newest).expect("the series has named the backup");
    attempt.succeed(&newest.display().to_string())?;

    attempt.step("prune")?;
    series.remove(earlier.outdated(attempt.schedule.keep))?;
    Ok(earlier)
}

pub(super) fn remove(schedule: &Schedule, ids: &BTreeSet<String>) -> Result<(), CliError> {
    let series = Series::wait_for(&folder(schedule))?;
    let mut backups = series.backups()?;
    check_ids(ids, &Vec::from_iter(backups.iter().map(|dir| id_of(dir))))?;
    backups.retain(|dir| ids.contains(&id_of(dir)));
    series.remove(&backups)
}

/// Returns the copies, oldest first. Writes nothing to the storage.
pub(super) fn list(schedule: &Schedule) -> Result<Vec<Listed>, CliError> {
    let backups = backups_in(&folder(schedule)).map_err(in_folder(schedule))?;
    let describe = |dir: &PathBuf| Listed {
        id: id_of(dir),
        begun: start_of(dir).expect("the name of a backup has its start"),
        bytes: disk_usage(dir),
        record: Record::of_backup(dir)
            .and_then(|record| serde_json::to_vec(&record).ok())
            .unwrap_or_default(),
        voters: fs_err::read_to_string(dir.join(VOTERS)).unwrap_or_default(),
    };
    Ok(backups.iter().map(describe).collect())
}

/// Fails if even the empty storage could not hold one copy.
pub(super) fn check_size(schedule: &Schedule) -> Result<(), CliError> {
    let folder = folder(schedule);
    let storage = rustix::fs::statvfs(&folder).map_err(io::Error::from);
    let storage = storage.map_err(in_folder(schedule))?;
    let size = storage.f_blocks.saturating_mul(storage.f_frsize);
    if size <= disk_usage(&schedule.store.join("log")) {
        return Err(CliError::new(format!(
            "{} is smaller than the log. Use larger storage",
            folder.display()
        )));
    }
    Ok(())
}

fn in_folder(schedule: &Schedule) -> impl Fn(io::Error) -> CliError {
    let folder = folder(schedule);
    move |error| file_error(error).reworded(|text| format!("{}: {text}", folder.display()))
}
