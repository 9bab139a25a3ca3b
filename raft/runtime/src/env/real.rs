//! The production environment: Linux file system calls, TCP and the system clocks.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, LazyLock, Once, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use rustix::fs::{Advice, AtFlags, CWD, FallocateFlags, FsWord, OFlags, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::resolver::from_any_source;
use super::{
    BoundPort, Clock, DEAD_AFTER, DIRECT_BLOCK, DirLock, Env, FileStat, Files, LogFile, Net,
    PeerListener, PeerStream, Ports, Resolver, WriterMode, gradual, open_segments_within,
};

/// Maximum number of buffers in one `pwritev` call (the kernel's `IOV_MAX`).
const MAX_BUFFERS: usize = 1024;

/// The `statfs` types of ext4 and XFS, which overwrite blocks in place. On a copy-on-write file
/// system, writing a block twice would use up the space that was preallocated for a segment.
const IN_PLACE_FILE_SYSTEMS: [FsWord; 2] = [0xef53, 0x5846_5342];

/// The largest read that bypasses the page cache, in bytes. The log writer can wait behind it.
const UNCACHED_READ_BYTES: usize = 256 << 10;

static SYNC_TIMES: OnceLock<Box<dyn Fn(Duration) + Send + Sync>> = OnceLock::new();

/// Registers a process-wide callback that receives the duration of every successful file fsync.
/// Only the first registration takes effect.
pub fn time_syncs(observe: impl Fn(Duration) + Send + Sync + 'static) {
    SYNC_TIMES.get_or_init(|| Box::new(observe));
}

impl Env {
    /// Returns the production environment: the operating system's files, TCP and clocks.
    pub fn real() -> Env {
        Env {
            files: Arc::new(RealFiles),
            net: Arc::new(TcpNet),
            ports: Arc::new(TcpNet),
            clock: Arc::new(SystemClock),
            writer: WriterMode::Thread,
        }
    }
}

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
struct RealFiles;

struct RealFile {
    file: File,
    /// A second descriptor with `O_DIRECT`, if reads must bypass the page cache.
    uncached: Option<File>,
    /// The file's device and inode number, once they have been needed.
    identity: OnceLock<(u64, u64)>,
}

impl RealFile {
    fn shared(file: File) -> Arc<dyn LogFile> {
        Arc::new(RealFile {
            file,
            uncached: None,
            identity: OnceLock::new(),
        })
    }
}

/// Returns the device and inode number of the file at `path`, and its length.
///
/// The query leaves out the timestamps. Since Linux 6.13, reading them makes the file's next write
/// update the inode.
fn identify(path: &Path) -> io::Result<((u64, u64), u64)> {
    let fields = StatxFlags::INO | StatxFlags::SIZE;
    match rustix::fs::statx(CWD, path, AtFlags::empty(), fields) {
        Ok(stat) => {
            let device = rustix::fs::makedev(stat.stx_dev_major, stat.stx_dev_minor);
            Ok(((device, stat.stx_ino), stat.stx_size))
        }
        // Kernels before 4.11 lack `statx`.
        Err(_) => std::fs::metadata(path).map(|stat| ((stat.dev(), stat.ino()), stat.len())),
    }
}

struct RealLock {
    /// Closing this file releases the lock.
    _file: File,
}

impl DirLock for RealLock {}

impl LogFile for RealFile {
    fn write_all_at(&self, buffers: &[&[u8]], offset: u64) -> io::Result<()> {
        let mut offset = offset;
        let mut index = 0;
        let mut skip = 0;
        while index < buffers.len() {
            if skip == buffers[index].len() {
                index += 1;
                skip = 0;
                continue;
            }
            let slices: Vec<IoSlice<'_>> = std::iter::once(&buffers[index][skip..])
                .chain(buffers[index + 1..].iter().copied())
                .take(MAX_BUFFERS)
                .map(IoSlice::new)
                .collect();
            let written = match rustix::io::pwritev(&self.file, &slices, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => written,
                Err(Errno::INTR) => continue,
                Err(errno) => return Err(errno.into()),
            };
            offset += written as u64;
            skip += written;
            while index < buffers.len() && skip >= buffers[index].len() {
                skip -= buffers[index].len();
                index += 1;
            }
        }
        Ok(())
    }

