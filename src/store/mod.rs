//! What committed entries mean: topics, groups, queues, consumer offsets, locks, the dedup window.
//!
//! One writer, the state machine ([`Machine`]), applies entries in log order; any number of readers use
//! [`Store`]. Message bytes stay in the log; here are only their places. It knows the raft crate's
//! state-machine trait and the protocol's message layout, nothing of requests or connections.

mod arriving;
mod error;
pub mod format;
mod index;
mod machine;
mod persist;
mod read;
pub mod state;

use std::fmt;
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorumlog_raft::env::{Env, WriterMode};
use quorumlog_raft::{LogReader, Position};

use self::persist::checkpointer::Checkpointer;
use self::persist::log_bytes::LogBytes;
use self::persist::route_cache::{CachedRoutes, RouteCache};
use self::persist::shared::Shared;
use crate::protocol::filter::Filter;
use crate::protocol::message::Record;

pub use self::format::command::{
    Command, CommandOutcome, NodeInfo, SubscriptionGroupConfig, TopicConfig,
};
pub use self::format::entry::{EntryBuilder, WriteOutcome};
pub use self::format::pending::PendingMessage;
pub use self::format::send_id::SendId;
pub use self::index::key_item::KeyKind;
pub use self::persist::files::replace_file;
pub use self::read::handle::{ReadLimits, ReadOutcome, Store, Wait};
pub use self::read::key_lookup::KeyQuery;
pub use self::read::stats::QueueLag;
pub use self::read::trim::WaitingQueue;
pub use self::state::sessions::OPEN_NUMBERS_MAX;
pub use self::state::waiting::Half;
pub use arriving::MessageArrivingListener;
pub use error::StoreError;
pub use machine::Machine;
pub use state::RUNNING_STEP_MS;

/// Where and how the state is kept.
#[derive(Clone)]
pub struct StoreOptions {
    /// The node's directory (`storePathRootDir`). `checkpoint/` and `tables/` (sled) are made in it; index
    /// files lie beside the log's segments.
    pub dir: PathBuf,
    /// Where files are; [`WriterMode::Task`] keeps everything in one thread, and without sled.
    pub env: Env,
}

