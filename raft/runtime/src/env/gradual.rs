//! Deletion of a segment file in small steps.
//!
//! A file system that is mounted with `discard` passes the blocks of a deleted file to the device,
//! which can delay all fsyncs meanwhile. Truncating the file in steps keeps each delay short.
//!
//! Btrfs frees space only when it commits a transaction, by default every 30 s. Steps would gain
//! nothing there, and retention must know the effect of a deletion. It therefore forces that commit.
//! New allocations also count only after a commit, so another commit precedes the deletion. They
//! would otherwise hide its effect.
//!
//! # Safety
//!
//! A truncation must not affect a hard link or an open handle, such as that of a running backup.
//! Readers take a shared `flock`, and then check that the file still has a name. The deletion
//! removes the name, and truncates only with an exclusive lock and a link count of zero. It fsyncs
//! the directory first, so that a power loss cannot restore the name of a truncated file.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::Files;
use super::freed::{Freed, gain};

/// The number of bytes that one truncation frees.
const STEP_BYTES: u64 = 1 << 20;
/// The longest wait for the readers of a deleted file. A paused scrub closes the file sooner.
/// After this wait, the last reader frees the whole file.
const READERS_WAIT: Duration = Duration::from_secs(1);
/// `BTRFS_SUPER_MAGIC` of statfs(2).
const BTRFS: u32 = 0x9123_683e;

/// Opens a file. A segment file is protected from [`remove`]'s truncation until it is closed.
pub(super) fn open(options: &OpenOptions, path: &Path) -> io::Result<File> {
    if path.extension().is_none_or(|extension| extension != "seg") {
        return options.open(path);
    }
    // Without support for locks, `remove` does not truncate either.
    let locked = || {
        options
            .open(path)
            .inspect(|file| drop(file.try_lock_shared()))
    };
    match locked()? {
        // The file was deleted or replaced before it was locked.
        file if file.metadata()?.nlink() == 0 => locked(),
        file => Ok(file),
    }
}

/// Deletes a segment file. A gradual deletion blocks for several times as long as an ordinary one.
pub(super) fn remove(files: &dyn Files, path: &Path, is_gradual: bool) -> io::Result<Freed> {
    // The length would overstate a sparse or compressed file. `st_blocks` counts 512 bytes.
    let allocated = path.symlink_metadata()?.blocks() * 512;
    let free_bytes = |dir: &Path| files.free_bytes(dir);
    let dir = path.parent().unwrap_or(path);
    if rustix::fs::statfs(dir).is_ok_and(|found| found.f_type as u32 == BTRFS) {
        // The last reader would free the file after the commit.
        if is_gradual {
            let _ = File::open(path).and_then(|file| lock_exclusively(&file, READERS_WAIT));
        }
        let committed_free_bytes = |dir: &Path| {
            // Without the commit, the space returns later.
            let _ = File::open(dir).map(rustix::fs::syncfs);
            free_bytes(dir)
        };
        let returned = gain(committed_free_bytes, path, || std::fs::remove_file(path))?;
        return Ok(Freed {
            allocated,
            returned,
        });
    }
    let file = is_gradual.then(|| OpenOptions::new().read(true).write(true).open(path));
    let mut returned = gain(free_bytes, path, || std::fs::remove_file(path))?;
    if let Some(Ok(file)) = file {
        // After an error, closing the file frees the rest.
        returned += shrink(files, &file, path).unwrap_or(0);
        returned += gain(free_bytes, path, || {
            drop(file);
            Ok(())
        })?;
    }
    Ok(Freed {
        allocated,
        returned,
    })
}

/// Truncates a file whose name `path` was removed. Returns the bytes that became free.
fn shrink(files: &dyn Files, file: &File, path: &Path) -> io::Result<u64> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 || metadata.len() <= STEP_BYTES {
        return Ok(0);
    }
    lock_exclusively(file, READERS_WAIT)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()?;
    let mut returned = 0;
    for step in (0..metadata.len().div_ceil(STEP_BYTES)).rev() {
        let begun = Instant::now();
        // The writes of other programs during the pauses must not hide the gain.
        returned += gain(
            |dir| files.free_bytes(dir),
            path,
            || file.set_len(step * STEP_BYTES),
        )?;
        sleep(2 * begun.elapsed());
    }
    Ok(returned)
}

/// Takes an exclusive `flock`. Fails with `WouldBlock` if another lock outlasts `wait`.
pub(super) fn lock_exclusively(file: &File, wait: Duration) -> io::Result<()> {
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if begun.elapsed() < wait => {
                sleep(wait / 50);
            }
            locked => return Ok(locked?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Env;

    #[test]
    fn a_file_is_truncated_only_without_a_reader_and_another_name() {
        const LEN: u64 = 2 * STEP_BYTES + 1;
        let table = [(false, false, 0), (true, false, LEN), (false, true, LEN)];
        for (has_reader, has_link, left) in table {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("0.seg");
            let unlocked = File::create(&path).unwrap();
            unlocked.set_len(LEN).unwrap();
            let _reader = has_reader.then(|| open(OpenOptions::new().read(true), &path).unwrap());
            if has_link {
                std::fs::hard_link(&path, dir.path().join("copy")).unwrap();
            }
            remove(&*Env::real().files, &path, true).unwrap();
            assert_eq!(
                (path.exists(), unlocked.metadata().unwrap().len()),
                (false, left)
            );
        }
    }
}
