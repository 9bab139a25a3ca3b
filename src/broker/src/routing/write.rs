//! The writes that handlers prepare and the proposer appends to the log.

use bytes::Bytes;
use compact_str::CompactString;
use quorumlog_protocol::message::{NewRecord, Record};
use quorumlog_protocol::names;
use quorumlog_store::format::pop::{Expected, Requeue};
use quorumlog_store::{Command, Deduplication, EntryBuilder, Numbered, PendingMessage};
use smallvec::SmallVec;

use quorumlog_raft::WriteKind;

/// A prepared write. It is kept until its outcome is known.
pub(crate) struct Write {
    /// Commands that create missing topics and groups. They are part of the operation of `change`.
    pub first: Vec<Command>,
    /// The change to the replicated state.
    pub change: Change,
    /// The disk space class of the write.
    pub kind: WriteKind,
    /// Whether the acknowledgement policy applies to the write.
    pub waits: bool,
    /// Whether the change would leave the applied state as it is. An idle leader does not log it.
    pub is_redundant: bool,
    /// Values whose destructors run when the outcome of the write is known.
    pub guards: Vec<Guard>,
    /// The transaction that the write ends. Metrics count it once the write is applied.
    pub ends: Option<Box<TransactionEnd>>,
    /// Called once the write has stored its message.
    pub on_stored: Option<Box<dyn FnOnce() + Send>>,
}

/// A value that a write holds until its outcome is known, such as its share of a limit.
pub(crate) type Guard = Box<dyn Send>;

/// The labels of the metrics for a committed or rolled back transaction.
pub(crate) struct TransactionEnd {
    /// Whether the transaction is committed rather than rolled back.
    pub commits: bool,
    /// The real topic of the half message.
    pub topic: String,
    /// The age of the half message, in ms.
    pub age_ms: i64,
}

/// A change to the replicated state.
pub(crate) enum Change {
    /// The messages of a send.
    Messages(Messages),
    /// A pending message, its record length, and the copy that replaces it.
    Delivery {
        pending: PendingMessage,
        bytes: u32,
        copy: Messages,
    },
    /// A popped message, and the copy that replaces it in a retry or dead-letter topic.
    Requeue(Box<Requeue>, Messages),
    /// A command that changes the replicated metadata.
    Command(Command),
    /// No change. `waits` states whether the acknowledgement policy applies.
    Empty { waits: bool },
}

/// The messages of one request. They all go to the same queue.
pub(crate) struct Messages {
    /// The topic that stores the messages. For a pending message this is a system topic.
    pub topic: CompactString,
    /// The record fields that all messages share. Its topic, flag, properties and body are unused.
    pub common: NewRecord<'static>,
    /// The individual messages of the send.
    pub each: SmallVec<Message, 1>,
    /// The way in which apply recognizes a retry and skips the duplicate.
    pub deduplicate: Deduplication,
    /// Whether the acknowledgement policy applies (the `WAIT` property).
    pub waits: bool,
}

/// The fields that differ between the messages of a batch.
pub(crate) struct Message {
    /// The application-defined flag.
    pub flag: i32,
    /// The encoded properties, as they will be stored.
    pub properties: Bytes,
    /// The message body.
    pub body: Bytes,
}

impl From<Change> for Write {
    fn from(change: Change) -> Write {
        Write {
            first: Vec::new(),
            kind: change.write_kind(),
            waits: change.waits(),
            change,
            is_redundant: false,
            guards: Vec::new(),
            ends: None,
            on_stored: None,
        }
    }
}

impl From<Command> for Write {
    fn from(command: Command) -> Write {
        Change::Command(command).into()
    }
}

impl Write {
    /// Appends the write to an entry, as one operation.
    pub fn encode(&self, attempt: Option<&Numbered>, entry: &mut EntryBuilder) {
        self.change.encode(entry.prefix(attempt, &self.first));
    }
}

