//! Scheduled backups that are snapshots in a restic repository.
//!
//! An attempt uploads a linked backup with the tag `unchecked`. It then checks that no linked file
//! has changed meanwhile, and only then replaces that tag by `verified`. The rotation and a restore
//! see only verified snapshots. A third tag identifies the attempt, so that the next run on the
//! same machine can remove its remains.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use fs_err as fs;
use indicatif::HumanBytes;
use quorumlog_raft::offline::{Links, check_links};
use quorumlog_runtime::env::Env;
use serde::Deserialize;

use super::attempt::Attempt;
use super::listing::{Listed, VOTERS, check_ids, id_of};
use super::restic::{Restic, START_TAG, Snapshot};
use super::status::LINKS;
use super::system::{disk_usage, file_error, remove_tree};
use crate::args::Format;
use crate::error::CliError;
use crate::recover::continuity::{self, Earlier, Record};

const UNCHECKED: &str = "unchecked";
const VERIFIED: &str = "verified";
/// The file in the cache with the tag of an attempt that has not ended.
const UNFINISHED: &str = "unfinished";
/// The file in the cache with the id of this machine's newest snapshot.
const PARENT: &str = "parent";
/// The file of a linked backup that lists its verified files.
const LINK_LIST: &str = "links";
/// No upload takes a week.
const UPLOAD_SECONDS_MAX: i64 = 7 * 86_400;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Adds a snapshot, and deletes the snapshots that it replaces.
pub(super) fn take(attempt: &Attempt<'_>, restic: &Restic) -> Result<Earlier, CliError> {
    let schedule = attempt.schedule;
    let cache = &schedule.cache;
    restic.open_or_create(cache)?;
    // A node that is not ready may be a copy, and must leave the repository alone.
    attempt.await_node()?;
    attempt.step("open")?;
    let own_tag = resume(restic, cache, attempt.begun)?;
    let verified = ids(restic, VERIFIED)?;
    let records = fetch_records(restic, cache, &verified)?;
    // The files of another machine are of no use, so its snapshot is only the second choice.
    let own = read_word(&cache.join(PARENT));
    let parent = own.as_ref().filter(|id| verified.contains(id));
    let parent = parent.or(verified.last());
    let unchanged = fetch_links(restic, cache, parent)?;

    attempt.step("link")?;
    let links = schedule.store.join(LINKS);
    let earlier = attempt.back_up(&links, Some(&unchanged), &records)?;

    attempt.step("upload")?;
    let start_tag = format!("{START_TAG}{}", attempt.begun);
    // The files that this run has not verified must come from the snapshot that has verified them.
    // restic would choose a parent by the host name, and a new link changes the ctime of its file.
    let reuse = parent.map_or("--force".into(), |id| format!("--parent={id}"));
    let rate = format!("--limit-upload={}", schedule.upload_kib_per_second);
    let tags = format!("--tag={UNCHECKED},{start_tag},{own_tag}");
    restic.run_in(
        &links,
        &["backup", &reuse, "--ignore-inode", &rate, &tags, "."],
    )?;

    attempt.step("check")?;
    check_upload(restic, &links, &own_tag)?;

    attempt.step("tag")?;
    remove_tree(&links)?;
    let tags = format!("{VERIFIED},{start_tag},{own_tag}");
    restic.run(&["tag", "--quiet", "--tag", &own_tag, "--set", &tags])?;
    // A new tag gives the snapshot a new id.
    let Some(newest) = ids(restic, &format!("{VERIFIED},{own_tag}"))?.pop() else {
        return Err(CliError::new(
            "the new snapshot has not got its tag. Run `restic check`, and repeat the backup",
        ));
    };
    let repository = &restic.repository;
    attempt.succeed(&format!(
        "the snapshot with the tag {start_tag} in {repository}"
    ))?;
    fs::write(cache.join(PARENT), newest + "\n").map_err(file_error)?;

    attempt.step("prune")?;
    let outdated = earlier.outdated(schedule.keep).iter();
    forget(restic, &["--prune"], outdated.map(|dir| id_of(dir)))?;
    fs::remove_file(cache.join(UNFINISHED)).map_err(file_error)?;
    Ok(earlier)
}

