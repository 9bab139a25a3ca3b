//! Verified access to the file systems of the harness.
//!
//! After an unmount, a mount point is an ordinary directory of the host's file system. A fault
//! that trusted the path would then freeze, fill or shut down the host.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use fs_err::File;
use procfs::process::Process;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs, major, minor};

use crate::cluster::ClusterError;

/// Name of the file that fills a disk.
const BALLAST: &str = "ballast";

/// The open root directory of a file system that the harness has mounted.
#[derive(Debug)]
pub struct OwnMount {
    root: File,
    /// The device number, as `MAJOR:MINOR`.
    pub(super) device: String,
}

impl OwnMount {
    /// Opens `path` if it is the mount point of the loop device that `image` backs.
    pub(super) fn of_image(path: &Path, image: &Path) -> Result<OwnMount, ClusterError> {
        let image = fs_err::canonicalize(image)?;
        OwnMount::open(path, |device| {
            fs_err::read_to_string(format!("/sys/dev/block/{device}/loop/backing_file"))
                .is_ok_and(|backing| Path::new(backing.trim_end_matches('\n')) == image)
        })
    }

    /// Opens `path` if it is the mount point of a tmpfs with the source name `source`.
    ///
    /// # Errors
    ///
    /// Fails if `path` cannot be opened, or belongs to another file system.
    pub fn of_tmpfs(path: &Path, source: &str) -> Result<OwnMount, ClusterError> {
        let mounts = Process::myself()?.mountinfo()?;
        OwnMount::open(path, |device| {
            let mut mounts = mounts.iter().filter(|mount| mount.majmin == device);
            mounts.any(|mount| mount.mount_source.as_deref() == Some(source))
        })
    }

    fn open(path: &Path, is_own: impl FnOnce(&str) -> bool) -> Result<OwnMount, ClusterError> {
        let root = File::open(path)?;
        let number = root.metadata()?.dev();
        let device = format!("{}:{}", major(number), minor(number));
        if fs_err::metadata(path.join(".."))?.dev() == number || !is_own(&device) {
            return Err(ClusterError::NotOwnDisk { path: path.into() });
        }
        Ok(OwnMount { root, device })
    }

    /// Returns a path that names this file system even after an unmount, while `self` lives.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.root.as_raw_fd()).into()
    }

    /// Fills the file system until about `leave` bytes are free.
    ///
    /// # Errors
    ///
    /// Fails if the file that takes the space cannot be written.
    pub fn fill(&self, leave: u64) -> Result<(), ClusterError> {
        let path = self.path().join(BALLAST);
        let file = File::options().create(true).append(true).open(path)?;
        let room = || -> io::Result<u64> {
            let stat = fstatvfs(&self.root)?;
            Ok((stat.f_bavail * stat.f_frsize).saturating_sub(leave))
        };
        // The file system needs some space for metadata, so retry with smaller allocations.
        let mut piece = room()?;
        while piece >= 4096 && room()? > 0 {
            let (end, length) = (file.metadata()?.len(), piece.min(room()?).max(1));
            match fallocate(&file, FallocateFlags::empty(), end, length) {
                Ok(()) => {}
                Err(rustix::io::Errno::NOSPC) => piece /= 2,
                Err(error) => return Err(ClusterError::io("filling a disk")(error.into())),
            }
        }
        Ok(())
    }

    /// Frees the space taken by [`OwnMount::fill`].
    ///
    /// # Errors
    ///
    /// Fails if the file that takes the space cannot be removed.
    pub fn empty(&self) -> Result<(), ClusterError> {
        match fs_err::remove_file(self.path().join(BALLAST)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_and_mount_points_of_the_host_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("n0.img");
        File::create(&image).unwrap();
        for path in [dir.path(), "/".as_ref(), "/proc".as_ref(), "/dev".as_ref()] {
            for opened in [
                OwnMount::of_image(path, &image),
                OwnMount::of_tmpfs(path, "qlog1-x"),
            ] {
                assert!(
                    matches!(opened, Err(ClusterError::NotOwnDisk { .. })),
                    "{opened:?}"
                );
            }
        }
    }
}
