//! The real file system as one simulated process sees it.
//!
//! A kill revokes the files and locks of the process, so the destructors of its tasks change
//! nothing. No result depends on the machine: fsync does nothing, every read hits the page cache,
//! there is no direct I/O, and the free space is constant.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};

use bytes::BytesMut;
use quorumlog_runtime::env::{DirLock, Env, Files, LogFile};

/// The free space of every simulated disk.
pub const FREE_BYTES: u64 = 100 << 30;

/// The file system of one process. Clones share the same state.
#[derive(Clone)]
pub(super) struct ProcessFiles {
    real: Arc<Handle<Arc<dyn Files>>>,
    /// The files and locks that the process has opened.
    handles: Arc<Mutex<Vec<Weak<dyn Revoke>>>>,
}

/// A resource that the process can use until it is revoked.
struct Handle<T>(Mutex<Option<T>>);

trait Revoke: Send + Sync {
    fn revoke(&self);
}

impl<T: Send> Revoke for Handle<T> {
    fn revoke(&self) {
        self.0.lock().expect("no panic").take();
    }
}

impl<T> Handle<T> {
    fn with<R>(&self, operation: impl FnOnce(&T) -> io::Result<R>) -> io::Result<R> {
        match &*self.0.lock().expect("no panic") {
            Some(resource) => operation(resource),
            None => Err(io::Error::other("the process has exited")),
        }
    }
}

impl Default for ProcessFiles {
    fn default() -> ProcessFiles {
        ProcessFiles {
            real: Arc::new(Handle(Mutex::new(Some(Env::real().files)))),
            handles: Arc::default(),
        }
    }
}

impl ProcessFiles {
    /// Closes all files, releases all locks, and fails all later operations.
    pub fn revoke(&self) {
        self.real.revoke();
        let handles = self.handles.lock().expect("no panic");
        for handle in handles.iter().filter_map(Weak::upgrade) {
            handle.revoke();
        }
    }

    fn register<T: Send + 'static>(&self, resource: T) -> Arc<Handle<T>> {
        let handle = Arc::new(Handle(Mutex::new(Some(resource))));
        let mut handles = self.handles.lock().expect("no panic");
        handles.retain(|known| known.strong_count() > 0);
        handles.push(Arc::downgrade(&handle) as _);
        handle
    }
}

struct Lock {
    _held: Arc<Handle<Box<dyn DirLock>>>,
}

impl DirLock for Lock {}

impl Files for ProcessFiles {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.real.with(|real| real.create_dir_all(path))
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn LogFile>> {
        Ok(self.register(self.real.with(|real| real.open(path, create))?))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.real.with(|real| real.list(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.real.with(|real| real.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.real.with(|real| real.remove(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.real.with(|real| real.exists(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.real.with(|_| path.metadata().map(drop))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let _held = self.register(self.real.with(|real| real.lock(path))?);
        Ok(Box::new(Lock { _held }))
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        self.real.with(|_| Ok(FREE_BYTES))
    }
}

impl LogFile for Handle<Arc<dyn LogFile>> {
    fn write_all_at(&self, buffers: &[&[u8]], offset: u64) -> io::Result<()> {
        self.with(|file| file.write_all_at(buffers, offset))
    }

    fn read_at(&self, into: &mut BytesMut, len: usize, offset: u64) -> io::Result<usize> {
        self.with(|file| file.read_at(into, len, offset))
    }

    fn read_at_cached(
        &self,
        into: &mut BytesMut,
        len: usize,
        offset: u64,
    ) -> io::Result<Option<usize>> {
        self.read_at(into, len, offset).map(Some)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(|_| Ok(()))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with(|file| file.set_len(len.max(file.len()?)))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|file| file.set_len(len))
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|file| file.len())
    }

    fn len_at(&self, path: &Path) -> io::Result<u64> {
        self.with(|file| file.len_at(path))
    }
}