/// Cleans up after failed attempts, and returns the tag of the new attempt.
fn resume(restic: &Restic, cache: &Path, now: i64) -> Result<String, CliError> {
    let unfinished = read_word(&cache.join(UNFINISHED));
    // Without a failure on this machine, every lock may be in use. restic takes the lock of a
    // cloned machine for a stale one, because the host names are equal.
    if unfinished.is_some() {
        restic.unlock()?;
    }
    let mut unchecked = restic.snapshots(&["--tag", UNCHECKED])?;
    unchecked.retain(|snapshot| is_abandoned(snapshot, unfinished.as_ref(), now));
    forget(restic, &[], unchecked.into_iter().map(|one| one.id))?;
    let uuid = fs::read_to_string("/proc/sys/kernel/random/uuid").map_err(file_error)?;
    let tag = format!("attempt-{}", uuid.trim());
    fs::write(cache.join(UNFINISHED), format!("{tag}\n")).map_err(file_error)?;
    Ok(tag)
}

/// Returns whether no attempt can still verify an unchecked snapshot. `unfinished` is the tag of
/// this machine's failed attempt. A lost machine cannot clean up, so its snapshot goes by age.
fn is_abandoned(unchecked: &Snapshot, unfinished: Option<&String>, now: i64) -> bool {
    unfinished.is_some_and(|tag| unchecked.tags.contains(tag))
        || unchecked.begun < now - UPLOAD_SECONDS_MAX
}

/// Returns a directory in the cache for each snapshot, with its record if that is readable.
fn fetch_records(restic: &Restic, cache: &Path, ids: &[String]) -> Result<Vec<PathBuf>, CliError> {
    let parent = cache.join("records");
    let dirs: Vec<_> = ids.iter().map(|id| parent.join(id)).collect();
    fs::create_dir_all(&parent).map_err(file_error)?;
    for entry in fs::read_dir(&parent).map_err(file_error)? {
        let dir = entry.map_err(file_error)?.path();
        if !dirs.contains(&dir) {
            remove_tree(&dir)?;
        }
    }
    for (id, dir) in ids.iter().zip(&dirs) {
        if Record::of_backup(dir).is_some() {
            continue;
        }
        fs::create_dir_all(dir).map_err(file_error)?;
        match dump(restic, &[id], continuity::FILE) {
            Ok(record) => fs::write(dir.join(continuity::FILE), record).map_err(file_error)?,
            // Without its record, the snapshot counts as another history, and stays.
            Err(error) => note!("warning: {error}"),
        }
    }
    Ok(dirs)
}

/// Returns the files that `parent` has verified. Without them, a backup verifies the whole log.
fn fetch_links(restic: &Restic, cache: &Path, parent: Option<&String>) -> Result<Links, CliError> {
    let list = parent.and_then(|id| dump(restic, &[id], LINK_LIST).ok());
    let file = cache.join(LINK_LIST);
    fs::write(&file, list.unwrap_or_default()).map_err(file_error)?;
    Links::read(&*Env::real().files, &file).map_err(CliError::of)
}

/// Fails unless the snapshot with `tag` is of the linked backup `links`, which is unchanged.
fn check_upload(restic: &Restic, links: &Path, tag: &str) -> Result<(), CliError> {
    check_links(&*Env::real().files, links).map_err(CliError::of)?;
    let uploaded = dump(restic, &["--tag", tag, "latest"], LINK_LIST)?;
    if uploaded != fs::read(links.join(LINK_LIST)).map_err(file_error)? {
        return Err(CliError::new(
            "the new snapshot lists other files than the backup. Run `restic check`, and repeat \
             the backup",
        ));
    }
    Ok(())
}

