//! The replicated state machine: topics, groups, queues, consumer offsets, locks and deduplication.
//!
//! One writer, [`Machine`], applies entries in log order. Any number of readers use [`Store`].
//! Message bytes stay in the log, and the store keeps only their positions. The state depends only
//! on the applied entries, so it is the same on every replica.
//!
//! Terms used in this crate:
//!
//! - A *position* is a byte offset in the log. A *queue offset* numbers the messages of a queue.
//! - *Log time* measures durations. *Group wall time* is the time that clients see. See
//!   [`ClockState`].
//! - A *pending* message is a delayed, timer or half message that is stored in a system topic and
//!   has been neither delivered nor discarded.
//! - A popped message is *in flight* until it is acknowledged or *requeued*, that is, replaced with
//!   a copy in a retry or dead-letter topic.
//! - A record is *filled in* when its queue offset, position and store host have been set. These
//!   fields are not final in the log, and every read sets them.

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod arriving;
mod clock;
mod error;
pub mod format;
mod index;
mod invariants;
mod machine;
mod persist;
mod read;
pub mod salvage;
pub mod space;
pub mod state;
#[cfg(feature = "testing")]
pub mod test_level;

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::path::Path;
use std::sync::Arc;

#[cfg(test)]
use bytes::Bytes;
use quorumlog_protocol::access::Users;
use quorumlog_protocol::filter::Filter;
use quorumlog_raft::{Level, LogReader};
use quorumlog_runtime::env::{Env, WriterMode};
use tokio::sync::watch;

pub use self::format::command::{
    Command, CommandOutcome, NodeInfo, PlacementChange, SettingsSource, SubscriptionGroupConfig,
    TopicConfig,
};
pub use self::format::entry::{Deduplication, EntryBuilder, WriteOutcome, begin_epoch_payload};
pub use self::format::pending::{PendingMessage, TimerKind, abandoned_destination};
pub use self::format::unit::trim_position;
pub use self::format::write_id::{Deadline, ForwardedId, Numbered, OPEN_NUMBERS_MAX, WriteId};
pub use self::index::key_item::KeyKind;
use self::persist::checkpointer::Checkpointer;
pub use self::persist::files::{read_file, replace_file};
use self::persist::log_bytes::LogBytes;
use self::persist::route_cache::{CachedRoutes, RouteCache};
use self::persist::shared::Shared;
pub use self::read::Request as ReadRequest;
pub use self::read::ages::SearchHint;
pub use self::read::dead_letters::{KeptLetters, LetterRule};
pub use self::read::expiry::{ExpiryGoal, expiry_commands};
pub use self::read::handle::{Attempt, Need, ReadLimits, ReadOutcome, Store, Wait};
pub use self::read::key_lookup::{KeyQuery, KeySearch};
pub use self::read::pending::DueTimer;
pub use self::read::pops::DueRetries;
pub use self::read::progress::MessageProgress;
pub use self::read::rebuild::{QueueEnd, queue_ends};
pub use self::read::run_builder::RunBuilder;
pub use self::read::stats::QueueLag;
pub use self::read::trim::PendingQueue;
pub use self::read::unread::{Due, ExpiryRule, Floors, Holder, Overtaken, Survey, TrimPlan};
pub use self::state::pending::PendingBytes;
pub use self::state::pending::transactions::checks::CheckQueue;
pub use self::state::pending::transactions::endings::Ending;
pub use self::state::pending::transactions::{Half, Producers, Stage, TransactionScope};
pub use self::state::settings::READER_BEGINNINGS;
pub use arriving::MessageArrivingListener;
pub use clock::ClockState;
pub use error::{StoreError, Unsupported};
pub use machine::Machine;