    /// Linux sizes a folio by the write that creates it, and charges the process for a whole folio.
    fn write_pages_at(&self, pages: &[&[u8]], mut offset: u64) -> io::Result<()> {
        for page in pages {
            self.write_all_at(&[page], offset)?;
            offset += page.len() as u64;
        }
        Ok(())
    }

    fn read_at(&self, into: &mut BytesMut, len: usize, offset: u64) -> io::Result<usize> {
        let start = into.len();
        into.resize(start + len, 0);
        let mut done = 0;
        while done < len {
            let rest = &mut into[start + done..];
            let read = match &self.uncached {
                Some(file) => read_unaligned(file, rest, offset + done as u64),
                None => self.file.read_at(rest, offset + done as u64),
            };
            match read {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    into.truncate(start);
                    return Err(error);
                }
            }
        }
        into.truncate(start + done);
        Ok(done)
    }

    fn read_at_cached(
        &self,
        into: &mut BytesMut,
        len: usize,
        offset: u64,
    ) -> io::Result<Option<usize>> {
        let start = into.len();
        into.resize(start + len, 0);
        let result: io::Result<Option<usize>> = loop {
            let mut slices = [IoSliceMut::new(&mut into[start..])];
            match rustix::io::preadv2(&self.file, &mut slices, offset, ReadWriteFlags::NOWAIT) {
                Ok(read) => break Ok(Some(read)),
                Err(Errno::INTR) => {}
                // A file system without `RWF_NOWAIT` support is treated as a cache miss. So is a
                // system without `preadv2`, such as Linux before 4.6 or an emulator.
                Err(Errno::AGAIN | Errno::OPNOTSUPP | Errno::NOSYS) => break Ok(None),
                Err(errno) => break Err(errno.into()),
            }
        };
        into.truncate(start + result.as_ref().map_or(0, |read| read.unwrap_or(0)));
        result
    }

    fn prefetch(&self, len: usize, offset: u64) {
        // Without a length, the advice would cover the rest of the file.
        if let Some(len) = std::num::NonZeroU64::new(len as u64) {
            // The read that follows works without the advice.
            let _ = rustix::fs::fadvise(&self.file, offset, Some(len), Advice::WillNeed);
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        let begun = Instant::now();
        self.file.sync_data()?;
        if let Some(observe) = SYNC_TIMES.get() {
            observe(begun.elapsed());
        }
        Ok(())
    }

    fn forget_cached(&self) -> io::Result<()> {
        Ok(rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed)?)
    }

    fn disable_readahead(&self) {
        // Reads are correct without the advice.
        let _ = rustix::fs::fadvise(&self.file, 0, None, Advice::Random);
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        // Allocate only the missing range: XFS requires free space for the whole requested range,
        // even for blocks that are already allocated.
        let from = self.len()?;
        if len <= from {
            return Ok(());
        }
        loop {
            match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), from, len - from) {
                Ok(()) => {
                    super::freed::note_allocation(len - from);
                    return Ok(());
                }
                Err(Errno::INTR) => {}
                // Without `fallocate`, use a sparse file. It also reads as zeros, but is slower to
                // write.
                Err(Errno::OPNOTSUPP) => return self.set_len(len),
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn len_at(&self, path: &Path) -> io::Result<u64> {
        let own = match self.identity.get() {
            Some(own) => own,
            None => {
                let open = self.file.metadata()?;
                self.identity.get_or_init(|| (open.dev(), open.ino()))
            }
        };
        match identify(path)? {
            (named, len) if named == *own => Ok(len),
            _ => Err(io::Error::other("another file has its name")),
        }
    }
}

/// Returns whether a release of Linux reports a failed writeback to every descriptor of the file.
fn reports_errors_to_all(release: &str) -> bool {
    let mut numbers = release
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    (numbers.next(), numbers.next()) >= (Some(4), Some(13))
}

