//! The [`Files`] and [`LogFile`] implementations of the fault-injecting file system.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use super::super::{DIRECT_BLOCK, DirLock, Files, LogFile};
use super::{Change, FaultyFiles, Inode, Op, Rename, apply_name, names_in, write};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Buffered,
    /// Writes must be aligned, as with `O_DIRECT`.
    DirectWrites,
    UncachedReads,
}

struct FaultyFile {
    disk: FaultyFiles,
    inode: usize,
    epoch: u64,
    access: Access,
    _open: Arc<()>,
}

struct FaultyLock {
    disk: FaultyFiles,
    path: PathBuf,
    epoch: u64,
}

impl FaultyFiles {
    fn open_as(&self, path: &Path, create: bool, access: Access) -> io::Result<Arc<dyn LogFile>> {
        let mut disk = self.disk();
        let epoch = disk.epoch;
        disk.alive(epoch)?;
        if disk.lacks_descriptors {
            return Err(rustix::io::Errno::MFILE.into());
        }
        if create && !disk.names.contains_key(path) {
            disk.attempt(Op::Name, epoch)?;
            disk.grow(1)?;
            disk.inodes.push(Inode::default());
            let inode = disk.inodes.len() - 1;
            disk.rename(Rename::Put(path.to_path_buf(), inode));
        }
        let inode = disk.inode(path)?;
        let open = disk.open.clone();
        disk.most_open = disk.most_open.max(Arc::strong_count(&open) - 1);
        Ok(Arc::new(FaultyFile {
            disk: self.clone(),
            inode,
            epoch,
            access,
            _open: open,
        }))
    }
}

impl Files for FaultyFiles {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        let disk = self.disk();
        disk.alive(disk.epoch)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn LogFile>> {
        self.open_as(path, create, Access::Buffered)
    }

    fn overwrites_in_place(&self, _: &Path) -> bool {
        !self.disk().lacks_direct_io
    }

