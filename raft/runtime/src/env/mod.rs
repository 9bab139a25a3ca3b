//! Traits for a node's environment: file system, peer network, client ports and clocks.
//!
//! Production uses [`real`]; tests and the simulation supply their own implementations. No other
//! module of this crate may call `std::fs`, open a socket or read the system clock.

#[cfg(any(test, feature = "testing"))]
pub mod faulty;
mod freed;
mod gradual;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
mod ports;
pub mod random;
pub mod real;
#[cfg(any(test, feature = "testing"))]
pub mod recorded;
mod resolver;
#[cfg(any(test, feature = "testing"))]
pub mod seeded_tokio;
mod space;

use std::io;
use std::net::IpAddr;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::freed::Freed;
pub use self::ports::{BoundPort, ClientListener, ClientSocket, Ports};
pub use self::resolver::Resolver;
pub use self::space::Space;

/// The alignment of offsets, lengths and memory addresses for direct I/O, in bytes.
pub const DIRECT_BLOCK: usize = 4096;
/// The number of segment files that a log may keep open for reading under any limit on open files.
pub const OPEN_SEGMENTS_MIN: usize = 16;

/// Returns the number of segment files that a log may keep open for reading, given the process's
/// limit on open files.
pub fn open_segments_within(descriptor_limit: u64) -> usize {
    (descriptor_limit / 128).clamp(OPEN_SEGMENTS_MIN as u64, 1024) as usize
}

/// A file opened for positioned reads and writes. Shared between the log writer and readers.
// No caller needs to know whether a file is empty.
#[allow(clippy::len_without_is_empty)]
pub trait LogFile: Send + Sync {
    /// Writes all `buffers` in order, starting at `offset`. Completes short writes and retries on
    /// `EINTR`.
    ///
    /// # Errors
    ///
    /// Returns any other I/O error. The contents of the written range are then undefined.
    fn write_all_at(&self, buffers: &[&[u8]], offset: u64) -> io::Result<()>;
    /// Like [`LogFile::write_all_at`], but keeps the buffers in separate pages of the cache. A later
    /// small write then makes only one of them dirty.
    ///
    /// # Errors
    ///
    /// Returns any I/O error. The contents of the written range are then undefined.
    fn write_pages_at(&self, pages: &[&[u8]], offset: u64) -> io::Result<()> {
        self.write_all_at(pages, offset)
    }
    /// Appends up to `len` bytes from `offset` to `into` and returns their number, which is smaller
    /// than `len` only at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns the I/O error of the read.
    fn read_at(&self, into: &mut BytesMut, len: usize, offset: u64) -> io::Result<usize>;
    /// Like [`LogFile::read_at`], but reads only from the page cache and never blocks. Returns
    /// `None`, or fewer bytes, if the data is not cached.
    ///
    /// # Errors
    ///
    /// Returns the I/O error of the read.
    fn read_at_cached(
        &self,
        into: &mut BytesMut,
        len: usize,
        offset: u64,
    ) -> io::Result<Option<usize>>;
    /// Starts to load `len` bytes from `offset` into the page cache, and does not wait for them.
    /// Does nothing where this is not supported.
    fn prefetch(&self, _len: usize, _offset: u64) {}
    /// Makes all earlier writes durable (`fdatasync`).
    ///
    /// # Errors
    ///
    /// An error is final. The caller must not retry, because the kernel may have dropped the dirty
    /// pages.
    fn sync_data(&self) -> io::Result<()>;
    /// Drops the file's clean pages from the page cache, so that reads return what is on disk
    /// rather than data left by a failed fsync. Does nothing where this is not supported.
    ///
    /// # Errors
    ///
    /// Returns the I/O error of the request.
    fn forget_cached(&self) -> io::Result<()> {
        Ok(())
    }
    /// Advises the kernel to read no more than this handle requests.
    fn disable_readahead(&self) {}
    /// Extends the file to at least `len` bytes and preallocates the space. New bytes read as zero.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full or on another I/O error.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Truncates or extends the file to `len` bytes.
    ///
    /// # Errors
    ///
    /// Returns the I/O error of the operation.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    ///
    /// Fails if the file's metadata cannot be read.
    fn len(&self) -> io::Result<u64>;
    /// Like [`LogFile::len`], but also checks that `path` still names this file.
    ///
    /// # Errors
    ///
    /// Fails if the file was deleted, moved or replaced, or if its file system was unmounted.
    fn len_at(&self, path: &Path) -> io::Result<u64>;
}