/// Like `pread` for a file with `O_DIRECT`, but without its alignment rules.
fn read_unaligned(file: &File, into: &mut [u8], offset: u64) -> io::Result<usize> {
    let skipped = (offset % DIRECT_BLOCK as u64) as usize;
    let end = (skipped + into.len()).min(UNCACHED_READ_BYTES);
    let padded = end.next_multiple_of(DIRECT_BLOCK);
    let mut memory = vec![0_u8; padded + DIRECT_BLOCK];
    let start = memory.as_ptr().addr().wrapping_neg() % DIRECT_BLOCK;
    let blocks = &mut memory[start..start + padded];
    let read = file.read_at(blocks, offset - skipped as u64)?;
    let wanted = &blocks[skipped..read.clamp(skipped, end)];
    into[..wanted.len()].copy_from_slice(wanted);
    Ok(wanted.len())
}

/// Returns whether a file is on XFS, or on ext4 without `data=journal`.
fn overwrites_in_place(path: &Path) -> io::Result<bool> {
    // With `data=journal`, ext4 reports that the file has no direct I/O.
    let alignment = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::DIOALIGN);
    let is_journaled = alignment.is_ok_and(|stat| {
        stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0 && stat.stx_dio_offset_align == 0
    });
    Ok(!is_journaled && IN_PLACE_FILE_SYSTEMS.contains(&rustix::fs::statfs(path)?.f_type))
}

/// Opens a file with `O_DIRECT`, or returns `None` if its file system or device is not suitable.
fn open_direct(path: &Path) -> io::Result<Option<File>> {
    #[repr(align(4096))]
    struct Block([u8; DIRECT_BLOCK]);

    if !overwrites_in_place(path)? {
        return Ok(None);
    }
    let probed = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(OFlags::DIRECT.bits().cast_signed())
        .open(path)
        // The read fails if the device needs a larger alignment.
        .and_then(|file| {
            let mut block = Block([0; DIRECT_BLOCK]);
            rustix::io::retry_on_intr(|| rustix::io::pread(&file, &mut block.0[..], 0))?;
            Ok(file)
        });
    match probed {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(None),
        probed => probed.map(Some),
    }
}

