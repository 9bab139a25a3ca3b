//! Consistent copy of a data directory, which a running node may be changing.
//!
//! # Steps
//!
//! 1. Mark the target as unrecovered.
//! 2. Read the snapshot, and copy the segments after it, oldest first. The last segment is copied
//!    up to its last valid entry.
//! 3. If retention has deleted a segment meanwhile, repeat step 2 with the newer snapshot. Segments
//!    that were already copied are kept.
//! 4. Copy the indexes and checkpoints of the committed segments, which spare a restore the replay.
//! 5. Write the snapshot, the purge watermark and the vote, and verify the copy from its disk.
//! 6. Write the voters' addresses, and then `node.id`, which makes the copy complete.
//!
//! A linked backup has hard links in place of most copies. `links` describes its rules.
//!
//! # Safety
//!
//! A node saves a snapshot before it deletes the segments that the snapshot covers, and otherwise
//! only appends to its log. The copy is therefore a state that the node could have been left in by
//! a crash. The exception is a follower that truncates uncommitted entries during the copy.
//! Verification detects that, because every entry names the term of its predecessor.

use std::path::{Path, PathBuf};

use quorumlog_runtime::env::{DirLock, Files};

use super::contents::{self, CheckPayload, Contents, has};
use super::copier::{self, Copier, Method};
use super::damaged::{self, is_damage_in};
use super::error::{OfflineError, at};
use super::links::Links;
use super::progress::{Extent, OnProgress};
use super::survey::recorded_voters;
use crate::log::AddressList;
use crate::log::format::identity;
use crate::log::format::names::{
    CHECKPOINT, LOCK, LOG, NODE_ID, RESYNC_MARKER, SCHEDULED_LINKS, UNRECOVERED,
};

/// Number of times that a copy starts from scratch. A truncation spoils at most one of them.
const ATTEMPTS: usize = 2;

/// Copies the log in `from` to the new directory `to`, and verifies the copy. The copy has every
/// retained entry that the node had written when the call began. Blocks on disk I/O.
///
/// `to` may also be an incomplete copy from an earlier call. The source is not changed.
///
/// # Errors
///
/// Returns [`OfflineError::DamagedCopy`] after it has copied a damaged source for a salvage. Fails
/// if the source has not finished a resync, if `to` has other content, or on an I/O error. No node
/// and no recovery accepts the incomplete copy.
pub fn backup(
    files: &dyn Files,
    from: &Path,
    to: &Path,
    check: CheckPayload<'_>,
    progress: OnProgress<'_>,
) -> Result<Contents, OfflineError> {
    if to.starts_with(from) {
        return Err(OfflineError::InsideSource(to.into()));
    }
    let _lock = lock_target(files, from, to, is_vacant)?;
    let what = match copy(files, from, to, Method::Copy, check, progress) {
        Err(OfflineError::Damaged { what, .. }) => what,
        Err(OfflineError::Open(error)) if is_damage_in(from, &error) => error.to_string(),
        copied => return copied,
    };
    contents::mark_unrecovered(files, to)?;
    copier::clear(files, to)?;
    damaged::copy(files, from, to)?;
    sync_parent(files, to)?;
    Err(OfflineError::DamagedCopy {
        dir: to.into(),
        what,
    })
}

/// Like [`backup`], but makes hard links to the files that the node no longer changes. It does not
/// read the segments that are unchanged since the `earlier` backup. Blocks on disk I/O.
///
/// `to` must be new or empty, and on the mount of `from`. Inside `from`, it can only be
/// `linked-backup`, which a node removes when it needs the space. [`super::check_links`] finds
/// later changes of the linked files.
///
/// # Errors
///
/// Fails like [`backup`], and then removes `to`. It makes no copy of a damaged source.
pub fn linked_backup(
    files: &dyn Files,
    from: &Path,
    to: &Path,
    earlier: &Links,
    check: CheckPayload<'_>,
    progress: OnProgress<'_>,
) -> Result<Contents, OfflineError> {
    if to.starts_with(from) && to != from.join(SCHEDULED_LINKS) {
        return Err(OfflineError::InsideSource(to.into()));
    }
    // An incomplete copy is not accepted, because it may contain files that must not be removed.
    let is_empty = |files: &dyn Files, dir: &Path| {
        let names = files.list(dir).map_err(at(dir))?;
        Ok(names.iter().all(|name| name == LOCK))
    };
    let _lock = lock_target(files, from, to, is_empty)?;
    let linked = copy(files, from, to, Method::Link(earlier), check, progress);
    if linked.is_err() {
        // The first error is the cause. The rest of a failed removal is an incomplete copy.
        let _ = files.remove_dir_all(to);
    }
    linked
}

