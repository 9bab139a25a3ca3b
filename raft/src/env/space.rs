//! Measurement of the disk space of a data directory, for running nodes and for commands.

use std::io;
use std::path::Path;

use super::Files;

/// The space that a data directory can use. Its `log/` may be on another file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Used bytes on the file system of the log.
    pub used: u64,
    /// Available bytes on the file system of the log.
    pub free: u64,
    /// Available bytes on the file system of the other files.
    pub free_for_metadata: u64,
    /// The number of files that can be created on each of the two file systems.
    pub inodes: u64,
}

impl Space {
    /// The number of inodes that are kept for segments, indexes and snapshots during retention.
    pub const INODE_RESERVE: u64 = 32;

    /// Measures the data directory `dir`, which need not exist yet. Blocks on the file system.
    ///
    /// # Errors
    ///
    /// Fails if a file system cannot be queried.
    pub fn of(files: &dyn Files, dir: &Path) -> io::Result<Space> {
        let log = dir.join("log");
        let [dir, log] = [dir, &log].map(|path| {
            let existing = path.ancestors().find(|path| files.free_bytes(path).is_ok());
            existing.unwrap_or(Path::new("."))
        });
        Ok(Space {
            used: files.used_bytes(log)?,
            free: files.free_bytes(log)?,
            free_for_metadata: files.free_bytes(dir)?,
            inodes: files.free_inodes(log)?.min(files.free_inodes(dir)?),
        })
    }

    /// Returns the size of the log's file system in bytes.
    pub fn size(&self) -> u64 {
        self.used.saturating_add(self.free)
    }

    /// Returns the usage of the log's file system after `bytes` more, as `df` computes it.
    pub fn percent_after(&self, bytes: u64) -> u8 {
        let used = self.used.saturating_add(bytes).saturating_mul(100);
        used.div_ceil(self.size().max(1)).min(100) as u8
    }
}

/// The effect of deleted files on the free space of their file system, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freed {
    /// The space that the files occupied.
    pub allocated: u64,
    /// The part of that space which became free during the deletion. It is smaller if a link, a
    /// snapshot or a reader keeps a file, or if the file system frees space in the background.
    pub returned: u64,
}

impl Freed {
    /// Adds another deletion to a total.
    pub(crate) fn add(&mut self, other: Freed) {
        self.allocated += other.allocated;
        self.returned += other.returned.min(other.allocated);
    }

    /// Returns the growth of a total since its `earlier` value.
    #[must_use]
    pub fn since(self, earlier: Freed) -> Freed {
        Freed {
            allocated: self.allocated - earlier.allocated,
            returned: self.returned - earlier.returned,
        }
    }
}

/// Runs `step`, and returns the bytes that became free meanwhile on the file system of `path`.
pub(super) fn gain(
    files: &(impl Files + ?Sized),
    path: &Path,
    step: impl FnOnce() -> io::Result<()>,
) -> io::Result<u64> {
    let dir = path.parent().unwrap_or(path);
    let before = files.free_bytes(dir).unwrap_or(u64::MAX);
    step()?;
    Ok(files.free_bytes(dir).unwrap_or(0).saturating_sub(before))
}
