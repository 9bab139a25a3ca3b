//! In-memory file system with fault injection, for tests and the simulation.
//!
//! Operations fail on demand, and a simulated power loss discards data that was not fsynced. The
//! model is stricter than real file systems: a new file can vanish unless its directory is fsynced,
//! and any subset of the 512-byte sectors of an unsynced write can survive, each wholly or not at
//! all. That also holds for direct writes, which may be in the device's cache. This file holds the
//! state and the fault controls; `files` implements the file system traits.

mod files;
use parking_lot::{Mutex, MutexGuard};

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const SECTOR: usize = 512;

/// A class of file system operations, for counting and for fault injection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Op {
    /// A write of data to a file.
    Write,
    /// An fsync of a file.
    Sync,
    /// A change of a file's length with `set_len` or `allocate`.
    Resize,
    /// Creating, renaming or removing a file.
    Name,
    /// An fsync of a directory.
    SyncDir,
}

#[derive(Clone)]
enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    SetLen(usize),
}

#[derive(Clone, Default)]
struct Inode {
    now: Vec<u8>,
    durable: Vec<u8>,
    /// The file's changes since the last fsync, in order.
    pending: Vec<Change>,
    /// If set, every read fails.
    unreadable: bool,
}

#[derive(Clone)]
enum Rename {
    Put(PathBuf, usize),
    Gone(PathBuf),
    /// An atomic rename (from, to) within one directory.
    Moved(PathBuf, PathBuf),
}

#[derive(Clone, Default)]
struct Disk {
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    pending_names: Vec<Rename>,
    locked: BTreeSet<PathBuf>,
    /// Incremented by every crash and power loss. Handles from an earlier epoch fail.
    epoch: u64,
    seed: u64,
    counts: BTreeMap<Op, u64>,
    /// The scheduled failure: its operation class, and how many such operations succeed first.
    failure: Option<(Op, u64)>,
    /// Number of injected and disk-full failures since the last restart.
    failed: u64,
    /// Number of operations left before the scheduled power loss.
    power: Option<u64>,
    off: bool,
    /// If set, `forget_cached` has no effect, so data of a failed fsync stays readable.
    keeps_cache: bool,
    /// If set, the file system does not support direct I/O.
    lacks_direct_io: bool,
    /// If set, no file can be opened.
    lacks_descriptors: bool,
    /// Every open file holds a clone, so the reference count gives the number of open files.
    open: Arc<()>,
    /// Peak number of files that were open at the same time.
    most_open: usize,
    /// Number of free bytes that the file system reports, or `None` for no limit. Writes do not
    /// reduce the value.
    free: Option<u64>,
    /// If set, creating or extending a file fails.
    full: bool,
    /// Maximum total length of all files, or `None` for no limit.
    capacity: Option<u64>,
    /// If set, the file system reports its used bytes.
    reports_usage: bool,
    /// The inodes that keep their space when they are deleted.
    pinned: BTreeSet<usize>,
    /// Half-open range of the simulated latency of one write batch.
    pace: (Duration, Duration),
    /// If set, file fsyncs block.
    hanging: bool,
    /// The end of a file name, and the function that the next fsync of such a file calls.
    sync_hook: Option<(&'static str, fn())>,
    /// Percentage of reads that miss the page cache.
    cold_percent: u64,
    /// Total number of bytes written to files.
    written: u64,
    /// Total number of reads of files.
    read_calls: u64,
}

/// Handle to an in-memory file system with fault injection. Clones share the same state.
#[derive(Clone, Default)]
pub struct FaultyFiles(Arc<Mutex<Disk>>);

impl FaultyFiles {
    /// Creates an empty file system. `seed` determines which unsynced data survives a power loss.
    pub fn new(seed: u64) -> FaultyFiles {
        let files = FaultyFiles::default();
        files.disk().seed = seed;
        files
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock()
    }