impl Store {
    /// Restores the newest usable checkpoint, and returns the read handle and the state machine
    /// that continues from that checkpoint.
    ///
    /// The store creates `checkpoint/` and `tables/` (the route cache) in the data directory `dir`.
    /// With [`WriterMode::Task`] it uses no background thread and no route cache.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Io`] if the directory is unusable, or if the start of the log was
    /// purged and its snapshot cannot be read. Returns [`StoreError::Unsupported`] for a checkpoint
    /// of a format that this node does not read.
    pub fn open(dir: &Path, env: &Env, log: LogReader) -> Result<(Store, Machine), StoreError> {
        Store::open_over(dir, env, Arc::new(log))
    }

    fn open_over(
        dir: &Path,
        env: &Env,
        log: Arc<dyn LogBytes>,
    ) -> Result<(Store, Machine), StoreError> {
        let checkpoints = dir.join("checkpoint");
        let mut state = persist::restore::restore(&*env.files, &*log, &checkpoints)
            .map_err(StoreError::io(dir))?;
        state.recover_losses();
        #[cfg(feature = "testing")]
        state.level_max.replace(log.level_max());
        let (route_cache, cached_routes) = match env.writer {
            WriterMode::Thread => RouteCache::open(dir),
            WriterMode::Task => (None, CachedRoutes::default()),
        };
        if route_cache.is_some() && state.mark.is_some() {
            state.changes = state::changes::Changes::all();
        }
        let shared = Shared::new(state, log, env, checkpoints, cached_routes);
        let shared = Arc::new(shared);
        let checkpointer = Checkpointer::start(shared.clone(), route_cache, env.writer)
            .map_err(StoreError::io(dir))?;
        let machine = Machine::new(shared.clone(), checkpointer);
        Ok((Store { shared }, machine))
    }

    /// Sets the listener for new messages. Call this before the Raft group starts.
    ///
    /// # Panics
    ///
    /// Panics if a listener is already set.
    pub fn set_arriving_listener(&self, listener: Arc<dyn MessageArrivingListener>) {
        let first = self.shared.arrivals.set(listener).is_ok();
        assert!(first, "the listener for new messages is already set");
    }

    /// Fault injection: applies a command on this node only, without the log.
    #[cfg(feature = "sabotage")]
    pub fn apply_locally(&self, command: Command) {
        let mut state = self.shared.write();
        state.command(command);
    }

    /// Returns the configuration of a topic, or `None` if the topic does not exist.
    pub fn topic(&self, name: &str) -> Option<TopicConfig> {
        let state = self.shared.read();
        Some(state.topics.by_name(name)?.config.clone())
    }

    /// Returns all topics, sorted by name.
    pub fn topics(&self) -> Vec<TopicConfig> {
        let config = |topic: &state::Topic| topic.config.clone();
        let mut topics: Vec<_> = self.shared.read().topics.iter().map(config).collect();
        // Sorting takes longest, so it must not block apply.
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        topics
    }

    /// Returns the number of the next topic that is created. The numbers only rise.
    pub fn topics_created(&self) -> u64 {
        self.shared.read().metadata.next_incarnation
    }

    /// Returns the topics that were created with these [numbers](Store::topics_created).
    pub fn topics_created_as(&self, numbers: std::ops::Range<u64>) -> Vec<TopicConfig> {
        let state = self.shared.read();
        let new = state
            .topics
            .iter()
            .filter(|topic| numbers.contains(&topic.incarnation));
        new.map(|topic| topic.config.clone()).collect()
    }

    /// Returns the names of all topics, sorted.
    pub fn topic_names(&self) -> Vec<String> {
        let name = |topic: &state::Topic| topic.config.name.clone();
        let mut names: Vec<_> = self.shared.read().topics.iter().map(name).collect();
        names.sort_unstable();
        names
    }

    /// Returns the configuration of a subscription group, or `None` if the group does not exist.
    pub fn group(&self, name: &str) -> Option<SubscriptionGroupConfig> {
        self.shared.read().metadata.groups.get(name).cloned()
    }

    /// Returns all subscription groups, sorted by name.
    pub fn groups(&self) -> Vec<SubscriptionGroupConfig> {
        let groups = &self.shared.read().metadata.groups;
        groups.values().cloned().collect()
    }

