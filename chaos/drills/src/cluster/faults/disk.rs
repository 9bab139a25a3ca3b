//! A separate disk for a node, and faults of the whole disk: power cut, stall, no space, read-only
//! and slow. A disk is a file system on a loop device backed by a sparse image, and requires root.
//!
//! See `damage` for file corruption, `inject` for failing system calls, and `fsync_fail_disk` for
//! one-time fsync failures.

use std::path::{Path, PathBuf};

use fs_err::File;

use super::mount::OwnMount;
use crate::cluster::host::cgroup::Cgroup;
use crate::cluster::host::{owner, tool};
use crate::cluster::{Cluster, ClusterError};

/// Size in bytes of the sparse disk image. XFS requires at least 300 MiB.
const IMAGE_BYTES: u64 = 640 << 20;

/// A temporary directory for the disks of one run. Its name includes the process id, so that the
/// disks of a killed run can be found.
#[derive(Debug)]
pub struct DiskHome(tempfile::TempDir);

impl DiskHome {
    /// Creates the directory.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created.
    pub fn create() -> Result<DiskHome, ClusterError> {
        let prefix = owner::name("disks-");
        let dir = tempfile::Builder::new().prefix(&prefix).tempdir();
        Ok(DiskHome(
            dir.map_err(ClusterError::io("a directory for disks"))?,
        ))
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

/// One disk for each node of a cluster.
#[derive(Debug, Default)]
pub struct Disks {
    all: Vec<Disk>,
    _home: Option<DiskHome>,
}

impl Disks {
    /// Creates `nodes` disks by calling `make`, which is usually [`Disk::create`].
    ///
    /// # Errors
    ///
    /// Fails if any disk cannot be created.
    pub fn create(
        nodes: usize,
        kind: Kind,
        make: fn(&Path, &str, Kind) -> Result<Disk, ClusterError>,
    ) -> Result<Disks, ClusterError> {
        let home = DiskHome::create()?;
        let all = (0..nodes).map(|at| make(home.path(), &format!("n{at}"), kind));
        Ok(Disks {
            all: all.collect::<Result<_, _>>()?,
            _home: Some(home),
        })
    }

    /// Simulates a power cut: the nodes stop, and no further write reaches their disks. On return,
    /// the disks are mounted again and the nodes are not running.
    ///
    /// # Errors
    ///
    /// Fails if a node cannot be stopped, or if a disk cannot be shut down or mounted.
    pub fn cut_power(&self, cluster: &mut Cluster, nodes: &[usize]) -> Result<(), ClusterError> {
        for at in nodes {
            // Pause the node first, so that it cannot notice and report the disk failure.
            if !cluster[*at].is_paused {
                cluster.pause(*at)?;
            }
        }
        nodes.iter().try_for_each(|at| self.all[*at].cut())?;
        cluster.kill(nodes)?;
        nodes.iter().try_for_each(|at| self.all[*at].power_on())
    }
}

impl std::ops::Deref for Disks {
    type Target = [Disk];

    fn deref(&self) -> &[Disk] {
        &self.all
    }
}

/// Thaws the disks of ended runs. A process cannot exit while it writes to a frozen disk.
pub(in crate::cluster) fn thaw_leftovers() -> Result<(), ClusterError> {
    for home in leftover_homes()? {
        for point in mounts_below(&home)? {
            // This fails for a disk that is not frozen.
            let _thawed = tool("fsfreeze", "-u").arg(point).run();
        }
    }
    Ok(())
}

/// Unmounts and removes the disks of ended runs, and returns their directories.
pub(in crate::cluster) fn remove_leftovers() -> Result<Vec<String>, ClusterError> {
    let mut removed = Vec::new();
    for home in leftover_homes()? {
        for point in mounts_below(&home)? {
            tool("umount", "-l").arg(point).run()?;
        }
        fs_err::remove_dir_all(&home)?;
        removed.push(home.display().to_string());
    }
    Ok(removed)
}

fn leftover_homes() -> std::io::Result<Vec<PathBuf>> {
    // The kernel lists mount points without symbolic links.
    Ok(owner::leftovers(&fs_err::canonicalize(
        std::env::temp_dir(),
    )?))
}

/// Returns the mount points below `dir`. The newest is first, because it may depend on the others.
fn mounts_below(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mounts = fs_err::read_to_string("/proc/self/mounts")?;
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    let points = points.map(|point| PathBuf::from(point.replace("\\040", " ")));
    Ok(points
        .rev()
        .filter(|point| point.starts_with(dir))
        .collect())
}

/// The file system of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// XFS, which strictly loses data that was not fsynced before a power cut.
    Xfs,
    /// ext4, which can mask a missing fsync before a rename.
    Ext4,
}

/// A mounted file system, which is unmounted on drop.
///
/// Every fault fails with [`ClusterError::NotOwnDisk`] if the file system is no longer mounted.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
    kind: Kind,
    /// Whether the loop device bypasses the page cache, which I/O throttling requires.
    direct: bool,
}

impl Disk {
    /// Creates the image `dir/NAME.img` and mounts it at `dir/NAME`.
    ///
    /// # Errors
    ///
    /// Fails without root, loop devices or the file system's tools.
    pub fn create(dir: &Path, name: &str, kind: Kind) -> Result<Disk, ClusterError> {
        Disk::make(dir, name, kind, false)
    }

    /// Like [`Disk::create`], but with direct I/O, which [`Disk::limit`] requires.
    ///
    /// # Errors
    ///
    /// Fails like [`Disk::create`].
    pub fn create_direct(dir: &Path, name: &str, kind: Kind) -> Result<Disk, ClusterError> {
        Disk::make(dir, name, kind, true)
    }