/// Returns whether `error` means that the disk is full or a quota is exceeded.
pub fn is_full(error: &io::Error) -> bool {
    let kind = error.kind();
    matches!(
        kind,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Exclusive lock on a data directory. It is released on drop, and when the process exits for any
/// reason.
pub trait DirLock: Send + Sync {}

/// The attributes of a file that all of its hard links share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileStat {
    /// The inode number.
    pub inode: u64,
    /// The length in bytes.
    pub len: u64,
    /// The time of the last write or truncation, in nanoseconds since the Unix epoch.
    pub modified_ns: i128,
    /// The number of names that the file has.
    pub links: u64,
}

/// The file system operations that the log uses. All methods may block.
pub trait Files: Send + Sync + 'static {
    /// Creates a directory and its missing parents.
    ///
    /// # Errors
    ///
    /// Fails if a directory cannot be created.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Opens a file for reading and writing. With `create`, a missing file is created.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened or created.
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn LogFile>>;
    /// Opens an existing file for reading, which also works on a read-only file system.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened.
    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        self.open(path, false)
    }
    /// Returns whether the file at `path` keeps its blocks when they are written again, so that such
    /// a write changes no metadata. Returns false if that is unknown.
    fn overwrites_in_place(&self, _path: &Path) -> bool {
        false
    }
    /// Opens an existing file for writes that bypass the page cache and are aligned to
    /// [`DIRECT_BLOCK`]. An fsync of any handle of the file covers them. Returns `None` if the file
    /// system is not suitable.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened.
    fn open_direct(&self, _path: &Path) -> io::Result<Option<Arc<dyn LogFile>>> {
        Ok(None)
    }
    /// Opens an existing file like [`Files::open`], but its [`LogFile::read_at`] reads the device,
    /// and neither fills nor evicts the page cache. Reads include earlier writes, and need no
    /// alignment. Returns `None` if the file system cannot bypass its cache.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened.
    fn open_uncached(&self, _path: &Path) -> io::Result<Option<Arc<dyn LogFile>>> {
        Ok(None)
    }
    /// Returns the number of segment files that a log may keep open for reading.
    fn open_segments_max(&self) -> usize {
        OPEN_SEGMENTS_MIN
    }
    /// Returns the sorted names of the entries of a directory.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be read.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Atomically renames a file, replacing `to`. Durable only after [`Files::sync_dir`].
    ///
    /// # Errors
    ///
    /// Returns the I/O error of the rename.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable only after [`Files::sync_dir`].
    ///
    /// # Errors
    ///
    /// Fails if the file does not exist or cannot be removed.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Like [`Files::remove`] for a segment file, and measures the effect. A gradual removal takes
    /// longer, and delays other I/O less.
    ///
    /// # Errors
    ///
    /// Fails if the file does not exist or cannot be removed.
    fn remove_segment(&self, path: &Path, _is_gradual: bool) -> io::Result<Freed> {
        let length = self.open_read_only(path).and_then(|file| file.len());
        Ok(Freed {
            allocated: length.unwrap_or(0),
            returned: freed::gain(|dir| self.free_bytes(dir), path, || self.remove(path))?,
        })
    }
    /// Removes a directory with all of its content. Follows no symbolic link.
    ///
    /// # Errors
    ///
    /// Fails if the directory does not exist or cannot be removed.
    fn remove_dir_all(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Creates the hard link `to` for the file `from`. Durable only after [`Files::sync_dir`].
    ///
    /// # Errors
    ///
    /// Fails if `to` exists, or with `CrossesDevices` if the paths are on different mounts.
    fn hard_link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns the attributes of a file without opening it.
    ///
    /// # Errors
    ///
    /// Fails if the file does not exist, or if the implementation has no hard links.
    fn stat(&self, _path: &Path) -> io::Result<FileStat> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns whether `path` exists.
    ///
    /// # Errors
    ///
    /// Fails if that cannot be determined, for example without permission.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Fsyncs a directory, which makes earlier creations, renames and removals in it durable.
    ///
    /// # Errors
    ///
    /// Returns the I/O error of the fsync.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Takes an exclusive lock on the file at `path`, creating the file if necessary.
    ///
    /// # Errors
    ///
    /// Fails with `WouldBlock` if another process holds the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>>;
    /// Returns the available bytes on the file system that holds `path`.
    ///
    /// # Errors
    ///
    /// Fails if the file system cannot be queried.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Returns the used bytes on the file system that holds `path`, or 0 if the implementation does
    /// not track them.
    ///
    /// # Errors
    ///
    /// Fails if the file system cannot be queried.
    fn used_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(0)
    }
    /// Returns the available inodes on the file system that holds `path`, or `u64::MAX` if it has
    /// no limit.
    ///
    /// # Errors
    ///
    /// Fails if the file system cannot be queried.
    fn free_inodes(&self, _path: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
    /// Returns the simulated disk latency that the log writer waits before each write batch. Used
    /// only in [`WriterMode::Task`].
    fn write_time(&self) -> Duration {
        Duration::ZERO
    }
}

/// Opens a file to check it for damage. Reads bypass the page cache where that is possible.
///
/// # Errors
///
/// Fails if the file cannot be opened.
pub fn open_for_check(files: &dyn Files, path: &Path) -> io::Result<Arc<dyn LogFile>> {
    match files.open_uncached(path)? {
        Some(file) => Ok(file),
        None => files.open_read_only(path),
    }
}

/// Source of monotonic and wall-clock time. Safety depends only on the monotonic clock.
pub trait Clock: Send + Sync + 'static {
    /// Returns milliseconds since the Unix epoch. The value can jump in either direction.
    fn wall_ms(&self) -> i64;
    /// Returns milliseconds since a fixed time before this process started. The value is monotonic
    /// and also advances while the machine is suspended (`CLOCK_BOOTTIME`).
    fn boot_ms(&self) -> i64;
    /// Returns the current monotonic time.
    fn now(&self) -> tokio::time::Instant;
}

