//! The state with which `lost_pulls` recognizes reconnected consumers, and bounds its work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use quorumlog_limits::Permit;
use tokio::sync::Semaphore;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The most consumers whose group is checked or whose members are hidden at a time.
const CONCURRENT_MAX: usize = 256;

pub(super) struct Reconnections {
    /// The groups in which each connection consumes.
    watches: Mutex<BTreeMap<u64, BTreeMap<String, Watch>>>,
    pub turns: Semaphore,
    /// The number of forced rebalances.
    pub forced: AtomicU64,
}

/// One consumer group on one connection.
pub(super) struct Watch {
    /// The hashes of the queues that the connection has pulled, while it may have lost pulls.
    pub pulled: Option<BTreeSet<u64>>,
    /// The stored offsets by the hash of their queue, during a forced rebalance.
    pub offsets: BTreeMap<u64, i64>,
    pub _permit: Permit,
}

/// Returns the hash by which a [`Watch`] knows a queue.
pub(super) fn key_of(topic: &str, queue: i32) -> u64 {
    xxh3_64_with_seed(topic.as_bytes(), queue as u64)
}

impl Reconnections {
    pub fn new() -> Reconnections {
        Reconnections {
            watches: Mutex::default(),
            forced: AtomicU64::new(0),
            turns: Semaphore::new(CONCURRENT_MAX),
        }
    }

    pub fn add(&self, connection: u64, group: &str, watch: Watch) {
        let mut watches = self.watches.lock();
        let groups = watches.entry(connection).or_default();
        groups.insert(group.to_string(), watch);
    }

    /// Calls `look` with the watch of a group on a connection, if there is one.
    pub fn with_watch<T>(
        &self,
        connection: u64,
        group: &str,
        look: impl FnOnce(&mut Watch) -> T,
    ) -> Option<T> {
        let mut watches = self.watches.lock();
        watches.get_mut(&connection)?.get_mut(group).map(look)
    }

    pub fn remove(&self, connection: u64) {
        self.watches.lock().remove(&connection);
    }
}
