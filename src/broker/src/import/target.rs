//! Writes the new data directory.
//!
//! The import appends ordinary log entries and applies each of them to a real state machine. That
//! confirms the offset of every message, and leaves the indexes and checkpoints for a quick start.

use quorumlog_config::{BrokerRole, Config, MembershipConfig};
use quorumlog_protocol::message::NewRecord;
use quorumlog_raft::offline::NewLog;
use quorumlog_raft::{RaftConfig, StateMachine};
use quorumlog_runtime::env::Env;
use quorumlog_store::format::entry::decode_outcomes;
use quorumlog_store::space::{BYTES_PER_MESSAGE, Demand};
use quorumlog_store::{
    Command, CommandOutcome, Deduplication, EntryBuilder, Machine, Store, StoreError, WriteOutcome,
    trim_position,
};
use tokio::runtime::{Builder, Runtime};

use super::error::{Findings, ImportError};
use super::report::{Progress, QueueReport};

/// The payload size at which an entry is complete, in bytes.
const ENTRY_BYTES: usize = 256 << 10;
/// The longest log time that one entry covers, in milliseconds.
const ENTRY_SPAN_MS: i64 = 60_000;

/// A consumer of the operations of an import.
pub(crate) trait Sink {
    /// Advances log time to `time_ms`, unless it is already later.
    fn advance(&mut self, _time_ms: i64) -> Result<(), ImportError> {
        Ok(())
    }

    /// Adds a command, which must take full effect.
    fn command(&mut self, _command: Command) -> Result<(), ImportError> {
        Ok(())
    }

    /// Adds a message, which must be stored. With `offset`, it must get that queue offset.
    fn message(
        &mut self,
        _record: &NewRecord<'_>,
        _offset: Option<i64>,
    ) -> Result<(), ImportError> {
        Ok(())
    }
}

/// The sink of a dry run, which discards all operations.
pub(super) struct Discard;

impl Sink for Discard {}

/// A data directory that is being written. No node can start with it before [`Target::finish`].
pub(crate) struct Target {
    store: Store,
    machine: Machine,
    log: NewLog,
    runtime: Runtime,
    entry: EntryBuilder,
    /// The required queue offset, if any, of each operation in `entry`.
    offsets: Vec<Option<i64>>,
    /// The log time of `entry`.
    entry_ms: i64,
    /// The log time of the next entry.
    latest_ms: i64,
    /// Total length of all appended payloads.
    bytes: u64,
}

impl Target {
    pub fn create(config: &Config, env: &Env) -> Result<Target, ImportError> {
        Target::create_in(&new_group(config, env), None, config, env)
    }

