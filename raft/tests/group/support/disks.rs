//! The real file system, with configurable free space and fsyncs that can be made to hang.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use quorumlog_raft::env::{DirLock, Files, LogFile};

/// Free bytes of a node's disk.
pub type Free = Arc<AtomicU64>;

pub struct TestFiles {
    pub real: Arc<dyn Files>,
    pub free: Free,
    pub hanging: Arc<AtomicBool>,
}

struct TestFile {
    real: Arc<dyn LogFile>,
    hanging: Arc<AtomicBool>,
}

impl LogFile for TestFile {
    fn write_all_at(&self, buffers: &[&[u8]], offset: u64) -> io::Result<()> {
        self.real.write_all_at(buffers, offset)
    }

    fn read_at(&self, into: &mut BytesMut, len: usize, offset: u64) -> io::Result<usize> {
        self.real.read_at(into, len, offset)
    }

    fn read_at_cached(
        &self,
        into: &mut BytesMut,
        len: usize,
        offset: u64,
    ) -> io::Result<Option<usize>> {
        self.real.read_at_cached(into, len, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        while self.hanging.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.real.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.real.allocate(len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.real.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.real.len()
    }

    fn len_at(&self, path: &Path) -> io::Result<u64> {
        self.real.len_at(path)
    }
}

impl Files for TestFiles {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.real.create_dir_all(path)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn LogFile>> {
        Ok(Arc::new(TestFile {
            real: self.real.open(path, create)?,
            hanging: self.hanging.clone(),
        }))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.real.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.real.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.real.remove(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.real.exists(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.real.sync_dir(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.real.lock(path)
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.free.load(Ordering::SeqCst))
    }
}
