//! Removal of the scheduled backup's hard links when the disk runs short of space.
//!
//! A deleted segment keeps its space while the backup has a link to it. A hung upload would
//! therefore make the node delete unexpired messages or refuse sends. The node removes the links
//! first, and the backup fails. The removal is part of the measurement of the disk, so neither
//! retention nor the gate sees a high usage before the links are gone.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use quorumlog_runtime::env::{Files, Space};

use crate::group::config::RaftConfig;
use crate::log::format::names::SCHEDULED_LINKS;

/// The links of the scheduled backup in a data directory, and the limits that they must respect.
pub(super) struct BackupLinks {
    dir: PathBuf,
    percent_max: u8,
    reserve: u64,
    segment_bytes: u64,
    /// Whether the last removal has failed. Consecutive failures are logged once.
    is_failing: AtomicBool,
}

impl BackupLinks {
    pub fn new(config: &RaftConfig) -> BackupLinks {
        BackupLinks {
            dir: config.dir.clone(),
            percent_max: config.links_percent_max,
            reserve: config.disk_reserve,
            segment_bytes: config.segment_bytes,
            is_failing: AtomicBool::new(false),
        }
    }

    /// Measures the disk. If it is close to a limit, removes the links first. Blocks on disk I/O.
    pub fn measure(&self, files: &dyn Files) -> io::Result<Space> {
        let space = Space::of(files, &self.dir)?;
        if !self.is_near_limit(space) {
            return Ok(space);
        }
        let removed = self.remove(files);
        let was_failing = self.is_failing.swap(removed.is_err(), Ordering::Relaxed);
        match removed {
            Ok(true) => return Space::of(files, &self.dir),
            Err(error) if !was_failing => tracing::warn!(
                "cannot remove the links of the scheduled backup, which hold disk space: {error}. \
                 Remove {SCHEDULED_LINKS}* in {}",
                self.dir.display()
            ),
            _ => {}
        }
        Ok(space)
    }

    /// Returns whether the disk is within a margin of a limit. The margin covers the segments that
    /// an upload keeps open, and a file system that frees blocks with a delay.
    fn is_near_limit(&self, space: Space) -> bool {
        let margin = space.size() / 100 + 2 * self.segment_bytes;
        space.percent_after(margin) > self.percent_max
            || space.free < self.reserve.saturating_add(margin)
            || space.inodes < 2 * Space::INODE_RESERVE
    }

    /// Removes the links, and returns whether there were any.
    ///
    /// The rename makes every later step of the backup fail. A partly removed directory could be
    /// uploaded as if it were complete.
    fn remove(&self, files: &dyn Files) -> io::Result<bool> {
        let links = self.dir.join(SCHEDULED_LINKS);
        let removed = links.with_extension("removed");
        if !files.exists(&removed)? {
            if !files.exists(&links)? {
                return Ok(false);
            }
            files.rename(&links, &removed)?;
            tracing::warn!(
                "the disk is nearly full, so the links of the scheduled backup are removed, and \
                 that backup fails. Enlarge the disk, retain less, or make the upload faster"
            );
        }
        files.remove_dir_all(&removed)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::Env;

    use super::*;

    fn links(dir: PathBuf, percent_max: u8, reserve: u64) -> BackupLinks {
        BackupLinks {
            dir,
            percent_max,
            reserve,
            segment_bytes: 5,
            is_failing: AtomicBool::new(false),
        }
    }

    #[test]
    fn the_links_go_before_any_limit_is_reached() {
        for (used, percent_max, reserve, inodes, expected) in [
            (830, 85, 0, 64, false),
            (831, 85, 0, 64, true),
            (680, 100, 300, 64, false),
            (681, 100, 300, 64, true),
            (0, 85, 0, 63, true),
        ] {
            let space = Space {
                used,
                free: 1000 - used,
                free_for_metadata: 1000 - used,
                inodes,
            };
            let found = links(PathBuf::new(), percent_max, reserve).is_near_limit(space);
            assert_eq!(found, expected, "{space:?} {percent_max} {reserve}");
        }
    }

    #[test]
    fn only_the_links_are_removed_even_after_an_interrupted_removal() {
        let (dir, files) = (tempfile::tempdir().unwrap(), Env::real().files);
        for name in ["linked-backup/log", "linked-backup.removed/log", "log"] {
            std::fs::create_dir_all(dir.path().join(name)).unwrap();
        }
        for (reserve, left) in [(0, 3), (u64::MAX, 2), (u64::MAX, 1), (u64::MAX, 1)] {
            let links = links(dir.path().into(), 100, reserve);
            links.measure(&*files).unwrap();
            assert_eq!(files.list(dir.path()).unwrap().len(), left);
        }
        assert!(dir.path().join("log").exists());
    }
}
