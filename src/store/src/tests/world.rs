//! Test fixtures: a node with an in-memory log and files, and a message builder.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::message::{NewRecord, push_property};
use quorumlog_raft::StateMachine;
use quorumlog_runtime::env::faulty::FaultyFiles;
use quorumlog_runtime::env::{Env, Files, WriterMode};

use super::fake_log::FakeLog;
use crate::format::entry;
use crate::persist::checkpoint;
use crate::{Deduplication, *};

pub const HOST: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), 10911);

/// A node: its log, its files, and the store over them.
pub struct Node {
    /// The timestamp of the next entries, in Unix milliseconds.
    pub now_ms: i64,
    pub log: FakeLog,
    pub files: Arc<FaultyFiles>,
    pub store: Store,
    pub machine: Machine,
}

impl Node {
    pub fn new(segment_bytes: u64) -> Node {
        Node::open(FakeLog::new(segment_bytes), Arc::default())
    }

    pub fn with_topics(segment_bytes: u64, names: &[&str], queues: u32) -> Node {
        let mut node = Node::new(segment_bytes);
        for name in names {
            node.command(Command::PutTopic(topic(name, queues)));
        }
        node
    }

    /// Opens the store and replays the log from where it was restored.
    pub fn open(log: FakeLog, files: Arc<FaultyFiles>) -> Node {
        let env = Env {
            files: files.clone(),
            writer: WriterMode::Task,
            ..Env::real()
        };
        let opened = Store::open_over(Path::new("/node"), &env, Arc::new(log.clone()));
        let (store, mut machine) = opened.unwrap();
        let from = machine.restored().map_or(0, |mark| mark.id.index + 1);
        for number in from as usize..log.entries() {
            machine.apply(&log.committed(number));
        }
        Node {
            now_ms: store.clock().log_time_ms,
            log,
            files,
            store,
            machine,
        }
    }

    pub fn restart(self) -> Node {
        let Node { log, files, .. } = self;
        Node::open(log, files)
    }

    /// Returns the sorted paths of the checkpoint and index files whose names end in `suffix`.
    pub fn paths(&self, suffix: &str) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for dir in [Path::new("/node/checkpoint"), &self.log.dir] {
            let names = self.files.list(dir).unwrap().into_iter();
            paths.extend(
                names
                    .filter(|name| name.ends_with(suffix))
                    .map(|name| dir.join(name)),
            );
        }
        paths.sort();
        paths
    }

    pub fn file_bytes(&self, path: &Path) -> Vec<u8> {
        self.files.bytes(path).unwrap()
    }

    /// Flips one bit of the byte at `at` modulo the file's length.
    pub fn flip_bit(&self, path: &Path, at: usize) {
        let mut bytes = self.file_bytes(path);
        let at = at % bytes.len();
        bytes[at] ^= 1;
        self.files.put(path, bytes);
    }

    /// Truncates a file to `length` modulo its current length.
    pub fn truncate_file(&self, path: &Path, length: usize) {
        let mut bytes = self.file_bytes(path);
        bytes.truncate(length % bytes.len());
        self.files.put(path, bytes);
    }

    pub fn commit(&mut self, build: impl FnOnce(&mut EntryBuilder)) -> Vec<WriteOutcome> {
        let mut builder = EntryBuilder::new();
        builder.set_timestamp(self.now_ms);
        build(&mut builder);
        let entry = self.log.append(builder.take());
        entry::decode_outcomes(&self.machine.apply(&entry)).unwrap()
    }

    pub fn command(&mut self, command: Command) -> CommandOutcome {
        let outcomes = self.commit(|builder| builder.push_command(&command));
        match outcomes.as_slice() {
            [WriteOutcome::Command(outcome)] => outcome.clone(),
            other => panic!("{other:?}"),
        }
    }

    pub fn delete_topic(&mut self, name: &str) {
        self.command(Command::DeleteTopic { name: name.into() });
    }

    pub fn commit_offset(
        &mut self,
        group: &str,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> CommandOutcome {
        self.command(Command::CommitOffset {
            group: group.into(),
            topic: topic.into(),
            queue,
            offset,
        })
    }

    pub fn message_at(&self, position: u64) -> Option<Bytes> {
        self.store.message_at(position, HOST).unwrap()
    }

    pub fn send(&mut self, message: &Message) -> WriteOutcome {
        let mut outcomes = self.commit(|builder| message.push(builder));
        assert_eq!(outcomes.len(), 1);
        outcomes.remove(0)
    }

    pub fn read(&self, topic: &str, queue: i32, from: i64) -> ReadOutcome {
        self.read_limited(topic, queue, from, limits(32, 256 * 1024), &Filter::All)
    }

    pub fn read_limited(
        &self,
        topic: &str,
        queue: i32,
        from: i64,
        limits: ReadLimits,
        filter: &Filter,
    ) -> ReadOutcome {
        self.store
            .read(topic, queue, from, limits, filter, HOST)
            .unwrap()
    }

    /// Reads all records of a queue, in several steps.
    pub fn read_all(&self, topic: &str, queue: i32) -> Vec<Bytes> {
        let mut all = Vec::new();
        let mut from = self
            .store
            .queue_bounds(topic, queue)
            .map_or(0, |(min, _)| min);
        loop {
            match self.read(topic, queue, from) {
                ReadOutcome::Found { records, next, .. } => {
                    let mut rest = records;
                    while !rest.is_empty() {
                        let size = u32::from_be_bytes(*rest.first_chunk().unwrap());
                        all.push(rest.split_to(size as usize));
                    }
                    from = next;
                }
                ReadOutcome::NoneMatched { next, .. } if next > from => from = next,
                ReadOutcome::AtEnd { .. } | ReadOutcome::Empty => return all,
                other => panic!("{topic}/{queue} at {from}: {other:?}"),
            }
        }
    }

    /// Encodes the state as a checkpoint.
    pub fn state_bytes(&self) -> Vec<u8> {
        let state = self.store.shared.read();
        checkpoint::with_keys(&checkpoint::encode(&state), &state.window.slots_from(0)).into()
    }
}