/// Checks the source of a backup. Creates and locks the target, which must be `is_usable`.
fn lock_target(
    files: &dyn Files,
    from: &Path,
    to: &Path,
    is_usable: fn(&dyn Files, &Path) -> Result<bool, OfflineError>,
) -> Result<Box<dyn DirLock>, OfflineError> {
    match contents::owner(files, from) {
        Err(error @ (OfflineError::NoLog(_) | OfflineError::Incomplete(_))) => return Err(error),
        Ok(owner) if owner.is_witness => return Err(OfflineError::Witness(from.into())),
        _ => {}
    }
    files.create_dir_all(to).map_err(at(to))?;
    // Check before locking too, so that no lock file is left in an unrelated directory.
    let check_target = || match is_usable(files, to)? {
        true => Ok(()),
        false => Err(OfflineError::NotEmpty(to.into())),
    };
    check_target()?;
    let lock = contents::lock(files, to)?;
    check_target()?;
    Ok(lock)
}

fn sync_parent(files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
    let parent = dir.parent().filter(|parent| *parent != Path::new(""));
    parent.map_or(Ok(()), |parent| files.sync_dir(parent).map_err(at(parent)))
}

/// Returns whether the directory `dir` is empty or holds an incomplete copy.
pub(super) fn is_vacant(files: &dyn Files, dir: &Path) -> Result<bool, OfflineError> {
    // `log` may be a link to another disk, or a mount point.
    let names = [
        files.list(dir).map_err(at(dir))?,
        damaged::names(files, &dir.join(LOG))?,
    ]
    .concat();
    let is_empty = names
        .iter()
        .all(|name| [LOCK, LOG, "lost+found"].contains(&name.as_str()));
    if is_empty {
        return Ok(true);
    }
    let is_incomplete = has(files, dir, UNRECOVERED)? && !has(files, dir, NODE_ID)?;
    // After a failed restore, `mv store.old store` puts the old data directory inside the marked
    // directory, where a salvage or an import would delete it. The lookup fails for a plain file.
    let is_data_dir = |name: &String| has(files, &dir.join(name), NODE_ID).unwrap_or(false);
    Ok(is_incomplete && !names.iter().any(is_data_dir))
}

/// Returns the path of the file that keeps a node from starting with `dir`, if `dir` is missing or
/// empty, or holds an incomplete copy. The file may be empty. A restore or a salvage accepts the
/// marked directory, and removes the file when it succeeds. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the directory cannot be read.
pub fn marker_if_vacant(files: &dyn Files, dir: &Path) -> Result<Option<PathBuf>, OfflineError> {
    let is_occupied = files.exists(dir).map_err(at(dir))? && !is_vacant(files, dir)?;
    Ok((!is_occupied).then(|| dir.join(UNRECOVERED)))
}

/// Implements [`backup`]. The caller holds the lock of `to`, which is vacant.
pub(super) fn copy(
    files: &dyn Files,
    from: &Path,
    to: &Path,
    method: Method<'_>,
    check: CheckPayload<'_>,
    progress: OnProgress<'_>,
) -> Result<Contents, OfflineError> {
    let mut owner = contents::owner(files, from)?;
    contents::mark_unrecovered(files, to)?;
    for dir in [to.join(LOG), to.join(CHECKPOINT)] {
        files.create_dir_all(&dir).map_err(at(&dir))?;
    }
    let mut attempts = 1..=ATTEMPTS;
    let (contents, links) = loop {
        if has(files, from, RESYNC_MARKER)? {
            return Err(OfflineError::Resyncing(from.into()));
        }
        attempts.next();
        let extent = Extent::of(files, from);
        let copier = Copier::new(files, from, to, method);
        let copied = copier.copy_log(&mut |position| progress(extent.copied(position)))?;
        // A running node may have raised its level during the copy.
        owner.level = contents::owner(files, from)?.level;
        let start = copied.unverified;
        match contents::verify(files, to, owner.clone(), NODE_ID, start, check, progress) {
            Err(OfflineError::Damaged { .. }) if !attempts.is_empty() => {}
            Err(OfflineError::Damaged { what, .. }) => {
                let dir = from.into();
                return Err(OfflineError::Damaged { dir, what });
            }
            Err(OfflineError::NoLog(_)) => return Err(OfflineError::NoLog(from.into())),
            verified => break (verified?, copied.links),
        }
    };
    if let Method::Link(_) = method {
        links.check(files, to)?;
        links.write(files, to)?;
    }
    let voters = recorded_voters(files, from);
    if voters != recorded_voters(files, to) {
        AddressList::Voters
            .write(files, to, &voters)
            .map_err(at(to))?;
    }
    damaged::set_backup_stamp(files, to, true)?;
    sync_parent(files, to)?;
    identity::write(files, &to.join(NODE_ID), &owner)?;
    Ok(contents)
}
