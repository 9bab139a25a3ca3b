//! A file system in memory that fails on demand and loses what was not synced when the power is cut.
//!
//! For tests and the simulation. Stricter than real ones: a new file's name is lost without a sync of its
//! directory, and unsynced writes survive in any subset of their sectors. Here what it knows and how it is told to
//! fail; `files` is what the log sees of it.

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

/// What can be made to fail, and is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Op {
    Write,
    Sync,
    /// `set_len` and `allocate`.
    Resize,
    /// Names: create, rename, remove.
    Name,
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
    /// Changes since the last sync, in order.
    pending: Vec<Change>,
}

#[derive(Clone)]
enum Rename {
    Put(PathBuf, usize),
    Gone(PathBuf),
    /// From, to: one step, in one directory.
    Moved(PathBuf, PathBuf),
}

#[derive(Clone, Default)]
struct Disk {
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    pending_names: Vec<Rename>,
    locked: BTreeSet<PathBuf>,
    /// Grows with every power cut: handles of an earlier one are dead.
    epoch: u64,
    seed: u64,
    counts: BTreeMap<Op, u64>,
    /// The one failure that was asked for: kind, how many to let pass.
    failure: Option<(Op, u64)>,
    /// Operations that failed since the last start, for want of space or because that was asked for.
    failed: u64,
    /// Changes left until the power goes.
    power: Option<u64>,
    off: bool,
    /// What a failed sync left in memory stays there.
    stubborn: bool,
    /// Every open file holds a clone.
    open: Arc<()>,
    /// Most files that were open at once.
    most_open: usize,
    /// Free bytes, if they are bounded. Only asked for and compared with, not counted down.
    free: Option<u64>,
    /// No file can be made or become longer.
    full: bool,
    /// What each group of writes takes: from, below.
    pace: (Duration, Duration),
    /// Syncs of files do not end.
    hanging: bool,
    /// Reads in a hundred that would have to wait for the disk.
    cold_percent: u64,
    /// Bytes written to files.
    written: u64,
}

/// The file system. Clones share it.
#[derive(Clone, Default)]
pub struct FaultyFiles(Arc<Mutex<Disk>>);

impl FaultyFiles {
    /// `seed` decides what survives power cuts.
    pub fn new(seed: u64) -> FaultyFiles {
        let files = FaultyFiles::default();
        files.disk().seed = seed;
        files
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock()
    }

    /// From now on so many bytes are free; `None`: more than anybody asks for.
    pub fn set_free(&self, free: Option<u64>) {
        self.disk().free = free;
    }

    /// Whether from now on no file can be made or become longer.
    pub fn set_full(&self, full: bool) {
        self.disk().full = full;
    }

    /// Each group of writes takes a time from the first to below the second.
    pub fn set_pace(&self, from: Duration, below: Duration) {
        self.disk().pace = (from, below);
    }

    /// Whether from now on a sync of a file waits until this is taken back. For writers with threads.
    pub fn set_hanging(&self, hanging: bool) {
        self.disk().hanging = hanging;
    }

    /// So many reads in a hundred would have to wait for the disk.
    pub fn set_cold(&self, percent: u64) {
        self.disk().cold_percent = percent;
    }

    /// A copy of everything as it reads now, all of it durable, with nothing locked or failing.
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

    /// Changes what decides about the next power cuts.
    pub fn reseed(&self, seed: u64) {
        self.disk().seed = seed;
    }

    /// Lets `skip` operations of this kind pass, then fails one of them.
    pub fn fail_after(&self, op: Op, skip: u64) {
        self.disk().failure = Some((op, skip));
    }

    /// Takes back a failure that was asked for and has not come.
    pub fn forget_failure(&self) {
        self.disk().failure = None;
    }

    /// Operations that failed since the last start, for want of space or because that was asked for.
    pub fn failed(&self) -> u64 {
        self.disk().failed
    }

    /// Cuts the power after `changes` more operations of any kind.
    pub fn cut_after(&self, changes: u64) {
        self.disk().power = Some(changes);
    }

    /// The power has gone.
    pub fn is_off(&self) -> bool {
        self.disk().off
    }

    /// The process is gone: its handles and locks are dead, everything it wrote is there.
    pub fn crash(&self) {
        self.disk().restart();
    }

    /// Loses what was not synced and lets new handles be opened. Old handles and locks are dead.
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
            // All lost, all kept, or any mixture.
            let mood = disk.random() % 3;
            for change in pending {
                disk.survive(&mut image, change, mood);
            }
            disk.inodes[at].now = image.clone();
            disk.inodes[at].durable = image;
        }
        disk.restart();
    }

    /// From now on [`LogFile::forget_cached`] has no effect, as on some file systems.
    pub fn keep_cached(&self) {
        self.disk().stubborn = true;
    }

    /// How many operations of this kind were tried.
    pub fn count(&self, op: Op) -> u64 {
        self.disk().counts.get(&op).copied().unwrap_or(0)
    }

    /// Most files that were open at once.
    pub fn most_open(&self) -> usize {
        self.disk().most_open
    }

    /// Bytes written to files.
    pub fn written(&self) -> u64 {
        self.disk().written
    }

    /// Durable bytes of a file whose name is durable.
    pub fn durable(&self, path: &Path, offset: usize, len: usize) -> Option<Vec<u8>> {
        let disk = self.disk();
        let inode = &disk.inodes[*disk.durable_names.get(path)?];
        Some(inode.durable.get(offset..offset + len)?.to_vec())
    }

    /// Durable names in a directory, sorted.
    pub fn durable_names(&self, dir: &Path) -> Vec<String> {
        names_in(&self.disk().durable_names, dir)
    }

    /// A file's bytes as they read now.
    pub fn bytes(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.disk();
        let inode = *disk.names.get(path)?;
        Some(disk.inodes[inode].now.clone())
    }

    /// Replaces a file's bytes behind everybody's back; durable.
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
            pending: Vec::new(),
        };
    }
}

/// Names in a directory, sorted.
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

    fn survives(&mut self, mood: u64) -> bool {
        match mood {
            0 => false,
            1 => true,
            _ => self.random().is_multiple_of(2),
        }
    }

    fn survive(&mut self, image: &mut Vec<u8>, change: Change, mood: u64) {
        match change {
            Change::SetLen(len) => {
                if self.survives(mood) {
                    image.resize(len, 0);
                }
            }
            Change::Write { offset, bytes } => {
                let mut at = 0;
                while at < bytes.len() {
                    let sector_end = (offset + at) / SECTOR * SECTOR + SECTOR - offset;
                    let end = sector_end.min(bytes.len());
                    if self.survives(mood) {
                        write(image, offset + at, &bytes[at..end]);
                    }
                    at = end;
                }
            }
        }
    }

    /// Counts an operation and fails it when it is its turn.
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

    /// Fails when something is to grow on a full disk.
    fn grow(&mut self) -> io::Result<()> {
        if self.full {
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