    fn make(dir: &Path, name: &str, kind: Kind, direct: bool) -> Result<Disk, ClusterError> {
        let disk = Disk {
            image: dir.join(format!("{name}.img")),
            mount: dir.join(name),
            kind,
            direct,
        };
        fs_err::create_dir_all(&disk.mount)?;
        File::create(&disk.image)?.set_len(IMAGE_BYTES)?;
        let make = match kind {
            Kind::Xfs => tool("mkfs.xfs", "-q"),
            // Reserve no blocks for root, so that a full disk is full for every user.
            Kind::Ext4 => tool("mkfs.ext4", "-q -m 0"),
        };
        make.arg(&disk.image).run()?;
        disk.mount()?;
        Ok(disk)
    }

    /// Returns the node's data directory. It is a subdirectory, because the mount point contains
    /// `lost+found`.
    pub fn store(&self) -> PathBuf {
        self.mount.join("store")
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    fn mount(&self) -> Result<(), ClusterError> {
        let losetup = if self.direct { "--direct-io=on" } else { "" };
        let options = match self.kind {
            Kind::Xfs => "",
            // Most distributions use this option. By default, ext4 continues after an error.
            Kind::Ext4 => "-o errors=remount-ro",
        };
        mount_image(&self.image, losetup, |_| Ok(()), options, &self.mount)
    }

    /// Shuts the file system down without flushing its journal. All later writes and fsyncs fail.
    ///
    /// # Errors
    ///
    /// Fails if `xfs_io` fails.
    pub fn cut(&self) -> Result<(), ClusterError> {
        let mount = self.verified()?;
        tool("xfs_io", "-x -c shutdown").arg(mount.path()).run()
    }

    /// Remounts the file system, which recovers from the data that reached the disk. No process may
    /// have open files on it.
    ///
    /// # Errors
    ///
    /// Fails if the file system cannot be unmounted or mounted.
    pub fn power_on(&self) -> Result<(), ClusterError> {
        tool("umount", "").arg(&self.mount).run()?;
        self.mount()
    }

    /// Blocks all writes and fsyncs until the guard is dropped. Reads continue.
    ///
    /// # Errors
    ///
    /// Fails if `fsfreeze` fails.
    pub fn freeze(&self) -> Result<Frozen, ClusterError> {
        let mount = self.verified()?;
        tool("fsfreeze", "-f").arg(mount.path()).run()?;
        Ok(Frozen(mount))
    }

    /// Triggers a file system error, which makes ext4 remount itself read-only.
    ///
    /// # Errors
    ///
    /// Fails if the disk is not mounted, or if the kernel rejects the trigger.
    pub fn fail_read_only(&self) -> Result<(), ClusterError> {
        let mount = self.verified()?;
        let device = fs_err::read_link(format!("/sys/dev/block/{}", mount.device))?;
        let trigger = Path::new("/sys/fs/ext4")
            .join(device.file_name().unwrap_or_default())
            .join("trigger_fs_error");
        Ok(fs_err::write(&trigger, "1\n")?)
    }

    /// Fills the disk until about `leave` bytes are free.
    ///
    /// # Errors
    ///
    /// Fails if the ballast file cannot be allocated.
    pub fn fill(&self, leave: u64) -> Result<(), ClusterError> {
        self.verified()?.fill(leave)
    }

    /// Frees the space taken by [`Disk::fill`].
    ///
    /// # Errors
    ///
    /// Fails if the ballast file cannot be removed.
    pub fn empty(&self) -> Result<(), ClusterError> {
        self.verified()?.empty()
    }

    /// Throttles the process `pid` to `operations` writes and `bytes` bytes per second until the
    /// guard is dropped. The disk must use direct I/O.
    ///
    /// # Errors
    ///
    /// Fails if the blkio cgroup cannot be set up.
    pub fn limit(&self, pid: u32, operations: u64, bytes: u64) -> Result<Cgroup, ClusterError> {
        let slow = Cgroup::writes(pid, &self.verified()?.device, operations, bytes)?;
        slow.take(pid)?;
        Ok(slow)
    }

    fn verified(&self) -> Result<OwnMount, ClusterError> {
        OwnMount::of_image(&self.mount, &self.image)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A failed scenario may leave the disk busy or unmounted. A lazy unmount tolerates both.
        let _ended = tool("umount", "-l").arg(&self.mount).run();
    }
}

/// A guard that keeps a file system frozen until it is dropped.
#[derive(Debug)]
pub struct Frozen(OwnMount);

impl Frozen {
    /// Thaws the file system. Unlike dropping the guard, this reports a failure.
    ///
    /// # Errors
    ///
    /// Fails if the file system cannot be thawed.
    pub fn thaw(self) -> Result<(), ClusterError> {
        tool("fsfreeze", "-u").arg(self.0.path()).run()
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // This fails after `thaw`.
        let _thawed = tool("fsfreeze", "-u").arg(self.0.path()).run();
    }
}

/// Mounts an image, after calling `prepare` with its loop device.
///
/// # Errors
///
/// Fails if a system command or `prepare` fails.
pub fn mount_image(
    image: &Path,
    losetup: &str,
    prepare: impl FnOnce(&str) -> Result<(), ClusterError>,
    options: &str,
    mount: &Path,
) -> Result<(), ClusterError> {
    let attach = tool("losetup", "--find --show").words(losetup).arg(image);
    let device = attach.output()?.trim().to_owned();
    let mounted =
        prepare(&device).and_then(|()| tool("mount", options).arg(&device).arg(mount).run());
    // The device is in use, so it is detached on unmount, even if this process is killed.
    tool("losetup", "-d").arg(&device).run()?;
    mounted
}