    /// Calls `hook` once, during the next fsync of a file whose name ends with `suffix`.
    pub fn during_next_sync(&self, suffix: &'static str, hook: fn()) {
        self.disk().sync_hook = Some((suffix, hook));
    }

    /// Sets the number of free bytes that the file system reports. `None` means unlimited.
    pub fn set_free(&self, free: Option<u64>) {
        self.disk().free = free;
    }

    /// While `full` is set, creating or extending a file fails with `StorageFull`.
    pub fn set_full(&self, full: bool) {
        self.disk().full = full;
    }

    /// Limits the total length of all files to their current length plus `free`, so that writes use
    /// up space and deletions free it. `None` removes the limit.
    pub fn set_room(&self, free: Option<u64>) {
        let mut disk = self.disk();
        disk.capacity = free.map(|free| disk.used() + free);
    }

    /// Like [`FaultyFiles::set_room`] with a total of `bytes`. The usage in percent is reported too.
    pub fn set_size(&self, bytes: u64) {
        let mut disk = self.disk();
        (disk.capacity, disk.reports_usage) = (Some(bytes), true);
    }

    /// Takes or removes a snapshot. While it exists, the deletion of its files frees no space.
    pub fn set_snapshot(&self, exists: bool) {
        let mut disk = self.disk();
        disk.pinned = disk.names.values().copied().filter(|_| exists).collect();
    }

    /// Durably deletes a file as another process would: open handles keep working.
    pub fn unlink(&self, path: &Path) {
        let mut disk = self.disk();
        disk.names.remove(path);
        disk.durable_names.remove(path);
    }

    /// Makes every later read of a file fail, as on a bad disk. A new file of that name is
    /// readable.
    pub fn make_unreadable(&self, path: &Path) {
        let mut disk = self.disk();
        if let Ok(inode) = disk.inode(path) {
            disk.inodes[inode].unreadable = true;
        }
    }

    /// Makes every later attempt to open a file fail with `EMFILE`.
    pub fn exhaust_descriptors(&self) {
        self.disk().lacks_descriptors = true;
    }

    /// Flips a bit of a file's durable contents, and leaves the page cache intact.
    pub fn damage_device(&self, path: &Path, offset: usize) {
        let mut disk = self.disk();
        if let Ok(inode) = disk.inode(path) {
            disk.inodes[inode].durable[offset] ^= 4;
        }
    }

    /// Sets the simulated latency of each write batch to a random value in `from..below`.
    pub fn set_pace(&self, from: Duration, below: Duration) {
        self.disk().pace = (from, below);
    }

    /// While `hanging` is set, file fsyncs block their thread. Use only with a threaded log writer.
    pub fn set_hanging(&self, hanging: bool) {
        self.disk().hanging = hanging;
    }

    /// Sets the percentage of reads that miss the page cache.
    pub fn set_cold(&self, percent: u64) {
        self.disk().cold_percent = percent;
    }

    /// Returns an independent copy of the current contents, fully durable, with no locks or
    /// scheduled faults.
    pub fn fork(&self) -> FaultyFiles {
        let mut disk = self.disk().clone();
        for inode in &mut disk.inodes {
            inode.durable = inode.now.clone();
            inode.pending.clear();
        }
        disk.durable_names = disk.names.clone();
        disk.pending_names.clear();
        disk.locked.clear();
        disk.failure = None;
        disk.power = None;
        disk.off = false;
        disk.counts.clear();
        disk.open = Arc::default();
        disk.most_open = 0;
        FaultyFiles(Arc::new(Mutex::new(disk)))
    }

    /// Replaces the seed that determines which data survives later power losses.
    pub fn reseed(&self, seed: u64) {
        self.disk().seed = seed;
    }

    /// Schedules one failure of an operation of class `op`, after `skip` such operations succeed.
    pub fn fail_after(&self, op: Op, skip: u64) {
        self.disk().failure = Some((op, skip));
    }

