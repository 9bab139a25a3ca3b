//! What a handler wants written into the log.

use bytes::Bytes;
use compact_str::CompactString;
use smallvec::SmallVec;

use quorumlog_raft::WriteKind;

use crate::protocol::message::{NewRecord, Record};
use crate::protocol::names;
use crate::store::{Command, EntryBuilder, PendingMessage, SendId};

/// A write as a handler makes it. Kept until its outcome is known: the reply is made from both.
pub struct Write {
    /// What must exist first. Each is a write of its own, and may be repeated.
    pub first: Vec<Command>,
    pub change: Change,
    /// A value whose destructor runs when the outcome of the write is known.
    pub guard: Option<Box<dyn Send>>,
    /// The transaction that the write ends. Metrics count it once the write is applied.
    pub ends: Option<Box<TransactionEnd>>,
}

/// The labels of the metrics for a committed or rolled back transaction.
pub struct TransactionEnd {
    /// Whether the transaction is committed.
    pub commits: bool,
    /// The real topic of the half message.
    pub topic: String,
    /// The age of the half message, in ms.
    pub age_ms: i64,
}

pub enum Change {
    Messages(Messages),
    /// A pending message, its record length, and the copy that replaces it.
    Delivery(PendingMessage, u32, Messages),
    Command(Command),
}

/// Messages of one request, all of one queue.
pub struct Messages {
    pub topic: CompactString,
    /// What they have in common; its texts and body are each message's own.
    pub common: NewRecord<'static>,
    pub each: SmallVec<[Message; 1]>,
    /// A repeated `UNIQ_KEY` means a retry.
    pub deduplicate: bool,
    /// The sender waits until as many replicas have them as the policy asks for.
    pub waits: bool,
    /// The queue that the client is told of: a delayed message's place in its level is none of its business.
    pub queue: i32,
    pub transaction_id: Option<String>,
}

/// What each message has for itself.
pub struct Message {
    pub flag: i32,
    pub properties: Bytes,
    pub body: Bytes,
}

impl From<Change> for Write {
    fn from(change: Change) -> Write {
        Write {
            first: Vec::new(),
            change,
            guard: None,
            ends: None,
        }
    }
}

impl From<Command> for Write {
    fn from(command: Command) -> Write {
        Change::Command(command).into()
    }
}

impl Change {
    pub fn write_kind(&self) -> WriteKind {
        match self {
            // It is moved so that a segment can go: a full disk needs that most.
            Change::Delivery(.., copy) if names::is_waiting_topic(&copy.topic) => WriteKind::State,
            Change::Messages(_) | Change::Delivery(..) => WriteKind::Messages,
            Change::Command(_) => WriteKind::State,
        }
    }

    /// Whether it waits for more replicas than a majority.
    pub fn waits(&self) -> bool {
        match self {
            Change::Messages(messages) => messages.waits,
            // A slave that has the message and not its recall would deliver it.
            Change::Command(Command::Recall(..)) => true,
            _ => false,
        }
    }

    /// `id`: of the request, if it has one.
    pub fn encode(&self, id: Option<&SendId>, entry: &mut EntryBuilder) {
        match self {
            Change::Messages(messages) => {
                let records: SmallVec<[NewRecord<'_>; 1]> = messages.records().collect();
                entry.push_send(&records, messages.deduplicate, id);
            }
            Change::Delivery(waiting, bytes, copy) => {
                entry.push_delivery(
                    *waiting,
                    *bytes,
                    &copy.records().next().expect("a copy is one message"),
                );
            }
            Change::Command(command) => entry.push_command(command),
        }
    }
}

impl Messages {
    /// A stored message once more, elsewhere and with other properties.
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
            deduplicate: false,
            waits: false,
            queue,
            transaction_id: None,
        }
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