    /// Starts the log of a new generation of `group`, which `replaces` the log with that id.
    pub fn create_in(
        group: &MembershipConfig,
        replaces: Option<quorumlog_raft::Stamp>,
        config: &Config,
        env: &Env,
    ) -> Result<Target, ImportError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| ImportError::Failed(error.to_string()))?;
        let raft = RaftConfig {
            segment_bytes: config.segment_bytes,
            trim_position,
            ..RaftConfig::voter(&group.name, group.node, &group.peers, "", &config.dir)
        };
        let log = runtime.block_on(NewLog::create(raft, replaces, env))?;
        let (store, machine) = Store::open(&config.dir, env, log.reader())?;
        Ok(Target {
            store,
            machine,
            log,
            runtime,
            entry: EntryBuilder::new(),
            offsets: Vec::new(),
            entry_ms: 0,
            latest_ms: 0,
            bytes: 0,
        })
    }

    /// Raises the format level of a log that has no operations yet.
    pub fn raise_level(&mut self, level: quorumlog_raft::Level) -> Result<(), ImportError> {
        if level == quorumlog_raft::Level::FIRST {
            return Ok(());
        }
        self.log.set_level(level);
        self.begin_segment()
    }

    /// Starts a segment. The next entry has the latest log time.
    pub fn begin_segment(&mut self) -> Result<(), ImportError> {
        self.append()?;
        let entry = self.runtime.block_on(self.log.begin_segment())?;
        self.machine.advance(&entry);
        Ok(())
    }

    fn added(&mut self, offset: Option<i64>) -> Result<(), ImportError> {
        self.offsets.push(offset);
        if self.entry.len() < ENTRY_BYTES {
            return Ok(());
        }
        self.append()
    }

    /// Appends and applies the current entry, and checks its outcomes.
    fn append(&mut self) -> Result<(), ImportError> {
        let payload = self.entry.take();
        self.entry_ms = self.latest_ms;
        self.entry.set_timestamp(self.entry_ms);
        if payload.is_empty() {
            return Ok(());
        }
        self.bytes += payload.len() as u64;
        let entry = self.runtime.block_on(self.log.append(payload))?;
        let outcomes = decode_outcomes(&self.machine.apply(&entry));
        let outcomes = outcomes.map_err(|error| ImportError::Failed(error.to_string()))?;
        for (outcome, offset) in outcomes.iter().zip(self.offsets.drain(..)) {
            let is_expected = match outcome {
                WriteOutcome::Stored { queue_offset, .. } => {
                    offset.is_none_or(|offset| offset == *queue_offset)
                }
                WriteOutcome::Command(CommandOutcome::Popped(all)) => !all.contains(&None),
                other => *other == WriteOutcome::Command(CommandOutcome::Done),
            };
            if !is_expected {
                let what = format!("entry {} had the outcome {outcome:?}", entry.id);
                return Err(ImportError::Failed(what));
            }
        }
        Ok(())
    }

    /// Ends the log at the time `now_ms`, reads it back, fills in the new range of each queue, and
    /// lets a node start.
    pub fn finish(
        mut self,
        now_ms: i64,
        queues: &mut [QueueReport],
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), ImportError> {
        self.advance(now_ms)?;
        self.append()?;
        self.command(Command::Noop)?;
        self.append()?;
        self.runtime.block_on(self.log.flush())?;
        self.verify_log(progress)?;
        queues
            .iter_mut()
            .try_for_each(|queue| self.verify_queue(queue))?;
        // This waits for the last index and checkpoint files.
        drop(self.machine);
        Ok(self.runtime.block_on(self.log.finish())?)
    }

    /// Reads all entries from the segment files, and verifies their checksums.
    fn verify_log(&self, progress: &mut dyn FnMut(Progress)) -> Result<(), ImportError> {
        let (reader, total, mut done) = (self.log.reader(), self.bytes, 0);
        for (first, end) in reader.segments() {
            let scanned = reader.scan(first, end, &mut |entry| {
                done += entry.payload.len() as u64;
                progress(Progress {
                    is_verifying: true,
                    done,
                    total,
                });
            });
            scanned.map_err(StoreError::from)?;
        }
        if done != total {
            let what = format!("{done} of {total} bytes were read back");
            return Err(ImportError::Failed(what));
        }
        Ok(())
    }

    /// Compares the range of a queue, and reads its first and last message through the indexes.
    fn verify_queue(&self, queue: &mut QueueReport) -> Result<(), ImportError> {
        let (topic, (first, end)) = (&queue.new_topic, queue.old);
        queue.new = self.store.queue_bounds(topic, queue.queue);
        let has = |offset| self.store.store_time(topic, queue.queue, offset);
        let is_readable = first == end || (has(first)?.is_some() && has(end - 1)?.is_some());
        if queue.new != Some(queue.old) || !is_readable {
            return Err(ImportError::Failed(format!("a queue differs: {queue:?}")));
        }
        Ok(())
    }
}

impl Sink for Target {
    fn advance(&mut self, time_ms: i64) -> Result<(), ImportError> {
        self.latest_ms = self.latest_ms.max(time_ms);
        if self.latest_ms - self.entry_ms > ENTRY_SPAN_MS {
            self.append()?;
        }
        Ok(())
    }

    fn command(&mut self, command: Command) -> Result<(), ImportError> {
        self.entry.push_command(&command);
        self.added(None)
    }

    fn message(&mut self, record: &NewRecord<'_>, offset: Option<i64>) -> Result<(), ImportError> {
        self.entry
            .push_send(std::slice::from_ref(record), Deduplication::Off);
        self.added(offset)
    }
}

/// Checks that the node `config` can take `messages` messages with `bytes` bytes of records.
pub(super) fn check(config: &Config, env: &Env, size: (u64, u64), findings: &mut Findings) {
    if !matches!(config.role, None | Some(BrokerRole::Master)) {
        findings.obstacles.push(ImportError::NotAVoter);
    }
    let vacant = NewLog::check_vacant(&*env.files, &config.dir);
    findings.keep(vacant.map_err(ImportError::from));
    let (messages, bytes) = size;
    let bytes = bytes.saturating_add(messages.saturating_mul(BYTES_PER_MESSAGE));
    if config.retention.bytes.is_some_and(|kept| kept < bytes) {
        let warning = "the store exceeds fileReservedBytes, so its oldest messages will be deleted";
        findings.warn(warning.to_string());
    }
    let enough = Demand::of_log(config, bytes).check(&*env.files, &config.dir, Some(config));
    findings.keep(enough.map_err(ImportError::from));
}

/// Returns the group that the first start of the node `config` would create.
pub(crate) fn new_group(config: &Config, env: &Env) -> MembershipConfig {
    let group = &config.group;
    if config.role != Some(BrokerRole::Master) {
        return group.clone();
    }
    // A master's file names no group.
    let name = format!("{}.{}", config.broker_name, env.clock.wall_ms());
    MembershipConfig::single_node(&name, 1, group.peers[&group.node].clone())
}
