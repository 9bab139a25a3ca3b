//! A disk that reproduces "fsyncgate": an fsync fails once, the kernel drops the unwritten pages,
//! and the next fsync succeeds. It is an ext4 file system in a sparse image on a tmpfs that is too
//! small for the image, and requires root.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use quorumlog_drills::cluster::disk::mount_image;
use quorumlog_drills::cluster::{ClusterError, OwnMount, owner, tool};

/// The apparent size of the file system, in bytes.
const IMAGE_BYTES: u64 = 300 << 20;
/// The end of the source name that identifies the backing tmpfs.
const TMPFS: &str = "tmpfs";

/// The way in which ext4 writes cached pages to blocks that were never written. In both modes, the
/// page cache keeps the data of a failed write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writeback {
    /// The default, `dioread_nolock`. Once the pages of a failed write have left the cache, Linux
    /// 7.3 fails every read of their blocks with EIO, until the next mount.
    Default,
    /// The mount option `dioread_lock`. The blocks of a failed write read as zeros.
    DioreadLock,
}

/// The disk, mounted at [`FsyncFailDisk::path`] and unmounted on drop.
#[derive(Debug)]
pub struct FsyncFailDisk {
    backing: PathBuf,
    mount: PathBuf,
    writeback: Writeback,
    requests: Mutex<Option<PageWiseRequests>>,
}

/// The limit of a loop device on the size of a request. It outlasts the attachment, so the drop
/// restores its previous value for the next user of the device.
#[derive(Debug)]
struct PageWiseRequests {
    setting: String,
    previous: String,
}

impl PageWiseRequests {
    fn set(device: &str) -> Result<PageWiseRequests, ClusterError> {
        let name = device.rsplit('/').next().unwrap_or_default();
        let setting = format!("/sys/block/{name}/queue/max_sectors_kb");
        let previous = fs_err::read_to_string(&setting)?;
        fs_err::write(&setting, "4")?;
        Ok(PageWiseRequests { setting, previous })
    }
}

impl Drop for PageWiseRequests {
    fn drop(&mut self) {
        let _restored = fs_err::write(&self.setting, &self.previous);
    }
}

impl FsyncFailDisk {
    /// Creates the disk under `dir`. `real_bytes` is the capacity of the backing tmpfs.
    pub fn create(
        dir: &Path,
        name: &str,
        real_bytes: u64,
        writeback: Writeback,
    ) -> Result<FsyncFailDisk, ClusterError> {
        let disk = FsyncFailDisk {
            backing: dir.join(format!("{name}.tmpfs")),
            mount: dir.join(name),
            writeback,
            requests: Mutex::default(),
        };
        for path in [&disk.backing, &disk.mount] {
            fs_err::create_dir_all(path)?;
        }
        tool("mount", "-t tmpfs -o")
            .arg(format!("size={real_bytes}"))
            .arg(owner::name(TMPFS))
            .arg(&disk.backing)
            .run()?;
        let image = disk.backing.join("img");
        fs_err::File::create(&image)?.set_len(IMAGE_BYTES)?;
        // Use no journal: its writes would fail too, which would make the file system read-only.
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
        // Write one page at a time. The loop device would report a partial longer write as
        // complete.
        let page_wise = |device: &str| {
            *self.requests.lock() = Some(PageWiseRequests::set(device)?);
            Ok(())
        };
        let image = self.backing.join("img");
        let options = match self.writeback {
            Writeback::Default => "-o errors=continue",
            Writeback::DioreadLock => "-o errors=continue,dioread_lock",
        };
        mount_image(&image, "", page_wise, options, &self.mount)
    }

    /// Discards data that is only in the page cache, as a power cut does. No process may have open
    /// files on the disk.
    pub fn drop_page_cache(&self) -> Result<(), ClusterError> {
        *self.requests.lock() = None;
        tool("umount", "").arg(&self.mount).run()?;
        self.mount()
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Makes writes to new blocks fail. An fsync of such blocks fails once, and then falsely
    /// succeeds.
    pub fn start_failing(&self) -> Result<(), ClusterError> {
        OwnMount::of_tmpfs(&self.backing, &owner::name(TMPFS))?.fill(0)
    }

    /// Makes writes succeed again.
    pub fn stop_failing(&self) -> Result<(), ClusterError> {
        OwnMount::of_tmpfs(&self.backing, &owner::name(TMPFS))?.empty()
    }
}

impl Drop for FsyncFailDisk {
    fn drop(&mut self) {
        *self.requests.lock() = None;
        for path in [&self.mount, &self.backing] {
            let _ended = tool("umount", "-l").arg(path).run();
        }
    }
}