pub(super) fn remove(restic: &Restic, wanted: &BTreeSet<String>) -> Result<(), CliError> {
    check_ids(wanted, &ids(restic, VERIFIED)?)?;
    forget(restic, &["--prune"], wanted.iter().cloned())
}

/// Returns the verified snapshots, oldest first. Writes nothing to the repository.
pub(super) fn list(restic: &Restic) -> Result<Vec<Listed>, CliError> {
    #[derive(Deserialize)]
    struct Stats {
        total_size: u64,
    }
    let describe = |Snapshot { id, begun, .. }| {
        let stats: Stats = restic.json(&["stats", "--no-lock", &id])?;
        let read = |name| dump(restic, &["--no-lock", &id], name).unwrap_or_default();
        Ok(Listed {
            begun,
            bytes: stats.total_size,
            record: read(continuity::FILE),
            voters: String::from_utf8_lossy_owned(read(VOTERS)),
            id,
        })
    };
    let verified = restic.snapshots(&["--no-lock", "--tag", VERIFIED])?;
    verified.into_iter().map(describe).collect()
}

/// Makes the snapshot `id` the data directory `store`, which must be missing or empty.
pub(super) fn download(restic: &Restic, id: &str, store: &Path) -> Result<(), CliError> {
    // A partial download must not look like a data directory.
    let partial = &store.with_added_extension("download");
    remove_tree(partial)?;
    let target = format!("--target={}", partial.display());
    let downloaded = std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let bytes = HumanBytes(disk_usage(partial));
                Format::default().step(&format!("downloaded: {bytes}"));
            }
        });
        restic.run(&["restore", "--no-lock", "--quiet", &target, "--", id])
    });
    let renamed = downloaded.and_then(|_| {
        fs::rename(partial, store).map_err(|error| {
            CliError::new(format!("{error}. A restore needs an empty data directory"))
        })
    });
    renamed.and(remove_tree(partial))
}

/// Returns the ids of the snapshots with all of the comma-separated `tags`, oldest first.
fn ids(restic: &Restic, tags: &str) -> Result<Vec<String>, CliError> {
    let snapshots = restic.snapshots(&["--tag", tags])?;
    Ok(snapshots.into_iter().map(|snapshot| snapshot.id).collect())
}

/// Returns the file `name` of the snapshot that the words in `snapshot` select.
fn dump(restic: &Restic, snapshot: &[&str], name: &str) -> Result<Vec<u8>, CliError> {
    restic.run(&[&["dump"], snapshot, &[&format!("/{name}")]].concat())
}

fn forget(
    restic: &Restic,
    options: &[&str],
    ids: impl Iterator<Item = String>,
) -> Result<(), CliError> {
    let ids: Vec<_> = ids.collect();
    if ids.is_empty() {
        return Ok(());
    }
    let mut words = [&["forget", "--quiet"], options].concat();
    words.extend(ids.iter().map(String::as_str));
    restic.run(&words).map(drop)
}

/// Returns the text of a file in the cache, unless it is missing or empty.
fn read_word(file: &Path) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    Some(text.trim().to_string()).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upload_of_another_machine_stays_for_a_week() {
        let own = "attempt-own".to_string();
        for (tag, age, unfinished, expected) in [
            ("attempt-own", 0, Some(&own), true),
            ("attempt-other", 0, Some(&own), false),
            ("attempt-other", UPLOAD_SECONDS_MAX, None, false),
            ("attempt-other", UPLOAD_SECONDS_MAX + 1, None, true),
            ("attempt-other", -UPLOAD_SECONDS_MAX - 1, None, false),
        ] {
            let now = 1_800_000_000;
            let snapshot = Snapshot {
                begun: now - age,
                id: "a".into(),
                tags: vec![UNCHECKED.into(), tag.into()],
            };
            assert_eq!(is_abandoned(&snapshot, unfinished, now), expected, "{age}");
        }
    }
}
