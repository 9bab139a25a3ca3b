//! Data shared by the state machine, the readers and the checkpointer.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLockReadGuard, RwLockWriteGuard};
use quorumlog_limits::Pacer;
use quorumlog_protocol::access::Users;
use quorumlog_runtime::env::{Env, Files, WriterMode};
use quorumlog_runtime::timing::TimeCounter;
use tokio::sync::watch;

use super::cold_reads::ColdReads;
use super::log_bytes::LogBytes;
use super::read_ahead::Readers;
use super::route_cache::CachedRoutes;
use super::state_lock::{StateGuard, StateLock};
use crate::arriving::MessageArrivingListener;
use crate::clock::ClockState;
use crate::index::range_cache::RangeCache;
use crate::index::run_set::RunSet;
use crate::state::State;

/// The number of threads that read many indexes together. More would delay the log writer.
const INDEX_READERS_MAX: usize = 4;
/// Fewer reads of indexes are not worth a thread.
const INDEX_READS_PER_THREAD_MIN: usize = 16;

pub(crate) struct Shared {
    /// Apply takes the write lock once per entry. Readers never hold the lock during disk I/O.
    state: StateLock<State>,
    /// The time spent on applying entries, including checkpoints, digests and lock waits.
    pub apply_time: TimeCounter,
    pub log: Arc<dyn LogBytes>,
    pub cold_reads: ColdReads,
    pub readers: Readers,
    pub files: Arc<dyn Files>,
    mode: WriterMode,
    /// The checkpoint directory. Index files are next to the log's segments.
    pub checkpoints: PathBuf,
    /// A lock that is held while an index or a checkpoint is written.
    pub writing: Mutex<()>,
    pub runs: RangeCache,
    pub key_runs: RunSet,
    pub arrivals: OnceLock<Arc<dyn MessageArrivingListener>>,
    pub cached_routes: CachedRoutes,
    /// Returns whether messages applied now count in this node's statistics.
    pub counts: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// Copy of the clocks that can be read without the state lock.
    pub clock: Mutex<ClockState>,
    /// Copy of the users that can be read and watched without the state lock.
    pub users: watch::Sender<Arc<Users>>,
    /// Cached position of the oldest message, or 0 before the first search.
    pub oldest: AtomicU64,
    /// The latest digests of the state, by the index of the last applied entry.
    pub digests: Mutex<BTreeMap<u64, u32>>,
}

/// The busy time of apply and the waits for the state lock, since the store was opened.
pub struct ApplyTimes {
    pub busy: Duration,
    pub read_waits: Duration,
    pub write_waits: Duration,
}

impl Shared {
    pub(crate) fn new(
        state: State,
        log: Arc<dyn LogBytes>,
        env: &Env,
        checkpoints: PathBuf,
        cached_routes: CachedRoutes,
    ) -> Shared {
        Shared {
            clock: Mutex::new(state.metadata.clock),
            users: watch::Sender::new(Arc::new(state.metadata.users.clone())),
            state: StateLock::new(state),
            apply_time: TimeCounter::default(),
            log,
            cold_reads: ColdReads::default(),
            readers: Readers::default(),
            files: env.files.clone(),
            mode: env.writer,
            key_runs: RunSet::new(checkpoints.with_file_name("lookup")),
            checkpoints,
            writing: Mutex::default(),
            runs: RangeCache::default(),
            arrivals: OnceLock::new(),
            cached_routes,
            counts: OnceLock::new(),
            oldest: AtomicU64::new(0),
            digests: Mutex::default(),
        }
    }

    pub(crate) fn read(&self) -> StateGuard<RwLockReadGuard<'_, State>> {
        self.state.read()
    }

    /// Divides `items` among a few threads, and calls `read` with the part of each thread. Returns
    /// the first error. Blocks, so the caller must not hold the state lock.
    pub(crate) fn read_indexes<T: Sync, E: Send>(
        &self,
        items: &[T],
        read: impl Fn(&[T]) -> Result<(), E> + Sync,
    ) -> Result<(), E> {
        let share = items.len().div_ceil(INDEX_READERS_MAX);
        let share = share.max(INDEX_READS_PER_THREAD_MIN);
        let results = self.mode.map_chunks(items, share, read);
        results.into_iter().collect()
    }

    pub(crate) fn apply_times(&self) -> ApplyTimes {
        ApplyTimes {
            busy: self.apply_time.total(),
            read_waits: self.state.read_waits.total(),
            write_waits: self.state.write_waits.total(),
        }
    }

    /// Runs a long read outside the runtime. The lock is upgradable, because a writer that waits
    /// for a plain read lock blocks all later readers, including the runtime's workers.
    pub(crate) fn read_at_length<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        Pacer::unblocking(|| read(&self.state.upgradable_read()))
    }

    pub(crate) fn write(&self) -> StateGuard<RwLockWriteGuard<'_, State>> {
        self.state.write()
    }
}