impl Files for RealFiles {
    fn open_segments_max(&self) -> usize {
        open_segments_within(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::create_dir_all(path)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn LogFile>> {
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .create(create)
            .truncate(false);
        gradual::open(&options, path).map(RealFile::shared)
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        gradual::open(OpenOptions::new().read(true), path).map(RealFile::shared)
    }

    fn overwrites_in_place(&self, path: &Path) -> bool {
        overwrites_in_place(path).unwrap_or(false)
    }

    fn open_direct(&self, path: &Path) -> io::Result<Option<Arc<dyn LogFile>>> {
        let file = open_direct(path)?;
        if file.is_none() {
            static LOGGED: Once = Once::new();
            LOGGED.call_once(|| {
                tracing::info!(
                    path = %path.display(),
                    "the log uses buffered writes, because direct I/O needs ext4 without \
                     data=journal, or XFS"
                );
            });
        }
        Ok(file.map(RealFile::shared))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Option<Arc<dyn LogFile>>> {
        // A direct read first writes the dirty pages of its range. If only that read received the
        // error, the next fsync of the log writer would succeed without the data.
        static IS_SAFE: LazyLock<bool> = LazyLock::new(|| {
            std::fs::read_to_string("/proc/sys/kernel/osrelease")
                .is_ok_and(|release| reports_errors_to_all(&release))
        });
        if !*IS_SAFE {
            return Ok(None);
        }
        let Some(direct) = open_direct(path)? else {
            return Ok(None);
        };
        Ok(Some(Arc::new(RealFile {
            file: gradual::open(OpenOptions::new().read(true).write(true), path)?,
            uncached: Some(direct),
            identity: OnceLock::new(),
        })))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(path)? {
            // The log never creates a name that is not UTF-8.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn remove_segment(&self, path: &Path, is_gradual: bool) -> io::Result<super::Freed> {
        gradual::remove(self, path, is_gradual)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_dir_all(path)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::hard_link(from, to)
    }

    fn stat(&self, path: &Path) -> io::Result<FileStat> {
        let stat = std::fs::metadata(path)?;
        Ok(FileStat {
            inode: stat.ino(),
            len: stat.len(),
            modified_ns: i128::from(stat.mtime()) * 1_000_000_000 + i128::from(stat.mtime_nsec()),
            links: stat.nlink(),
        })
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        // A backup takes the lock for a moment, to find out whether the node runs.
        gradual::lock_exclusively(&file, Duration::from_millis(200))?;
        Ok(Box::new(RealLock { _file: file }))
    }

    fn used_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat
            .f_blocks
            .saturating_sub(stat.f_bfree)
            .saturating_mul(stat.f_frsize))
    }

    fn free_inodes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(if stat.f_files == 0 {
            u64::MAX
        } else {
            stat.f_favail
        })
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

/// The operating system's clocks.
struct SystemClock;

impl Clock for SystemClock {
    fn wall_ms(&self) -> i64 {
        match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(since) => i64::try_from(since.as_millis()).unwrap_or(i64::MAX),
            Err(before) => -i64::try_from(before.duration().as_millis()).unwrap_or(i64::MAX),
        }
    }

    fn boot_ms(&self) -> i64 {
        let since = clock_gettime(ClockId::Boottime);
        since.tv_sec * 1_000 + since.tv_nsec / 1_000_000
    }

    fn now(&self) -> tokio::time::Instant {
        tokio::time::Instant::now()
    }
}

/// TCP with `TCP_NODELAY`. The kernel closes a connection whose data stays unacknowledged for
/// [`DEAD_AFTER`].
struct TcpNet;

static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| {
    Resolver::new(async |address| Ok(tokio::net::lookup_host(address).await?.collect()))
});

/// The bytes of a peer connection that may wait in the kernel before they are transmitted. With the
/// default of 4 MiB, a slow link would seem to be stalled, and heartbeats would wait for seconds.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // Without this timeout, writes to an unreachable peer succeed until the send buffer is full.
    rustix::net::sockopt::set_tcp_user_timeout(stream, DEAD_AFTER.as_millis() as u32)?;
    // Some sandboxed kernels lack this option, and connections work without it.
    let _is_supported = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    Ok(())
}

struct Listener(TcpListener);

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            prepare(&stream)?;
            Ok((Box::new(stream) as Box<dyn PeerStream>, from.ip()))
        })
    }
}