    /// Cancels the failure scheduled by [`FaultyFiles::fail_after`], if it has not happened yet.
    pub fn forget_failure(&self) {
        self.disk().failure = None;
    }

    /// Returns the number of injected and disk-full failures since the last restart.
    pub fn failed(&self) -> u64 {
        self.disk().failed
    }

    /// Schedules a power loss after `changes` more modifying operations of any class.
    pub fn cut_after(&self, changes: u64) {
        self.disk().power = Some(changes);
    }

    /// Returns whether a scheduled power loss has happened. All operations then fail until a
    /// restart.
    pub fn is_off(&self) -> bool {
        self.disk().off
    }

    /// Simulates a process crash: open handles and locks become invalid, and all written data is
    /// kept.
    pub fn crash(&self) {
        self.disk().restart();
    }

    /// Simulates a power loss and reboot: a random part of the unsynced data is lost, and open
    /// handles and locks become invalid.
    pub fn power_cycle(&self) {
        let mut disk = self.disk();
        let keep = disk.random() as usize % (disk.pending_names.len() + 1);
        let survivors: Vec<Rename> = disk.pending_names.drain(..).take(keep).collect();
        for change in survivors {
            apply_name(&mut disk.durable_names, &change);
        }
        disk.names = disk.durable_names.clone();
        for at in 0..disk.inodes.len() {
            let pending = std::mem::take(&mut disk.inodes[at].pending);
            let mut image = std::mem::take(&mut disk.inodes[at].durable);
            // The unsynced changes are all lost, all kept, or kept at random.
            let survival = disk.random() % 3;
            for change in pending {
                disk.survive(&mut image, change, survival);
            }
            disk.inodes[at].now = image.clone();
            disk.inodes[at].durable = image;
        }
        disk.restart();
    }

    /// Disables `LogFile::forget_cached`, which has no effect on some real file systems either.
    pub fn keep_cached(&self) {
        self.disk().keeps_cache = true;
    }

    /// Sets whether the file system overwrites in place and supports direct I/O, as it does by default.
    pub fn set_direct_io(&self, is_supported: bool) {
        self.disk().lacks_direct_io = !is_supported;
    }

    /// Returns the number of attempted operations of class `op`.
    pub fn count(&self, op: Op) -> u64 {
        self.disk().counts.get(&op).copied().unwrap_or(0)
    }

    /// Returns the total number of reads of files.
    pub fn read_calls(&self) -> u64 {
        self.disk().read_calls
    }

    /// Returns the peak number of open files.
    pub fn most_open(&self) -> usize {
        self.disk().most_open
    }

    /// Returns the total number of bytes written to files.
    pub fn written(&self) -> u64 {
        self.disk().written
    }

    /// Returns a range of a file's durable contents, or `None` if the range or the file's directory
    /// entry is not durable.
    pub fn durable(&self, path: &Path, offset: usize, len: usize) -> Option<Vec<u8>> {
        let disk = self.disk();
        let inode = &disk.inodes[*disk.durable_names.get(path)?];
        Some(inode.durable.get(offset..offset + len)?.to_vec())
    }

    /// Returns the sorted names of the durable directory entries in `dir`.
    pub fn durable_names(&self, dir: &Path) -> Vec<String> {
        names_in(&self.disk().durable_names, dir)
    }

    /// Returns a file's current contents, including unsynced writes.
    pub fn bytes(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.disk();
        let inode = *disk.names.get(path)?;
        Some(disk.inodes[inode].now.clone())
    }