/// Returns the disk space class of a command.
pub(crate) fn kind_of(command: &Command) -> WriteKind {
    match command {
        // A request that frees space needs the session of its node.
        Command::Trim { .. } | Command::OpenSession { .. } => WriteKind::Reclaim,
        Command::Expire(_) | Command::Free { .. } | Command::DeleteOffsets { .. } => {
            WriteKind::Reclaim
        }
        // Kept dead letters can hold the log, and so can the retry topic of a group.
        Command::PurgeDeadLetters { .. } | Command::DeleteTopic { .. } => WriteKind::Reclaim,
        // After a restart, retention waits until the clock has resumed.
        Command::ResumeClock { .. } => WriteKind::Reclaim,
        // An announcement can lower the retention limits that fill the disk.
        Command::AnnounceNode(_) => WriteKind::Reclaim,
        // The router has checked the space for a pop, which is larger for a group that holds the log.
        Command::Pop(..) | Command::ForwardedPop(..) | Command::EnsureOffsets { .. } => {
            WriteKind::Reclaim
        }
        _ => WriteKind::State,
    }
}

impl Change {
    fn write_kind(&self) -> WriteKind {
        match self {
            // Retention moves a pending message to free its segment, which must work on a full
            // disk.
            Change::Delivery { copy, .. } if names::is_pending_topic(&copy.topic) => {
                WriteKind::Reclaim
            }
            Change::Requeue(from, _) if from.is_eviction() => WriteKind::Reclaim,
            _ if self.moves_dead_letter() => WriteKind::Reclaim,
            Change::Empty { .. } => WriteKind::Reclaim,
            Change::Messages(_) | Change::Delivery { .. } | Change::Requeue(..) => {
                WriteKind::Messages
            }
            Change::Command(command) => kind_of(command),
        }
    }

    /// Returns whether retention copies a dead letter within its topic.
    pub fn moves_dead_letter(&self) -> bool {
        matches!(self, Change::Requeue(from, copy)
            if from.expected == Expected::DeadLetter && from.topic == copy.topic)
    }

    /// Returns the size of the bodies and properties of the change's messages, in bytes.
    pub fn body_bytes(&self) -> usize {
        match self {
            Change::Messages(messages)
            | Change::Delivery { copy: messages, .. }
            | Change::Requeue(_, messages) => messages.body_bytes(),
            Change::Command(_) | Change::Empty { .. } => 0,
        }
    }

    /// Returns whether the acknowledgement policy applies to the change.
    fn waits(&self) -> bool {
        match self {
            Change::Messages(Messages { waits, .. }) | Change::Empty { waits } => *waits,
            // A promoted slave that has the message but not its recall would deliver the message.
            Change::Command(Command::Recall { .. }) => true,
            _ => false,
        }
    }

    fn encode(&self, entry: &mut EntryBuilder) {
        match self {
            Change::Messages(messages) => {
                let records: SmallVec<NewRecord<'_>, 1> = messages.records().collect();
                entry.push_send(&records, messages.deduplicate);
            }
            Change::Delivery {
                pending,
                bytes,
                copy,
            } => {
                let record = copy.records().next().expect("a copy is one message");
                entry.push_delivery(*pending, *bytes, &record);
            }
            Change::Requeue(from, copy) => {
                entry.push_requeue(from, &copy.records().next().expect("a copy is one message"));
            }
            Change::Command(command) => entry.push_command(command),
            Change::Empty { .. } => entry.push_empty(),
        }
    }
}

impl Messages {
    /// Copies a stored message to another topic and queue, with new properties and store time.
    pub fn copy_of(
        message: &Bytes,
        topic: &str,
        queue: i32,
        properties: Vec<u8>,
        store_ms: i64,
    ) -> Messages {
        let record = Record::stored(message);
        Messages {
            topic: topic.into(),
            common: NewRecord {
                queue_id: queue,
                store_ms,
                ..record.fixed_fields()
            },
            each: SmallVec::from_iter([Message {
                flag: record.flag(),
                properties: properties.into(),
                body: message.slice_ref(record.body()),
            }]),
            deduplicate: Deduplication::Off,
            waits: false,
        }
    }

    /// Returns the size of all bodies and properties, in bytes.
    pub fn body_bytes(&self) -> usize {
        let each = self.each.iter();
        each.map(|message| message.body.len() + message.properties.len())
            .sum()
    }

    pub fn records(&self) -> impl ExactSizeIterator<Item = NewRecord<'_>> {
        self.each.iter().map(|message| NewRecord {
            topic: &self.topic,
            flag: message.flag,
            properties: &message.properties,
            body: &message.body,
            ..self.common
        })
    }
}