/// Returns a TCP socket bound to `address`, ready to listen. An unspecified address binds all
/// interfaces, including IPv6 where available.
///
/// # Errors
///
/// Fails if the socket cannot be created or the address cannot be bound.
pub fn bound_socket(mut address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match TcpSocket::new_v6() {
        Ok(socket) if address.ip().is_unspecified() => {
            rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
            address.set_ip(Ipv6Addr::UNSPECIFIED.into());
            socket
        }
        socket if address.is_ipv6() => socket?,
        _ => TcpSocket::new_v4()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Returns the source address that this machine would use to reach `ip`. That is `ip` itself only
/// if `ip` is an address of this machine. No packet is sent.
pub fn source_towards(ip: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(SocketAddr::new(ip, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

impl Ports for TcpNet {
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn BoundPort>> {
        Ok(Box::new(bound_socket(address)?))
    }
}

impl Net for TcpNet {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        Box::pin(RESOLVER.resolve(address))
    }

    fn avoid_last(&self, address: &str) {
        RESOLVER.avoid_last(address);
    }

    fn is_local(&self, ip: IpAddr) -> bool {
        ip.is_loopback() || source_towards(ip) == Some(ip)
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let listener = match address.parse() {
                Ok(address) => bound_socket(address)?.listen(128)?,
                Err(_) => TcpListener::bind(address).await?,
            };
            Ok(Box::new(Listener(listener)) as Box<dyn PeerListener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let stream = RESOLVER.connect(address, false, TcpStream::connect).await?;
            prepare(&stream)?;
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }

    fn connect_from<'a>(
        &'a self,
        own: &'a str,
        address: &'a str,
    ) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let own = &self.resolve(own).await.unwrap_or_default();
            let dial = |target| dial_from(own, target);
            let stream = RESOLVER.connect(address, true, dial).await?;
            prepare(&stream)?;
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
}

/// Connects to `target` from any of `sources`.
async fn dial_from(sources: &[IpAddr], target: SocketAddr) -> io::Result<TcpStream> {
    let mut dials = Vec::new();
    for socket in sockets_towards(target, sources)? {
        dials.push(socket.connect(target));
    }
    from_any_source(dials).await
}

/// Returns a socket for each of `sources` that can connect to `target`, with the choice of the
/// routing table first. If no source is local, for example behind NAT, that choice is the only one.
fn sockets_towards(target: SocketAddr, sources: &[IpAddr]) -> io::Result<Vec<TcpSocket>> {
    let open = || match target {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    let default = source_towards(target.ip()).filter(|default| sources.contains(default));
    let mut sockets = Vec::new();
    for source in sources {
        if Some(*source) != default
            && source.is_ipv4() == target.is_ipv4()
            && source.is_loopback() == target.ip().is_loopback()
        {
            let socket = open()?;
            if socket.bind(SocketAddr::new(*source, 0)).is_ok() {
                sockets.push(socket);
            }
        }
    }
    if default.is_some() || sockets.is_empty() {
        sockets.insert(0, open()?);
    }
    Ok(sockets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_unknown_kernel_may_report_a_failed_writeback_only_once() {
        for (release, expected) in [
            ("3.10.0-1160.el7.x86_64\n", false),
            ("4.9.0-19-amd64\n", false),
            ("4.13.0\n", true),
            ("6.1-rc1\n", true),
            ("", false),
        ] {
            assert_eq!(reports_errors_to_all(release), expected, "{release}");
        }
    }

    #[test]
    fn an_uncached_read_returns_any_range_including_unsynced_writes() {
        const LEN: usize = UNCACHED_READ_BYTES + 5_000;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.seg");
        let bytes: Vec<u8> = (0..LEN).map(|at| (at % 251) as u8).collect();
        std::fs::write(&path, &bytes).unwrap();
        let file = crate::env::open_for_check(&RealFiles, &path).unwrap();
        for (offset, len) in [
            (0, LEN),
            (1, LEN),
            (4095, 2),
            (7, 0),
            (LEN, 9),
            (LEN + 1, 9),
        ] {
            let mut read = BytesMut::new();
            file.read_at(&mut read, len, offset as u64).unwrap();
            let expected = &bytes[offset.min(LEN)..(offset + len).min(LEN)];
            assert!(read[..] == *expected, "{len} bytes at {offset}");
        }
    }

    #[test]
    fn each_local_address_of_a_node_is_a_source() {
        let sources = [8u8, 9].map(|host| IpAddr::from([127, 0, 0, host]));
        let sockets = sockets_towards(SocketAddr::from(([127, 0, 0, 1], 1)), &sources).unwrap();
        let bound = sockets
            .iter()
            .map(|socket| socket.local_addr().unwrap().ip());
        assert_eq!(bound.collect::<Vec<_>>(), sources);
    }

    #[tokio::test]
    async fn a_peer_connection_comes_from_the_own_address_if_that_is_local() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap().to_string();
        for (own, source) in [
            ("127.0.0.9:1", "127.0.0.9"),
            ("203.0.113.9:1", "127.0.0.1"),
            ("[::1]:1", "127.0.0.1"),
            ("", "127.0.0.1"),
        ] {
            let _stream = TcpNet.connect_from(own, &target).await.unwrap();
            let (_, from) = listener.accept().await.unwrap();
            assert_eq!(from.ip().to_string(), source, "{own}");
        }
    }
}