    /// Creates or durably replaces a file, bypassing fault injection and the operation counters.
    pub fn put(&self, path: &Path, bytes: Vec<u8>) {
        let mut disk = self.disk();
        let inode = match disk.names.get(path) {
            Some(inode) => *inode,
            None => {
                disk.inodes.push(Inode::default());
                let inode = disk.inodes.len() - 1;
                disk.names.insert(path.to_path_buf(), inode);
                disk.durable_names.insert(path.to_path_buf(), inode);
                inode
            }
        };
        disk.inodes[inode] = Inode {
            now: bytes.clone(),
            durable: bytes,
            ..Inode::default()
        };
    }
}

/// Returns the sorted file names in `dir`.
fn names_in(names: &BTreeMap<PathBuf, usize>, dir: &Path) -> Vec<String> {
    let inside = names.keys().filter(|name| name.parent() == Some(dir));
    inside
        .filter_map(|name| Some(name.file_name()?.to_str()?.to_string()))
        .collect()
}

fn apply_name(names: &mut BTreeMap<PathBuf, usize>, change: &Rename) {
    match change {
        Rename::Put(path, inode) => {
            names.insert(path.clone(), *inode);
        }
        Rename::Gone(path) => {
            names.remove(path);
        }
        Rename::Moved(from, to) => {
            if let Some(inode) = names.remove(from) {
                names.insert(to.clone(), inode);
            }
        }
    }
}

fn write(into: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if into.len() < offset + bytes.len() {
        into.resize(offset + bytes.len(), 0);
    }
    into[offset..offset + bytes.len()].copy_from_slice(bytes);
}

impl Disk {
    fn restart(&mut self) {
        self.epoch += 1;
        self.locked.clear();
        self.failure = None;
        self.failed = 0;
        self.power = None;
        self.off = false;
    }

    fn random(&mut self) -> u64 {
        // SplitMix64.
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.seed;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn survives(&mut self, survival: u64) -> bool {
        match survival {
            0 => false,
            1 => true,
            _ => self.random().is_multiple_of(2),
        }
    }

    fn survive(&mut self, image: &mut Vec<u8>, change: Change, survival: u64) {
        match change {
            Change::SetLen(len) => {
                if self.survives(survival) {
                    image.resize(len, 0);
                }
            }
            Change::Write { offset, bytes } => {
                let mut at = 0;
                while at < bytes.len() {
                    let sector_end = (offset + at) / SECTOR * SECTOR + SECTOR - offset;
                    let end = sector_end.min(bytes.len());
                    if self.survives(survival) {
                        write(image, offset + at, &bytes[at..end]);
                    }
                    at = end;
                }
            }
        }
    }

    /// Counts an operation, and fails it if a power loss or an injected failure is due.
    fn attempt(&mut self, op: Op, epoch: u64) -> io::Result<()> {
        *self.counts.entry(op).or_default() += 1;
        self.alive(epoch)?;
        match &mut self.power {
            Some(0) => {
                self.off = true;
                return Err(io::Error::other("the power is off"));
            }
            Some(left) => *left -= 1,
            None => {}
        }
        match &mut self.failure {
            Some((which, 0)) if *which == op => {
                self.failure = None;
                self.failed += 1;
                Err(io::Error::other(format!("injected failure: {op:?}")))
            }
            Some((which, skip)) if *which == op => {
                *skip -= 1;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn used(&self) -> u64 {
        let unpinned = self.names.values().filter(|at| !self.pinned.contains(at));
        let inodes = unpinned.chain(&self.pinned);
        let lengths = inodes.map(|at| self.inodes[*at].now.len());
        lengths.sum::<usize>() as u64
    }

    /// Returns the number of bytes by which the files can grow within the capacity.
    fn room(&self) -> u64 {
        self.capacity
            .map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used()))
    }

    /// Fails if the disk has no space for `bytes`. Called before a file is created or extended.
    fn grow(&mut self, bytes: u64) -> io::Result<()> {
        if self.full || bytes > self.room() {
            self.failed += 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn alive(&self, epoch: u64) -> io::Result<()> {
        if self.off || epoch != self.epoch {
            return Err(io::Error::other("the power is off"));
        }
        Ok(())
    }

    fn inode(&self, path: &Path) -> io::Result<usize> {
        self.names
            .get(path)
            .copied()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn rename(&mut self, change: Rename) {
        apply_name(&mut self.names, &change);
        self.pending_names.push(change);
    }
}
