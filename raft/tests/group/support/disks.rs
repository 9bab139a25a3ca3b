//! The real file system, with configurable free space and latency. Fsyncs are skipped, because no
//! test here cuts the power.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use quorumlog_runtime::env::{DirLock, Files, LogFile};

/// The settings of a node's disk.
pub struct Disk {
    pub free_bytes: AtomicU64,
    /// Latency of each write batch of the log, in milliseconds.
    pub write_ms: AtomicU64,
}

impl Default for Disk {
    fn default() -> Disk {
        Disk {
            free_bytes: u64::MAX.into(),
            write_ms: 0.into(),
        }
    }
}

pub struct TestFiles {
    pub real: Arc<dyn Files>,
    pub disk: Arc<Disk>,
}

struct TestFile {
    real: Arc<dyn LogFile>,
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
        Ok(())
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

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.real.lock(path)
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.disk.free_bytes.load(Ordering::SeqCst))
    }

    fn write_time(&self) -> Duration {
        Duration::from_millis(self.disk.write_ms.load(Ordering::SeqCst))
    }
}