impl fmt::Debug for StoreOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreOptions")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Restores the newest usable checkpoint, and makes the state machine that goes on from there.
    pub fn open(options: StoreOptions, log: LogReader) -> Result<(Store, Machine), StoreError> {
        Store::open_over(options, Arc::new(log))
    }

    fn open_over(
        options: StoreOptions,
        log: Arc<dyn LogBytes>,
    ) -> Result<(Store, Machine), StoreError> {
        let StoreOptions { dir, env } = options;
        let checkpoints = dir.join("checkpoint");
        let mut state = persist::restore::restore(&*env.files, &*log, &checkpoints)
            .map_err(StoreError::io(&dir))?;
        let (tables, cached_routes) = match env.writer {
            WriterMode::Thread => RouteCache::open(&dir),
            WriterMode::Task => (None, CachedRoutes::default()),
        };
        if tables.is_some() && state.mark.is_some() {
            state.changes = state::changes::Changes::all();
        }
        let shared = Arc::new(Shared::new(
            state,
            log,
            env.files.clone(),
            checkpoints,
            cached_routes,
        ));
        let checkpointer = Checkpointer::start(shared.clone(), tables, env.writer)
            .map_err(StoreError::io(&dir))?;
        let machine = Machine::new(shared.clone(), checkpointer);
        Ok((Store { shared }, machine))
    }

    /// Sets who is told about new messages; once, before the group starts.
    pub fn set_arriving_listener(&self, listener: Arc<dyn MessageArrivingListener>) {
        let first = self.shared.arrivals.set(listener).is_ok();
        assert!(first, "a second listener for arrivals");
    }

    /// Never: changes what this node alone knows.
    #[cfg(feature = "sabotage")]
    pub(crate) fn keep_here(&self, command: Command) {
        let mut state = self.shared.write();
        state.command(command);
    }

    pub fn topic(&self, name: &str) -> Option<TopicConfig> {
        let state = self.shared.read();
        Some(state.topics.by_name(name)?.config.clone())
    }

    /// All topics, sorted by name.
    pub fn topics(&self) -> Vec<TopicConfig> {
        let state = self.shared.read();
        let topics = state.topics.sorted().into_iter();
        topics.map(|topic| topic.config.clone()).collect()
    }

    /// The names of all topics, sorted.
    pub fn topic_names(&self) -> Vec<String> {
        let state = self.shared.read();
        let topics = state.topics.sorted().into_iter();
        topics.map(|topic| topic.config.name.clone()).collect()
    }

    pub fn group(&self, name: &str) -> Option<SubscriptionGroupConfig> {
        self.shared.read().metadata.groups.get(name).cloned()
    }

    /// All subscription groups, sorted by name.
    pub fn groups(&self) -> Vec<SubscriptionGroupConfig> {
        self.shared
            .read()
            .metadata
            .groups
            .values()
            .cloned()
            .collect()
    }

    /// What each node of the group said of itself, sorted by id.
    pub fn nodes(&self) -> Vec<NodeInfo> {
        self.shared
            .read()
            .metadata
            .nodes
            .values()
            .cloned()
            .collect()
    }

    /// The last changes of settings that decide what may be lost: when, which node, from what to what.
    pub fn setting_changes(&self) -> Vec<String> {
        let state = self.shared.read();
        state.metadata.setting_changes.iter().cloned().collect()
    }

    pub fn consumer_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        let state = self.shared.read();
        let topics = state.metadata.offsets.get(group)?;
        topics.get(topic)?.get(&queue).copied()
    }

    /// The offset that a group was reset to and has not followed yet, and whether a consumer was told of it.
    pub fn pending_reset(&self, group: &str, topic: &str, queue: i32) -> Option<(i64, bool)> {
        self.shared.read().pending_reset(group, topic, queue)
    }

    /// The queues that a client of a group has locked.
    pub fn locked_by(&self, group: &str, client: &str) -> Vec<format::command::QueueId> {
        let state = self.shared.read();
        let locks = state.metadata.locks.get(group).into_iter().flatten();
        let held = locks.filter(|(_, lock)| *lock.client == *client);
        held.map(|(queue, _)| queue.clone()).collect()
    }

    /// Whether any member of a group holds the lock of a queue.
    pub fn holds_locks(&self, group: &str, now_ms: i64) -> bool {
        let state = self.shared.read();
        let mut locks = state.metadata.locks.get(group).into_iter().flatten();
        locks.any(|(_, lock)| !state::apply_command::expired(lock, now_ms))
    }

    /// Who holds the lock of (group, topic, queue), and when it was last renewed (ms, by the state's clock).
    #[cfg(test)]
    pub(crate) fn lock_holder(
        &self,
        group: &str,
        topic: &str,
        queue: i32,
    ) -> Option<(String, i64)> {
        let queue = format::command::QueueId {
            topic: topic.to_string(),
            queue,
        };
        let state = self.shared.read();
        let lock = state.metadata.locks.get(group)?.get(&queue)?;
        Some((lock.client.to_string(), lock.renewed_ms))
    }

    /// The newest epoch that the state knows of; see [`quorumlog_raft::epoch_of`].
    pub fn epoch(&self) -> u64 {
        self.shared.read().metadata.epoch
    }

    /// The open session of a node.
    pub fn session_of(&self, node: u64) -> Option<u64> {
        self.shared.read().metadata.sessions.open_of(node)
    }

    /// The state's clock, ms since the epoch: what the entries told last.
    pub fn now_ms(&self) -> i64 {
        self.shared.now_ms.load(Ordering::Acquire)
    }

    /// Index of the last entry that this state includes; 0 when there is none. What was read before from here
    /// includes nothing newer, though the log may not have told yet that the entry is applied.
    pub fn applied_index(&self) -> u64 {
        let state = self.shared.read();
        state.mark.as_ref().map_or(0, |mark| mark.id.index)
    }

    /// Whether a queue still has the first message that it ever held.
    pub fn is_untrimmed(&self, topic: &str, queue: i32) -> bool {
        let state = self.shared.read();
        let queue = state.queue(topic, queue);
        queue.is_none_or(|queue| queue.min == queue.begin)
    }

    /// First and next queue offset; `None` for a queue that never held a message.
    pub fn queue_bounds(&self, topic: &str, queue: i32) -> Option<(i64, i64)> {
        let state = self.shared.read();
        let queue = state.queue(topic, queue)?;
        Some((queue.min, queue.next()))
    }

    /// Next queue offset to be delivered of a delay level (1-based): everything before was delivered.
    pub fn delay_progress(&self, level: u32) -> i64 {
        self.shared.read().next_delivery(level)
    }

    /// Reads messages of a queue from `from` on, skipping those that `filter` refuses.
    /// `store_host` is written into the records.
    ///
    /// One read looks at 4,096 messages at most, with SQL92 at 1 MiB: with a filter that matches few, go on from `next`.
    #[expect(clippy::too_many_arguments)]
    pub fn read(
        &self,
        topic: &str,
        queue: i32,
        from: i64,
        limits: ReadLimits,
        filter: &Filter,
        store_host: SocketAddrV4,
        wait: Wait,
    ) -> Result<ReadOutcome, StoreError> {
        self.shared.read_queue(&read::Request {
            topic,
            queue,
            from,
            limits,
            filter,
            store_host,
            wait,
        })
    }

    /// The message at a position, filled in. `None` when no applied message starts there. May block.
    pub fn message_at(
        &self,
        position: Position,
        store_host: SocketAddrV4,
    ) -> Result<Option<Bytes>, StoreError> {
        self.shared.message_at(position, store_host)
    }

    /// The messages at these queue offsets, filled in, up to the first that is not there or would exceed `bytes_max`. The first
    /// one may. May block.
    pub fn messages_at_offsets(
        &self,
        topic: &str,
        queue: i32,
        offsets: &[i64],
        bytes_max: usize,
        store_host: SocketAddrV4,
    ) -> Result<Vec<Bytes>, StoreError> {
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for &offset in offsets {
            let found = self
                .shared
                .message_at_offset(topic, queue, offset, store_host)?;
            // In a gap the next one is found.
            let Some(message) =
                found.filter(|found| Record::stored(found).queue_offset() == offset)
            else {
                break;
            };
            bytes += message.len();
            if bytes > bytes_max && !messages.is_empty() {
                break;
            }
            messages.push(message);
        }
        Ok(messages)
    }

    /// The newest messages with a key, in the order of the log, each whole and filled in. One that still waits for its
    /// time is as it lies in its system topic. May block.
    pub fn messages_by_key(
        &self,
        query: &KeyQuery,
        store_host: SocketAddrV4,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.shared.messages_by_key(query, store_host)
    }

    /// Smallest queue offset whose store time is >= `timestamp_ms` (the end if none); with `upper`, the
    /// largest whose store time is <= it (RocketMQ 5.5.0 answers end - 1 beyond the end), or the first one
    /// if there is none. 0 for a queue that never held a message. May block.
    pub fn offset_by_time(
        &self,
        topic: &str,
        queue: i32,
        timestamp_ms: i64,
        upper: bool,
    ) -> Result<i64, StoreError> {
        self.shared
            .offset_by_time(topic, queue, timestamp_ms, upper)
    }

    /// Store time of the message at a queue offset; `None` if it is not there. May block.
    pub fn store_time(
        &self,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> Result<Option<i64>, StoreError> {
        self.shared.store_time(topic, queue, offset)
    }

    /// Bytes of log between the message at `offset` and the newest applied one: how far back it is. Of a
    /// message in a sealed segment that nobody has read lately it is an estimate; never waits for the disk.
    pub fn bytes_behind(&self, topic: &str, queue: i32, offset: i64) -> Option<u64> {
        self.shared.bytes_behind(topic, queue, offset)
    }

    /// The topics as this node last knew them before it stopped, for naming until the log has
    /// been replayed. From sled; empty when there is nothing or it cannot be opened.
    pub fn cached_topics(&self) -> &[TopicConfig] {
        &self.shared.cached_routes.topics
    }

    /// As [`Store::cached_topics`], for the nodes' addresses.
    pub fn cached_nodes(&self) -> &[NodeInfo] {
        &self.shared.cached_routes.nodes
    }
}

#[cfg(test)]
mod tests;
