//! A node's own disk, and what can go wrong with it as a whole: power cut, standstill, full, read-only, slow.
//! A file system on a loop device over a sparse image; needs root. What is wrong inside files is `damage`'s,
//! failures of single system calls are `inject`'s, and the disk whose sync fails once is `fsync_fail_disk`'s.

use std::io;
use std::path::{Path, PathBuf};

use fs_err::File;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::cluster::host::cgroup::Cgroup;
use crate::cluster::host::{owner, tool};
use crate::cluster::{Cluster, ClusterError};

/// XFS refuses to be made smaller than 300 MiB; the image is sparse.
const IMAGE_BYTES: u64 = 640 << 20;
/// The file that takes the room away.
const BALLAST: &str = "ballast";

/// A temporary directory for the disks of one run. Its name has the run's process id, so that the disks of a
/// program that died can be found.
#[derive(Debug)]
pub struct DiskHome(tempfile::TempDir);

impl DiskHome {
    pub fn create() -> Result<DiskHome, ClusterError> {
        let prefix = owner::name("disks-");
        let dir = tempfile::Builder::new().prefix(&prefix).tempdir();
        Ok(DiskHome(
            dir.map_err(ClusterError::io("a directory for disks"))?,
        ))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

/// A disk for each node of a cluster.
#[derive(Debug, Default)]
pub struct Disks {
    all: Vec<Disk>,
    _home: Option<DiskHome>,
}

impl Disks {
    /// `make`: [`Disk::create`] or [`Disk::create_direct`].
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

    /// Cuts the power of nodes: at one moment nothing runs any more, and nothing more reaches the disks. The
    /// disks have power again when this returns; the nodes do not run.
    pub(crate) fn cut_power(
        &self,
        cluster: &mut Cluster,
        nodes: &[usize],
    ) -> Result<(), ClusterError> {
        for at in nodes {
            // A node that stands still cannot notice that its disk fails and say so.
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

/// Unmounts and removes the disks of programs that are dead; returns the directories.
pub fn remove_leftover_disks() -> Result<Vec<String>, ClusterError> {
    let mut removed = Vec::new();
    for path in owner::leftovers(&std::env::temp_dir()) {
        unmount_below(&path)?;
        fs_err::remove_dir_all(&path)?;
        removed.push(path.display().to_string());
    }
    Ok(removed)
}

fn unmount_below(dir: &Path) -> Result<(), ClusterError> {
    let mounts = fs_err::read_to_string("/proc/self/mounts")?;
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    // A disk may stand on another mount: the newest first.
    for point in points
        .rev()
        .filter(|point| Path::new(point).starts_with(dir))
    {
        tool("umount", "-l").arg(point).run()?;
    }
    Ok(())
}

/// Which file system. XFS is the stricter one: what was not synced is gone after a power cut, while ext4
/// saves some that forget to sync before a rename.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Xfs,
    Ext4,
}

/// One mounted file system. Unmounted when dropped.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
    kind: Kind,
    /// Reads and writes of the loop device go past the page cache, so that limits of its speed are felt.
    direct: bool,
}

impl Disk {
    /// Makes an image `dir/NAME.img` and mounts it at `dir/NAME`.
    pub fn create(dir: &Path, name: &str, kind: Kind) -> Result<Disk, ClusterError> {
        Disk::make(dir, name, kind, false)
    }

    /// As [`Disk::create`], for [`Disk::limit`].
    pub(crate) fn create_direct(dir: &Path, name: &str, kind: Kind) -> Result<Disk, ClusterError> {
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
            // No room that only root may use: a full disk is full for everybody.
            Kind::Ext4 => tool("mkfs.ext4", "-q -m 0"),
        };
        make.arg(&disk.image).run()?;
        disk.mount()?;
        Ok(disk)
    }

    /// The node's directory on it. Not the mount point itself, whose `lost+found` is nobody's.
    pub fn store(&self) -> PathBuf {
        self.mount.join("store")
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        &self.mount
    }

    fn mount(&self) -> Result<(), ClusterError> {
        let losetup = if self.direct { "--direct-io=on" } else { "" };
        let options = match self.kind {
            Kind::Xfs => "",
            // What most distributions mount with; the default would go on after an error.
            Kind::Ext4 => "-o errors=remount-ro",
        };
        mount_image(&self.image, losetup, |_| Ok(()), options, &self.mount)
    }

    /// From here on nothing reaches the disk, not even its journal; every later write and sync fails.
    pub fn cut(&self) -> Result<(), ClusterError> {
        tool("xfs_io", "-x -c shutdown").arg(&self.mount).run()
    }

    /// Power is back: the file system recovers from what had reached the disk. No process may have files
    /// open here.
    pub(crate) fn power_on(&self) -> Result<(), ClusterError> {
        tool("umount", "").arg(&self.mount).run()?;
        self.mount()
    }

    /// Every write and sync waits until the guard is dropped; reads go on.
    pub fn freeze(&self) -> Result<Frozen, ClusterError> {
        tool("fsfreeze", "-f").arg(&self.mount).run()?;
        Ok(Frozen(self.mount.clone()))
    }

    /// The device reports an error, and the file system goes read-only by itself (ext4).
    pub(crate) fn fail_read_only(&self) -> Result<(), ClusterError> {
        let trigger = Path::new("/sys/fs/ext4")
            .join(self.device()?.file_name().unwrap_or_default())
            .join("trigger_fs_error");
        Ok(fs_err::write(&trigger, "1\n")?)
    }

    /// Takes the room away: about `leave` bytes stay free.
    pub fn fill(&self, leave: u64) -> Result<(), ClusterError> {
        fill(&self.mount, leave)
    }

    /// Gives back what [`Disk::fill`] took.
    pub fn empty(&self) -> Result<(), ClusterError> {
        empty(&self.mount)
    }

    /// From here on `pid` writes with at most `operations` writes and `bytes` a second; the disk must be
    /// made by [`Disk::create_direct`]. Ends when the guard is dropped.
    pub fn limit(&self, pid: u32, operations: u64, bytes: u64) -> Result<Cgroup, ClusterError> {
        let name = self.device()?;
        let name = name.file_name().unwrap_or_default();
        let path = Path::new("/sys/class/block").join(name).join("dev");
        let number = fs_err::read_to_string(&path)?;
        let slow = Cgroup::writes(pid, number.trim(), operations, bytes)?;
        slow.take(pid)?;
        Ok(slow)
    }

    fn device(&self) -> Result<PathBuf, ClusterError> {
        let source = tool("findmnt", "-n -o SOURCE").arg(&self.mount).output()?;
        Ok(PathBuf::from(source.trim()))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A scenario that failed may leave it busy or unmounted; the lazy form covers both well enough.
        let _ended = tool("umount", "-l").arg(&self.mount).run();
    }
}

/// Bytes that can be written to the file system at `mount`.
pub(crate) fn free_bytes(mount: &Path) -> Result<u64, ClusterError> {
    let stat = statvfs(mount).map_err(|error| ClusterError::io("free space")(error.into()))?;
    Ok(stat.f_bavail * stat.f_frsize)
}

pub(crate) fn fill(mount: &Path, leave: u64) -> Result<(), ClusterError> {
    let path = mount.join(BALLAST);
    let file = File::options().create(true).append(true).open(&path)?;
    // The file system keeps a little for itself, so ask for ever smaller pieces.
    let mut piece = free_bytes(mount)?.saturating_sub(leave);
    while piece >= 4096 && free_bytes(mount)? > leave {
        let len = file.metadata()?.len();
        let room = free_bytes(mount)?.saturating_sub(leave);
        match fallocate(&file, FallocateFlags::empty(), len, piece.min(room).max(1)) {
            Ok(()) => {}
            Err(rustix::io::Errno::NOSPC) => piece /= 2,
            Err(error) => return Err(ClusterError::io("filling a disk")(error.into())),
        }
    }
    Ok(())
}

pub(crate) fn empty(mount: &Path) -> Result<(), ClusterError> {
    match fs_err::remove_file(mount.join(BALLAST)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// A file system that stands still while this lives.
#[derive(Debug)]
pub struct Frozen(PathBuf);

impl Frozen {
    /// Lets it go on, and says when that fails.
    pub(crate) fn thaw(self) -> Result<(), ClusterError> {
        let path = self.0.clone();
        std::mem::forget(self);
        tool("fsfreeze", "-u").arg(path).run()
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _thawed = tool("fsfreeze", "-u").arg(&self.0).run();
    }
}

/// Mounts an image; `prepare` is given its loop device before.
pub(crate) fn mount_image(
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
    // In use now, so it goes away with the mount, also when this program dies.
    tool("losetup", "-d").arg(&device).run()?;
    mounted
}