/// A connection between two nodes.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> PeerStream for T {}

/// A listening socket of the peer network.
pub trait PeerListener: Send + Sync + 'static {
    /// Waits for a connection, and returns it with the caller's IP address.
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>>;
}

/// Time without any sign of life after which a peer connection is considered dead.
pub const DEAD_AFTER: Duration = Duration::from_millis(2500);

/// The kind of error with which [`Net::connect`] fails if the other end runs but is not
/// authenticated.
pub const HANDSHAKE_FAILED: io::ErrorKind = io::ErrorKind::InvalidData;

/// The kind of error with which [`Net::authenticate`] reports that the caller was no peer, and has
/// been served by the network itself.
pub const SERVED_ELSEWHERE: io::ErrorKind = io::ErrorKind::Unsupported;

/// The basis on which a node trusts the other end of an accepted peer connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The caller has proved nothing, so its address decides.
    ByAddress,
    /// The caller has proved that it belongs to the cluster.
    Proved,
}

/// The network over which nodes connect to each other.
pub trait Net: Send + Sync + 'static {
    /// Starts listening on `address` (`host:port`).
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>>;
    /// Connects to `address` (`host:port`).
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>>;

    /// Like [`Net::connect`], but uses the host of `own` (`host:port`) as the source address if it
    /// is an address of this machine. Peers accept a member only from its configured address,
    /// which need not be the address that the routing table selects.
    fn connect_from<'a>(
        &'a self,
        _own: &'a str,
        address: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        self.connect(address)
    }

    /// Resolves the host name in `host:port` without blocking. The default is a network without
    /// host names, in which every lookup fails.
    ///
    /// A lookup has its own time limit (see [`Resolver`]). A caller that limits the time of a
    /// connection attempt calls this method first. The attempt then reports any failed lookup.
    fn resolve<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        Box::pin(async { Err(io::ErrorKind::NotFound.into()) })
    }

    /// Reports that the last connection to `address` has not reached the wanted peer, so that the
    /// next attempt prefers the name's other addresses.
    fn avoid_last(&self, _address: &str) {}

    /// Authenticates a connection from an address, and returns the stream that carries the peer
    /// protocol. The caller applies a timeout. The default is a network without authentication.
    fn authenticate(
        &self,
        stream: Box<dyn PeerStream>,
        _from: IpAddr,
    ) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, Trust)>> {
        Box::pin(async { Ok((stream, Trust::ByAddress)) })
    }

    /// Returns whether `ip` is an address of this machine.
    fn is_local(&self, ip: IpAddr) -> bool {
        ip.is_loopback()
    }
}

/// Execution mode of the log writer and of all other blocking disk I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterMode {
    /// Disk I/O runs on dedicated threads. Used in production.
    Thread,
    /// Disk I/O runs inline in runtime tasks. Used by the simulation, which needs a deterministic
    /// order of events.
    Task,
}

impl WriterMode {
    /// Runs blocking `work` on tokio's blocking pool, or as an ordinary task in
    /// [`WriterMode::Task`].
    #[expect(clippy::disallowed_methods, reason = "ends with its work")]
    pub fn spawn_blocking<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        match self {
            WriterMode::Thread => tokio::task::spawn_blocking(work),
            WriterMode::Task => crate::tasks::detach(async move { work() }),
        }
    }

    /// Returns the result of `work` for each chunk of `chunk_len` items, in order. Several chunks
    /// get a thread each, except in [`WriterMode::Task`]. Blocks.
    ///
    /// # Panics
    ///
    /// Panics if `chunk_len` is 0, or if `work` panics.
    pub fn map_chunks<T: Sync, R: Send>(
        self,
        items: &[T],
        chunk_len: usize,
        work: impl Fn(&[T]) -> R + Sync,
    ) -> Vec<R> {
        let work = &work;
        if self == WriterMode::Task || items.len() <= chunk_len {
            return items.chunks(chunk_len).map(work).collect();
        }
        thread::scope(|scope| {
            let mut workers = Vec::new();
            for chunk in items.chunks(chunk_len) {
                let worker = thread::Builder::new().spawn_scoped(scope, move || work(chunk));
                workers.push((chunk, worker));
            }
            let results = workers.into_iter().map(|(chunk, worker)| match worker {
                Ok(worker) => worker.join().unwrap_or_else(|panic| resume_unwind(panic)),
                // The process has reached its limit of threads.
                Err(_) => work(chunk),
            });
            results.collect()
        })
    }
}

/// The environment of one node.
#[derive(Clone)]
pub struct Env {
    /// The file system that holds the data directory.
    pub files: Arc<dyn Files>,
    /// The peer network.
    pub net: Arc<dyn Net>,
    /// The ports for clients.
    pub ports: Arc<dyn Ports>,
    /// The node's wall clock and monotonic clock.
    pub clock: Arc<dyn Clock>,
    /// Execution mode of blocking disk I/O.
    pub writer: WriterMode,
}
