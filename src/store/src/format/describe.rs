//! Decodes and verifies entry payloads for offline log tools.

use quorumlog_protocol::message::Record;
use quorumlog_protocol::message::body_crc;
use quorumlog_raft::NodeName;
use quorumlog_runtime::crc::crc32c;

use super::command::Command;
use super::entry::RECORD_PREFIX_BYTES;
use super::pending::PendingMessage;
use super::unit::{EntryOp, EntryOpError, EntryOps, PlacedRecord};

/// One decoded operation of an entry payload.
#[derive(Clone, Debug)]
pub enum Described<'a> {
    /// The messages of one send request.
    Send(Vec<Record<'a>>),
    /// The delivery of a pending message.
    Delivery {
        /// The pending message that the delivery ends.
        pending: PendingMessage,
        /// The copy that is stored in place of the pending message.
        record: Record<'a>,
    },
    /// The copy of a popped message in a retry or dead-letter topic.
    Requeue(Record<'a>),
    /// A metadata change.
    Command(Command),
}

impl<'a> Described<'a> {
    /// Returns the message records of the operation.
    pub fn records(&self) -> &[Record<'a>] {
        match self {
            Described::Send(records) => records,
            Described::Delivery { record, .. } | Described::Requeue(record) => {
                std::slice::from_ref(record)
            }
            Described::Command(_) => &[],
        }
    }
}

/// Returns a one-line description of a command, without secrets.
pub fn command_text(command: &Command) -> String {
    match command {
        Command::Noop => "read barrier".to_string(),
        Command::ChangeUser { name, .. } => format!("change user {name}"),
        Command::BeginQueues { topic, .. } => format!("begin queues of {topic}"),
        Command::PutTopic(topic) => format!("put topic {}", topic.name),
        #[cfg(feature = "testing")]
        Command::PutLabeledTopic(topic, _) => format!("put labeled topic {}", topic.name),
        Command::EnsureTopic(topic) => format!("ensure topic {}", topic.name),
        Command::DeleteTopic { name } => format!("delete topic {name}"),
        Command::PutGroup(group) => format!("put group {}", group.name),
        Command::EnsureGroup(group) => format!("ensure group {}", group.name),
        Command::CommitOffset {
            group,
            topic,
            queue,
            offset,
        } => format!("commit {group} {topic}/{queue} at {offset}"),
        Command::OpenSession { node, .. } => format!("session of node {}", NodeName(*node)),
        Command::BeginEpoch { record, .. } => record.clone(),
        Command::Recall { offset, .. } => format!("recall timer {offset}"),
        Command::RollBack { id: offset, .. } => format!("roll back half message {offset}"),
        Command::PurgeDeadLetters { group, offsets } => {
            format!("purge {} dead letters of {group}", offsets.len())
        }
        Command::Undecided(id) => format!("transaction {id} is undecided"),
        Command::CheckHalves { halves, .. } => format!("check {} transactions", halves.len()),
        Command::EnsureOffsets { group, topic, .. } => {
            format!("initialise offsets {group} {topic}")
        }
        Command::Pop(pop, _) | Command::ForwardedPop(_, pop, _) => {
            format!("pop {} {}", pop.group, pop.topic)
        }
        Command::Acknowledge(receipts) => format!("acknowledge {} receipts", receipts.len()),
        Command::ChangeInvisibleTime { receipt, .. } => {
            format!("change invisible time {} {}", receipt.group, receipt.topic)
        }
        Command::Renew { receipts, .. } => format!("renew {} receipts", receipts.len()),
        Command::Release { group, .. } => format!("release the messages of a member of {group}"),
        Command::SwitchToPull { group, topic } => format!("switch to pull {group} {topic}"),
        Command::SetRequestMode { group, topic, .. } => format!("request mode {group} {topic}"),
        Command::Trim { position, mins } => {
            format!("trim before position {position}, {} queues", mins.len())
        }
        Command::Expire(topics) => {
            let queues: usize = topics.iter().map(|topic| topic.queues.len()).sum();
            format!("expire messages of {queues} queues")
        }
        Command::Free { position } => format!("free the log before position {position}"),
        Command::DeleteOffsets { group, topic } => format!("delete offsets of {group} in {topic}"),
        Command::ResumeClock { wall_offset_ms } => {
            format!("resume log time, wall time offset {wall_offset_ms} ms")
        }
        Command::StepClock { wall_offset_ms } => {
            format!("step wall time to offset {wall_offset_ms} ms")
        }
        Command::Lock { group, queues, .. } => format!("lock {} queues for {group}", queues.len()),
        Command::UnlockAll { group, .. } => format!("unlock the queues of a member of {group}"),
        Command::CommitPulled {
            group,
            queue,
            offset,
            ..
        } => format!(
            "commit {group} {}/{} at {offset}, from a pull",
            queue.topic, queue.queue
        ),
        Command::Unlock { group, queues, .. } => {
            format!("unlock {} queues for {group}", queues.len())
        }
        Command::ResetOffsets { group, topic, .. } => format!("reset of {group} in {topic}"),
        Command::FollowReset { group, offset, .. } => {
            format!("{group} follows a reset to {offset}")
        }
        Command::PutTopics(topics) => format!("put {} topics", topics.len()),
        Command::DeleteGroup { name, .. } => format!("delete group {name}"),
        Command::SetConfig { changes, caller } => format!("set {changes:?} for {caller}"),
        Command::SetKeyValue { namespace, key, .. } => format!("set {key:?} of {namespace:?}"),
        Command::Place(node, change) => format!("{change:?} for {}", NodeName(*node)),
        Command::AnnounceNode(node) => format!("node {} at {}", NodeName(node.node), node.address),
    }
}

/// The damage in a payload. Each variant has the byte offset of the damage.
#[derive(Debug, thiserror::Error)]
pub enum PayloadError {
    /// An operation cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] EntryOpError),
    /// A record does not match its CRC32C.
    #[error("payload byte {0}: the record's checksum is wrong")]
    RecordChecksum(usize),
    /// A body does not match its CRC32.
    #[error("payload byte {0}: the body's checksum is wrong")]
    BodyChecksum(usize),
}

/// Decodes all operations of a payload, and verifies the checksums of their records.
///
/// # Errors
///
/// Returns the first damage.
pub fn describe(payload: &[u8]) -> Result<Vec<Described<'_>>, PayloadError> {
    let mut described = Vec::new();
    for unit in EntryOps::new(payload)? {
        let unit = unit?;
        described.extend(unit.first.into_iter().map(Described::Command));
        described.push(match unit.op {
            EntryOp::Send { records, .. } => records
                .map(|placed| checked(payload, placed?))
                .collect::<Result<Vec<_>, _>>()
                .map(Described::Send)?,
            EntryOp::Delivery {
                pending, record, ..
            } => Described::Delivery {
                pending,
                record: checked(payload, record)?,
            },
            EntryOp::Requeue { record, .. } => Described::Requeue(checked(payload, record)?),
            EntryOp::Command(command) => Described::Command(command),
            EntryOp::Empty => Described::Command(Command::Noop),
        });
    }
    Ok(described)
}

/// Returns the record if both its CRC32C and the CRC32 of its body match.
fn checked<'a>(payload: &'a [u8], placed: PlacedRecord<'a>) -> Result<Record<'a>, PayloadError> {
    let PlacedRecord { at, record } = placed;
    let bytes = &payload[at..at + record.len()];
    let prefix = &payload[at - RECORD_PREFIX_BYTES..at];
    if prefix != crc32c(bytes).to_le_bytes() {
        return Err(PayloadError::RecordChecksum(at));
    }
    // RocketMQ stores only the low 31 bits of the body CRC.
    if record.body_crc() != body_crc(record.body()) {
        return Err(PayloadError::BodyChecksum(at));
    }
    Ok(record)
}
