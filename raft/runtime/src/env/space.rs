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