    fn open_direct(&self, path: &Path) -> io::Result<Option<Arc<dyn LogFile>>> {
        let is_supported = !self.disk().lacks_direct_io;
        is_supported
            .then(|| self.open_as(path, false, Access::DirectWrites))
            .transpose()
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Option<Arc<dyn LogFile>>> {
        let is_supported = !self.disk().lacks_direct_io;
        is_supported
            .then(|| self.open_as(path, false, Access::UncachedReads))
            .transpose()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let disk = self.disk();
        disk.alive(disk.epoch)?;
        Ok(names_in(&disk.names, path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let epoch = disk.epoch;
        disk.attempt(Op::Name, epoch)?;
        disk.inode(from)?;
        disk.rename(Rename::Moved(from.to_path_buf(), to.to_path_buf()));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let epoch = disk.epoch;
        disk.attempt(Op::Name, epoch)?;
        disk.inode(path)?;
        disk.rename(Rename::Gone(path.to_path_buf()));
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let disk = self.disk();
        disk.alive(disk.epoch)?;
        Ok(disk.names.contains_key(path) || disk.names.keys().any(|name| name.starts_with(path)))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let epoch = disk.epoch;
        disk.attempt(Op::SyncDir, epoch)?;
        let pending = std::mem::take(&mut disk.pending_names);
        for change in pending {
            let (Rename::Put(name, _) | Rename::Gone(name) | Rename::Moved(_, name)) = &change;
            if name.parent() == Some(path) {
                apply_name(&mut disk.durable_names, &change);
            } else {
                disk.pending_names.push(change);
            }
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut disk = self.disk();
        disk.alive(disk.epoch)?;
        if !disk.locked.insert(path.to_path_buf()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(FaultyLock {
            disk: self.clone(),
            path: path.to_path_buf(),
            epoch: disk.epoch,
        }))
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let disk = self.disk();
        Ok(disk.free.unwrap_or(u64::MAX).min(disk.room()))
    }

    fn used_bytes(&self, _: &Path) -> io::Result<u64> {
        let disk = self.disk();
        Ok(if disk.reports_usage { disk.used() } else { 0 })
    }

    fn write_time(&self) -> Duration {
        let mut disk = self.disk();
        let (from, below) = disk.pace;
        let range = below.saturating_sub(from).as_micros() as u64;
        if range == 0 {
            return from;
        }
        from + Duration::from_micros(disk.random() % range)
    }
}

impl DirLock for FaultyLock {}

impl Drop for FaultyLock {
    fn drop(&mut self) {
        let mut disk = self.disk.disk();
        if disk.epoch == self.epoch {
            disk.locked.remove(&self.path);
        }
    }
}

impl Inode {
    /// Returns the contents that the device has after a writeback of the dirty pages.
    fn written_back(&self) -> Cow<'_, [u8]> {
        let mut image = Cow::Borrowed(&self.durable[..]);
        for change in &self.pending {
            match change {
                Change::SetLen(len) => image.to_mut().resize(*len, 0),
                Change::Write { offset, bytes } => write(image.to_mut(), *offset, bytes),
            }
        }
        image
    }
}

impl FaultyFile {
    fn change(&self, op: Op, change: impl FnOnce(&Inode) -> Change) -> io::Result<()> {
        let mut disk = self.disk.disk();
        disk.attempt(op, self.epoch)?;
        let inode = &disk.inodes[self.inode];
        let change = change(inode);
        let end = match &change {
            Change::SetLen(len) => *len,
            Change::Write { offset, bytes } => offset + bytes.len(),
        };
        let added = end.saturating_sub(inode.now.len());
        if added > 0 {
            disk.grow(added as u64)?;
        }
        if let Change::Write { bytes, .. } = &change {
            disk.written += bytes.len() as u64;
        }
        let inode = &mut disk.inodes[self.inode];
        match &change {
            Change::SetLen(len) => inode.now.resize(*len, 0),
            Change::Write { offset, bytes } => write(&mut inode.now, *offset, bytes),
        }
        inode.pending.push(change);
        Ok(())
    }
}

impl LogFile for FaultyFile {
    fn write_all_at(&self, buffers: &[&[u8]], offset: u64) -> io::Result<()> {
        let sizes = buffers
            .iter()
            .flat_map(|buffer| [buffer.as_ptr().addr(), buffer.len()]);
        let mut sizes = sizes.chain([offset as usize]);
        if self.access == Access::DirectWrites
            && sizes.any(|size| !size.is_multiple_of(DIRECT_BLOCK))
        {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.change(Op::Write, |_| Change::Write {
            offset: offset as usize,
            bytes: buffers.concat(),
        })
    }

    fn read_at(&self, into: &mut BytesMut, len: usize, offset: u64) -> io::Result<usize> {
        let mut disk = self.disk.disk();
        disk.alive(self.epoch)?;
        disk.read_calls += 1;
        if disk.inodes[self.inode].unreadable {
            return Err(rustix::io::Errno::IO.into());
        }
        let inode = &disk.inodes[self.inode];
        let bytes = match self.access {
            Access::UncachedReads => inode.written_back(),
            Access::Buffered | Access::DirectWrites => Cow::Borrowed(&inode.now[..]),
        };
        let start = bytes.len().min(offset as usize);
        let end = bytes.len().min(start + len);
        into.extend_from_slice(&bytes[start..end]);
        Ok(end - start)
    }

    fn read_at_cached(
        &self,
        into: &mut BytesMut,
        len: usize,
        offset: u64,
    ) -> io::Result<Option<usize>> {
        {
            let mut disk = self.disk.disk();
            let percent = disk.cold_percent;
            if percent > 0 && disk.random() % 100 < percent {
                return Ok(None);
            }
        }
        self.read_at(into, len, offset).map(Some)
    }

    fn sync_data(&self) -> io::Result<()> {
        while self.disk.disk().hanging {
            std::thread::sleep(Duration::from_millis(1));
        }
        let mut disk = self.disk.disk();
        if let Some((suffix, hook)) = disk.sync_hook
            && let Some((path, _)) = disk.names.iter().find(|(_, inode)| **inode == self.inode)
            && path.to_string_lossy().ends_with(suffix)
        {
            disk.sync_hook = None;
            hook();
        }
        let attempted = disk.attempt(Op::Sync, self.epoch);
        let off = disk.off;
        let inode = &mut disk.inodes[self.inode];
        if attempted.is_err() && !off {
            // As on Linux: after a failed fsync the pages are marked clean and stay readable, but
            // no later fsync writes them to disk.
            inode
                .pending
                .retain(|change| matches!(change, Change::SetLen(_)));
        }
        attempted?;
        for change in std::mem::take(&mut inode.pending) {
            match change {
                Change::SetLen(len) => inode.durable.resize(len, 0),
                Change::Write { offset, bytes } => write(&mut inode.durable, offset, &bytes),
            }
        }
        Ok(())
    }

    fn forget_cached(&self) -> io::Result<()> {
        let mut disk = self.disk.disk();
        disk.alive(self.epoch)?;
        if disk.keeps_cache {
            return Ok(());
        }
        let inode = &mut disk.inodes[self.inode];
        inode.now = inode.written_back().into_owned();
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let now = self.len()?;
        let free = self.disk.disk().free;
        if free.is_some_and(|free| len.saturating_sub(now) > free) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.change(Op::Resize, |inode| {
            Change::SetLen(inode.now.len().max(len as usize))
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Op::Resize, |_| Change::SetLen(len as usize))
    }

    fn len(&self) -> io::Result<u64> {
        let disk = self.disk.disk();
        disk.alive(self.epoch)?;
        Ok(disk.inodes[self.inode].now.len() as u64)
    }

    fn len_at(&self, path: &Path) -> io::Result<u64> {
        let len = self.len()?;
        if self.disk.disk().inode(path)? != self.inode {
            return Err(io::Error::other("another file has its name"));
        }
        Ok(len)
    }
}