/// Describes one send operation.
#[derive(Clone, Debug)]
pub struct Message {
    pub topic: String,
    pub queue: i32,
    pub key: Option<String>,
    /// The client's address.
    pub sender: SocketAddrV4,
    pub tag: Option<String>,
    /// The value of the `KEYS` property.
    pub keys: Option<String>,
    pub properties: Vec<u8>,
    pub body: Vec<u8>,
    pub store_ms: i64,
    /// Number of records in the send. They differ only in a number appended to the body.
    pub records: usize,
    pub deduplicate: Deduplication,
    pub id: Option<Numbered>,
}

impl Message {
    pub fn new(topic: &str, queue: i32, body: &str) -> Message {
        Message {
            topic: topic.to_string(),
            queue,
            key: None,
            sender: SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 9), 4000),
            tag: None,
            keys: None,
            properties: Vec::new(),
            body: body.as_bytes().to_vec(),
            store_ms: 1_000,
            records: 1,
            deduplicate: Deduplication::ByContent,
            id: None,
        }
    }

    pub fn key(mut self, key: &str) -> Message {
        self.key = Some(key.to_string());
        self
    }

    pub fn tag(mut self, tag: &str) -> Message {
        self.tag = Some(tag.to_string());
        self
    }

    pub fn keys(mut self, keys: &str) -> Message {
        self.keys = Some(keys.to_string());
        self
    }

    /// Sets the destination topic of a pending message.
    pub fn real_topic(self, topic: &str) -> Message {
        self.property("REAL_TOPIC", topic)
    }

    pub fn property(mut self, name: &str, value: impl ToString) -> Message {
        push_property(&mut self.properties, name, &value.to_string());
        self
    }

    pub fn at(mut self, store_ms: i64) -> Message {
        self.store_ms = store_ms;
        self
    }

    pub fn numbered(mut self, id: Numbered) -> Message {
        self.id = Some(id);
        self
    }

    pub fn batch(mut self, records: usize) -> Message {
        self.records = records;
        self
    }

    /// Returns the body of the record with the given index.
    pub fn body_of(&self, record: usize) -> Vec<u8> {
        let mut body = self.body.clone();
        if record > 0 {
            body.extend_from_slice(format!("#{record}").as_bytes());
        }
        body
    }

    pub fn push(&self, builder: &mut EntryBuilder) {
        self.with_records(|records| {
            (builder.prefix(self.id.as_ref(), &[])).push_send(records, self.deduplicate);
        });
    }

    pub fn push_delivery(&self, builder: &mut EntryBuilder, level: u32, offset: i64) {
        self.with_records(|records| {
            builder.push_delivery(PendingMessage::Delayed { level, offset }, 0, &records[0])
        });
    }

    pub fn with_records(&self, use_them: impl FnOnce(&[NewRecord<'_>])) {
        let mut properties = self.properties.clone();
        for (name, value) in [
            ("UNIQ_KEY", &self.key),
            ("TAGS", &self.tag),
            ("KEYS", &self.keys),
        ] {
            if let Some(value) = value {
                push_property(&mut properties, name, value);
            }
        }
        let bodies: Vec<Vec<u8>> = (0..self.records)
            .map(|number| self.body_of(number))
            .collect();
        let records: Vec<NewRecord<'_>> = bodies
            .iter()
            .map(|body| NewRecord {
                topic: &self.topic,
                queue_id: self.queue,
                born_ms: 1,
                born_host: self.sender,
                store_ms: self.store_ms,
                body,
                properties: &properties,
                ..NewRecord::sample()
            })
            .collect();
        use_them(&records);
    }
}

pub fn topic(name: &str, queues: u32) -> TopicConfig {
    TopicConfig::plain(name, queues, 6)
}

pub const fn limits(messages_max: usize, bytes_max: usize) -> ReadLimits {
    ReadLimits {
        messages_max,
        bytes_max,
    }
}

/// Returns the offset, position and duplicate flag of a send that must have been stored.
pub fn stored(outcome: WriteOutcome) -> (i64, u64, bool) {
    match outcome {
        WriteOutcome::Stored {
            queue_offset,
            position,
            duplicate,
            ..
        } => (queue_offset, position, duplicate),
        other => panic!("not stored: {other:?}"),
    }
}
