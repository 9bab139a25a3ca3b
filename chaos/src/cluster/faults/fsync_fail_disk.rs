//! The disk of fsyncgate: a sync fails once, the kernel drops the pages it could not write, and the next sync
//! succeeds. An ext4 over a sparse image on a tmpfs that is too small for it; needs root.

use std::path::{Path, PathBuf};

use super::disk::mount_image;
use crate::cluster::ClusterError;
use crate::cluster::host::tool;

/// Size that the file system believes to have.
const IMAGE_BYTES: u64 = 300 << 20;

/// Mounted at [`FsyncFailDisk::path`]; taken apart when dropped.
#[derive(Debug)]
pub struct FsyncFailDisk {
    backing: PathBuf,
    mount: PathBuf,
}

impl FsyncFailDisk {
    /// Makes it below `dir`; `real_bytes` is what can really be stored.
    pub fn create(dir: &Path, name: &str, real_bytes: u64) -> Result<FsyncFailDisk, ClusterError> {
        let disk = FsyncFailDisk {
            backing: dir.join(format!("{name}.tmpfs")),
            mount: dir.join(name),
        };
        for path in [&disk.backing, &disk.mount] {
            fs_err::create_dir_all(path)?;
        }
        tool("mount", "-t tmpfs none -o")
            .arg(format!("size={real_bytes}"))
            .arg(&disk.backing)
            .run()?;
        let image = disk.backing.join("img");
        fs_err::File::create(&image)?.set_len(IMAGE_BYTES)?;
        // Without a journal: its blocks would be as unreal as those of the files, and a journal that fails
        // turns the file system read-only instead.
        tool(
            "mkfs.ext4",
            "-q -m 0 -b 4096 -O ^has_journal -E lazy_itable_init=1",
        )
        .arg(&image)
        .run()?;
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<(), ClusterError> {
        // A page at a time: of a longer write the loop device would count the part that found room as the whole.
        let page_wise = |device: &str| {
            let name = device.rsplit('/').next().unwrap_or_default();
            let longest = format!("/sys/block/{name}/queue/max_sectors_kb");
            fs_err::write(&longest, "4").map_err(ClusterError::io(longest))
        };
        let image = self.backing.join("img");
        mount_image(&image, "", page_wise, "-o errors=continue", &self.mount)
    }

    /// What is only in the page cache is gone, as after a power cut. No process may have files open here.
    pub fn forget_cache(&self) -> Result<(), ClusterError> {
        tool("umount", "").arg(&self.mount).run()?;
        self.mount()
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// From here on no block that was never written can be: syncs of such fail once each, then lie.
    pub fn start_failing(&self) -> Result<(), ClusterError> {
        super::disk::fill(&self.backing, 0)
    }

    /// The disk stores again what it is given.
    pub fn stop_failing(&self) -> Result<(), ClusterError> {
        super::disk::empty(&self.backing)
    }
}

impl Drop for FsyncFailDisk {
    fn drop(&mut self) {
        for path in [&self.mount, &self.backing] {
            let _ended = tool("umount", "-l").arg(path).run();
        }
    }
}