    /// Returns the latest announcement of each node, sorted by node id.
    pub fn nodes(&self) -> Vec<NodeInfo> {
        let nodes = &self.shared.read().metadata.nodes;
        nodes.values().cloned().collect()
    }

    /// Returns the recent changes of durability settings and run-time configuration, oldest first.
    /// Each line has the time, the origin, the key, and the old and new values.
    pub fn setting_changes(&self) -> Vec<String> {
        let state = self.shared.read();
        let records = state.metadata.setting_changes.iter();
        records.map(ToString::to_string).collect()
    }

    /// Returns the group's format level at the last applied entry. A command may be proposed only
    /// if [`Command::level`] is not higher.
    pub fn format_level(&self) -> Level {
        self.shared.read().level
    }

    /// Returns a checksum of the replicated state. It is equal on replicas that have applied the
    /// same entries. The cost grows with the size of the state.
    pub fn digest(&self) -> u32 {
        persist::checkpoint::digest(&self.shared.read())
    }

    /// Returns the latest values of [`Store::digest`] by entry index. All replicas choose the same
    /// entries, about one in a minute.
    pub fn recent_digests(&self) -> BTreeMap<u64, u32> {
        self.shared.digests.lock().clone()
    }

    /// Returns the offset that a consumer group has committed in a queue, if any.
    pub fn consumer_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        let state = self.shared.read();
        let topics = state.metadata.offsets.get(group)?;
        topics.get(topic)?.get(&queue).copied()
    }

    /// Returns the target of an offset reset that the group's consumer has not reached yet, and
    /// whether the consumer has been notified of the reset.
    pub fn pending_reset(&self, group: &str, topic: &str, queue: i32) -> Option<(i64, bool)> {
        self.shared.read().pending_reset(group, topic, queue)
    }

    /// Returns the queues whose locks `client` holds in `group`, including expired locks.
    pub fn locked_by(&self, group: &str, client: &str) -> Vec<format::command::QueueId> {
        let state = self.shared.read();
        let locks = state.metadata.locks.get(group).into_iter().flatten();
        let held = locks.filter(|(_, lock)| *lock.client == *client);
        held.map(|(queue, _)| queue.clone()).collect()
    }

    /// Returns whether any member of `group` holds a queue lock that is unexpired at `now_ms`.
    pub fn holds_locks(&self, group: &str, now_ms: i64) -> bool {
        let state = self.shared.read();
        let mut locks = state.metadata.locks.get(group).into_iter().flatten();
        locks.any(|(_, lock)| !state::apply_command::expired(lock, now_ms))
    }

    /// Returns the client that holds a queue lock, and the log time of the last renewal.
    pub fn lock_holder(&self, group: &str, topic: &str, queue: i32) -> Option<(String, i64)> {
        let queue = format::command::QueueId {
            topic: topic.to_string(),
            queue,
        };
        let state = self.shared.read();
        let lock = state.metadata.locks.get(group)?.get(&queue)?;
        Some((lock.client.to_string(), lock.renewed_ms))
    }

    /// Returns the offset at which a consumer continues if it asks for an `offset` beyond the end
    /// of the queue after an offset epoch has begun. Returns `None` in all other cases.
    pub fn resume_offset(&self, group: &str, topic: &str, queue: i32, offset: i64) -> Option<i64> {
        let state = self.shared.read();
        state.resume_offset(group, topic, queue, offset)
    }

    /// Returns the id of a node's open session, if any.
    pub fn session_of(&self, node: u64) -> Option<u64> {
        self.shared.read().metadata.sessions.open_of(node)
    }

    /// Returns the users at the last applied entry. The receiver is notified of each change.
    pub fn users(&self) -> watch::Receiver<Arc<Users>> {
        self.shared.users.subscribe()
    }

    /// Returns the clocks at the last applied entry.
    pub fn clock(&self) -> ClockState {
        *self.shared.clock.lock()
    }

    /// Returns the index of the last applied entry, or 0 if there is none.
    ///
    /// No earlier read from this store reflects a later entry. The applied index that Raft reports
    /// may lag behind this value.
    pub fn applied_index(&self) -> u64 {
        let state = self.shared.read();
        state.mark.as_ref().map_or(0, |mark| mark.id.index)
    }

    /// Returns the term of the last applied entry, and the position after it.
    pub fn applied_term_and_end(&self) -> (u64, u64) {
        let state = self.shared.read();
        state
            .mark
            .as_ref()
            .map_or((0, 0), |mark| (mark.id.term, mark.end))
    }

    /// Returns whether retention has deleted no message of the queue yet.
    pub fn is_untrimmed(&self, topic: &str, queue: i32) -> bool {
        let state = self.shared.read();
        let queue = state.queue(topic, queue);
        queue.is_none_or(|queue| queue.min == queue.begin)
    }

    /// Returns the first offset of a queue and the offset that its next message will get, or `None`
    /// if the queue never held a message.
    pub fn queue_bounds(&self, topic: &str, queue: i32) -> Option<(i64, i64)> {
        let state = self.shared.read();
        let queue = state.queue(topic, queue)?;
        Some((queue.min, queue.next()))
    }

    /// Returns the queue offset of the next message to deliver in a delay level. Levels start at 1.
    pub fn delay_progress(&self, level: u32) -> i64 {
        self.shared.read().next_delivery(level)
    }

    /// Reads the messages of a queue that match `filter`, starting at offset `from`. `store_host`
    /// is written into the returned records. May block on disk I/O.
    ///
    /// One call examines about 4,096 messages at most, or 1 MiB with an SQL92 filter. The caller
    /// continues from the returned `next` offset.
    ///
    /// # Errors
    ///
    /// Fails if the log or an index cannot be read, or if a record is damaged.
    pub fn read(
        &self,
        topic: &str,
        queue: i32,
        from: i64,
        limits: ReadLimits,
        filter: &Filter,
        store_host: SocketAddrV4,
    ) -> Result<ReadOutcome, StoreError> {
        let attempt = self.shared.read_queue(&read::Request {
            topic,
            queue,
            from,
            limits,
            filter,
            store_host,
            wait: Wait::Yes,
            allowance: usize::MAX,
        })?;
        Ok(attempt.expect("the read may block, and has unlimited memory"))
    }

    /// Like [`Store::read`], but returns the need for the disk or for memory instead of meeting it.
    ///
    /// # Errors
    ///
    /// Fails as [`Store::read`] does.
    pub fn read_queue(&self, request: &ReadRequest<'_>) -> Result<Attempt, StoreError> {
        self.shared.read_queue(request)
    }

    /// Returns the newest filled-in records that match a key query, in log order. A pending message
    /// is returned as it is stored in its system topic. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::TooManyKeys`] if the search limit is reached without a match. Also
    /// fails if the log or an index cannot be read, or if `is_cancelled` returns `true`.
    #[cfg(test)]
    pub fn messages_by_key(
        &self,
        query: &KeyQuery,
        store_host: SocketAddrV4,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<Bytes>, StoreError> {
        let mut search = KeySearch::new(query.clone(), store_host);
        search.finish(self, is_cancelled)?;
        search.messages()
    }

    /// Returns the number of log bytes between the message at `offset` and the end of the applied
    /// log. Never blocks, so the result is an estimate if the message's index entry is not in
    /// memory.
    pub fn bytes_behind(&self, topic: &str, queue: i32, offset: i64) -> Option<u64> {
        self.shared.bytes_behind(topic, queue, offset)
    }

    /// Returns the topics that the route cache held when the store was opened. They serve route
    /// requests until the log has been replayed. Empty if the cache was missing or unreadable.
    pub fn cached_topics(&self) -> &[TopicConfig] {
        &self.shared.cached_routes.topics
    }

    /// Returns the node announcements that the route cache held when the store was opened.
    pub fn cached_nodes(&self) -> &[NodeInfo] {
        &self.shared.cached_routes.nodes
    }
}

#[cfg(test)]
mod tests;
