//! Encoding of entry payloads, and of the outcomes of applying them.
//!
//! A payload is a header followed by operations, each of which is the write of one request. An
//! operation consists of a kind, a length and its content, which can start with the id of the write
//! and with commands that create its topics and groups. Every message record is preceded by its
//! CRC32C, so that a record can be verified when it is read alone. Apply returns one outcome per
//! operation, in the same order. All numbers are little endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorumlog_protocol::message::NewRecord;
use quorumlog_runtime::crc::crc32c;

use super::codec;
use super::command::{Command, CommandOutcome};
use super::pending::PendingMessage;
use super::pop::Requeue;
use super::write_id::Numbered;

/// Version of the payload layout.
pub(crate) const PAYLOAD_VERSION: u8 = 1;
/// Length in bytes of an entry payload's header: version (u8), number of operations (u32) and
/// timestamp (i64).
pub(crate) const PAYLOAD_HEADER_BYTES: usize = 13;
/// Byte range of the number of operations in the header.
const UNITS_AT: std::ops::Range<usize> = 1..5;
/// Length in bytes of an operation's header: kind (u8) and content length (u32).
pub(crate) const UNIT_HEADER_BYTES: usize = 5;
pub(crate) const KIND_SEND: u8 = 1;
pub(crate) const KIND_DELIVERY: u8 = 2;
pub(crate) const KIND_COMMAND: u8 = 3;
pub(crate) const KIND_TIMER_DELIVERY: u8 = 4;
pub(crate) const KIND_HALF_DELIVERY: u8 = 5;
pub(crate) const KIND_REQUEUE: u8 = 7;
pub(crate) const KIND_EMPTY: u8 = 8;
/// Flag in the kind of an operation: the content starts with a [`Numbered`], in 32 bytes.
pub(crate) const NUMBERED: u8 = 0x80;
/// Flag in the kind of a numbered operation: the write is ordered.
pub(crate) const ORDERED: u8 = 0x40;
/// Flag in the kind of an operation: a length (u32) and a list of commands follow.
pub(crate) const WITH_COMMANDS: u8 = 0x20;
pub(crate) const SEND_DEDUPLICATE: u8 = 1;
/// Send flag: an idempotency key follows the flags.
pub(crate) const SEND_KEYED: u8 = 4;

/// Minimum size in bytes of a buffer allocation. Consecutive small entries share one allocation.
const ALLOCATION_BYTES: usize = 64 * 1024;
/// Maximum size in bytes of a speculative allocation, which is 1.25 times the size of the previous
/// entry.
const ALLOCATION_BYTES_MAX: usize = 512 * 1024;

/// The way in which apply recognizes a client's retry of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deduplication {
    /// Every attempt is stored.
    Off,
    /// By the topic, and by the `UNIQ_KEY` and the body of each message.
    ByContent,
    /// By an idempotency key that the receiving node has computed.
    ByKey([u8; 16]),
}

/// Builds the payload of one log entry from a sequence of operations.
#[derive(Default)]
pub struct EntryBuilder {
    buffer: BytesMut,
    units: usize,
    time_ms: i64,
    /// Length of the previous entry's payload, in bytes.
    last_bytes: usize,
    /// The flags and the start of the content of the next operation.
    flags: u8,
    prefix: Vec<u8>,
}

/// The result of applying one operation of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The messages are stored. The records of a batch have consecutive offsets, and
    /// [`RECORD_PREFIX_BYTES`] bytes lie between them in the log.
    Stored {
        /// Queue id.
        queue: i32,
        /// Queue offset of the first message.
        queue_offset: i64,
        /// Log position of the first record.
        position: u64,
        /// If set, nothing was added, and the other fields describe an earlier copy of the send.
        duplicate: bool,
    },
    /// The message of a numbered send is stored in a topic of pending messages.
    Held {
        /// Id of the queue that will receive the message.
        queue: i32,
        /// Queue offset in the topic of pending messages.
        queue_offset: i64,
        /// Log position of the record.
        position: u64,
        /// For a timer message, its due time in Unix milliseconds.
        due_ms: Option<i64>,
        /// As in [`WriteOutcome::Stored`].
        duplicate: bool,
    },
    /// The topic did not exist when the entry was applied. The messages never become visible.
    NoSuchTopic,
    /// The queue did not exist when the entry was applied. The messages never become visible.
    NoSuchQueue,
    /// A delivery had no effect: its message is no longer pending, or is not next in its delay
    /// level. For a requeue operation, the message is no longer in the expected state.
    NotNext,
    /// The deadline of a numbered write has passed. No attempt of it has taken or will take effect.
    TooLate,
    /// A later write of the session was applied first. No attempt has taken or will take effect.
    Overtaken,
    /// This attempt had no effect, because its session or its number is closed. An earlier attempt
    /// may have taken effect.
    Settled,
    /// This attempt had no effect, because its predecessor is missing. A later attempt can take
    /// effect.
    Skipped,
    /// The operation was empty. No attempt of its write has taken or will take effect.
    Empty,
    /// This attempt had no effect, because an earlier attempt had the given outcome.
    Repeated(Box<WriteOutcome>),
    /// The outcome of a command.
    Command(CommandOutcome),
}

quorumlog_tagged::tagged!(WriteOutcome {
    0 => Stored { queue, queue_offset, position, duplicate },
    1 => Held { queue, queue_offset, position, due_ms, duplicate },
    2 => NoSuchTopic,
    3 => NoSuchQueue,
    4 => NotNext,
    5 => TooLate,
    6 => Overtaken,
    7 => Settled,
    8 => Skipped,
    9 => Empty,
    10 => Repeated(outcome),
    11 => Command(outcome),
});

impl WriteOutcome {
    /// Returns whether the operation's message is stored.
    pub fn is_stored(&self) -> bool {
        matches!(
            self,
            WriteOutcome::Stored { .. } | WriteOutcome::Held { .. }
        )
    }
}

/// Length in bytes of the CRC32C that precedes each record in a payload.
pub const RECORD_PREFIX_BYTES: usize = 4;

impl EntryBuilder {
    /// Creates an empty builder.
    pub fn new() -> EntryBuilder {
        EntryBuilder::default()
    }

    /// Continues the entry with `units` operations that [`EntryBuilder::take`] has returned. The
    /// payload is copied if it shares its allocation.
    pub fn reopen(payload: Bytes, units: usize) -> EntryBuilder {
        EntryBuilder {
            buffer: payload.into(),
            units,
            ..EntryBuilder::default()
        }
    }

    /// Sets the timestamp of the next entry, in log time.
    ///
    /// # Panics
    ///
    /// Panics if the entry already has an operation.
    pub fn set_timestamp(&mut self, time_ms: i64) {
        assert!(
            self.units == 0,
            "the timestamp must be set before the first operation"
        );
        self.time_ms = time_ms;
    }

    /// Gives the next operation an id, and commands that apply executes before it.
    ///
    /// # Panics
    ///
    /// Panics if the id's lowest open number is out of range.
    pub fn prefix(&mut self, attempt: Option<&Numbered>, first: &[Command]) -> &mut EntryBuilder {
        if let Some(Numbered { id, after }) = attempt {
            let distance = |earlier: u64| u16::try_from(id.number.checked_sub(earlier)?).ok();
            self.flags |= NUMBERED | after.map_or(0, |_| ORDERED);
            self.prefix.put_u64_le(id.session);
            self.prefix.put_u64_le(id.number);
            self.prefix
                .put_u16_le(distance(id.lowest).expect("a number within the window"));
            // A predecessor beyond the window is closed, so it counts as none.
            self.prefix
                .put_u16_le(after.and_then(distance).unwrap_or(0));
            self.prefix.put_u32_le(id.deadline.generation);
            self.prefix.put_i64_le(id.deadline.ms);
        }
        if !first.is_empty() {
            let commands = codec::encode(&first);
            self.flags |= WITH_COMMANDS;
            self.prefix.put_u32_le(commands.len() as u32);
            self.prefix.put_slice(&commands);
        }
        self
    }

    /// Adds an operation without an effect. With an id, it reveals the outcome of an earlier
    /// attempt of that write, or else keeps all other attempts from taking effect.
    pub fn push_empty(&mut self) {
        let start = self.begin(KIND_EMPTY, 0);
        self.end(start);
    }

    /// Adds the messages of one send request, which get consecutive offsets in one queue.
    ///
    /// Apply stores nothing if `deduplicate` finds the same send in the deduplication window.
    ///
    /// # Panics
    ///
    /// Panics if `records` is empty or spans several queues, because apply could not decode the
    /// operation. Also panics if [`NewRecord::encode`] does.
    pub fn push_send(&mut self, records: &[NewRecord<'_>], deduplicate: Deduplication) {
        let first = records.first().expect("a send has at least one record");
        let content = records
            .iter()
            .map(|record| RECORD_PREFIX_BYTES + record.encoded_len())
            .sum::<usize>();
        let start = self.begin(KIND_SEND, 1 + 16 + 4 + content);
        let flags = match deduplicate {
            Deduplication::Off => 0,
            Deduplication::ByContent => SEND_DEDUPLICATE,
            Deduplication::ByKey(_) => SEND_KEYED,
        };
        self.buffer.put_u8(flags);
        if let Deduplication::ByKey(key) = deduplicate {
            self.buffer.put_slice(&key);
        }
        self.buffer.put_u32_le(records.len() as u32);
        for record in records {
            assert!(
                record.topic == first.topic && record.queue_id == first.queue_id,
                "one send spans the queues {}/{} and {}/{}",
                first.topic,
                first.queue_id,
                record.topic,
                record.queue_id,
            );
            self.push_record(record);
        }
        self.end(start);
    }

    /// Adds the delivery of a pending message. `bytes` is the record length of the pending message,
    /// and `record` is the copy that replaces it.
    ///
    /// Apply stores the copy only if the message is still pending. A delayed message must also be
    /// the next message of its level.
    pub fn push_delivery(&mut self, pending: PendingMessage, bytes: u32, record: &NewRecord<'_>) {
        let (kind, offset) = match pending {
            PendingMessage::Delayed { offset, .. } => (KIND_DELIVERY, offset),
            PendingMessage::Timer(offset) => (KIND_TIMER_DELIVERY, offset),
            PendingMessage::Half(offset) => (KIND_HALF_DELIVERY, offset),
        };
        let start = self.begin(kind, 16 + RECORD_PREFIX_BYTES + record.encoded_len());
        if let PendingMessage::Delayed { level, .. } = pending {
            self.buffer.put_u32_le(level);
        }
        self.buffer.put_i64_le(offset);
        self.buffer.put_u32_le(bytes);
        self.push_record(record);
        self.end(start);
    }

    /// Adds the operation that replaces a popped message with `record`, its copy in a retry or
    /// dead-letter topic. Apply creates that topic if it is missing.
    pub fn push_requeue(&mut self, from: &Requeue, record: &NewRecord<'_>) {
        let from = codec::encode(from);
        let content = RECORD_PREFIX_BYTES + record.encoded_len() + from.len();
        let start = self.begin(KIND_REQUEUE, content);
        self.push_record(record);
        self.buffer.put_slice(&from);
        self.end(start);
    }

    /// Adds a command.
    pub fn push_command(&mut self, command: &Command) {
        let bytes = codec::encode(command);
        let start = self.begin(KIND_COMMAND, bytes.len());
        self.buffer.put_slice(&bytes);
        self.end(start);
    }

    /// Removes the last operation. `len` is the value of [`EntryBuilder::len`] before that
    /// operation was added.
    pub fn remove_last(&mut self, len: usize) {
        self.buffer.truncate(len);
        self.units -= 1;
    }

    /// Returns the current length of the payload in bytes.
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the number of operations added so far.
    pub fn units(&self) -> usize {
        self.units
    }

    /// Returns whether the entry has no operation.
    pub fn is_empty(&self) -> bool {
        self.units == 0
    }

    /// Returns the finished payload, and leaves the builder empty for the next entry.
    pub fn take(&mut self) -> Bytes {
        if self.units == 0 {
            return Bytes::new();
        }
        self.buffer[UNITS_AT].copy_from_slice(&(self.units as u32).to_le_bytes());
        self.units = 0;
        self.last_bytes = self.buffer.len();
        self.buffer.split().freeze()
    }

    /// Starts an operation and reserves about `content` bytes. Returns the offset of its content.
    fn begin(&mut self, kind: u8, content: usize) -> usize {
        let wanted = PAYLOAD_HEADER_BYTES + UNIT_HEADER_BYTES + self.prefix.len() + content;
        if self.buffer.is_empty() {
            let expected = (self.last_bytes / 4 * 5)
                .min(ALLOCATION_BYTES_MAX)
                .max(wanted);
            if self.buffer.capacity() < expected {
                self.buffer = BytesMut::with_capacity(expected.max(ALLOCATION_BYTES));
            }
            self.buffer.put_u8(PAYLOAD_VERSION);
            self.buffer.put_u32_le(0);
            self.buffer.put_i64_le(self.time_ms);
        } else {
            self.buffer.reserve(wanted);
        }
        self.buffer.put_u8(kind | std::mem::take(&mut self.flags));
        self.buffer.put_u32_le(0);
        let start = self.buffer.len();
        self.buffer.put_slice(&self.prefix);
        self.prefix.clear();
        start
    }

    /// Finishes the operation whose content starts at `start`.
    fn end(&mut self, start: usize) {
        let length = u32::try_from(self.buffer.len() - start)
            .expect("the proposer bounds an entry far below 4 GiB");
        self.buffer[start - 4..start].copy_from_slice(&length.to_le_bytes());
        self.units += 1;
    }

    fn push_record(&mut self, record: &NewRecord<'_>) {
        self.buffer.put_u32_le(0);
        let start = self.buffer.len();
        record.encode(&mut self.buffer);
        let crc = crc32c(&self.buffer[start..]);
        self.buffer[start - RECORD_PREFIX_BYTES..start].copy_from_slice(&crc.to_le_bytes());
    }
}

/// Returns the payload of an entry that starts a new offset epoch at the system time `wall_ms`, and
/// adds `record` to the audit. The entry does not move log time.
///
/// The entry must directly follow a membership entry: see [`Command::BeginEpoch`].
pub fn begin_epoch_payload(wall_ms: i64, record: &str) -> Bytes {
    let record = record.to_string();
    let mut builder = EntryBuilder::new();
    builder.push_command(&Command::BeginEpoch { wall_ms, record });
    builder.take()
}

const OUTCOMES_VERSION: u8 = 1;
const OUTCOME_STORED: u8 = 1;
const OUTCOME_DUPLICATE: u8 = 2;
/// The tag of all other outcomes, which consist of a length (u32) and a bincode value.
const OUTCOME_OTHER: u8 = 3;
/// Length in bytes of an encoded [`WriteOutcome::Stored`].
const OUTCOME_STORED_BYTES: usize = 21;

/// Encodes the outcomes of one entry: a version byte, then a tag and optional content for each.
pub(crate) struct OutcomeWriter(BytesMut);

impl OutcomeWriter {
    pub(crate) fn with_units(units: usize) -> OutcomeWriter {
        let mut bytes = BytesMut::with_capacity(1 + units.min(4096) * OUTCOME_STORED_BYTES);
        bytes.put_u8(OUTCOMES_VERSION);
        OutcomeWriter(bytes)
    }

    pub(crate) fn push(&mut self, outcome: &WriteOutcome) {
        match outcome {
            WriteOutcome::Stored {
                queue,
                queue_offset,
                position,
                duplicate,
            } => {
                let mut bytes = [0; OUTCOME_STORED_BYTES];
                bytes[0] = if *duplicate {
                    OUTCOME_DUPLICATE
                } else {
                    OUTCOME_STORED
                };
                bytes[1..9].copy_from_slice(&queue_offset.to_le_bytes());
                bytes[9..17].copy_from_slice(&position.to_le_bytes());
                bytes[17..].copy_from_slice(&queue.to_le_bytes());
                self.0.put_slice(&bytes);
            }
            other => {
                let bytes = codec::encode(other);
                self.0.put_u8(OUTCOME_OTHER);
                self.0.put_u32_le(bytes.len() as u32);
                self.0.put_slice(&bytes);
            }
        }
    }

    pub(crate) fn finish(self) -> Bytes {
        self.0.freeze()
    }
}

/// Encodes outcomes as the state machine does, for tests of their consumers.
pub fn encode_outcomes(outcomes: &[WriteOutcome]) -> Bytes {
    let mut writer = OutcomeWriter::with_units(outcomes.len());
    for outcome in outcomes {
        writer.push(outcome);
    }
    writer.finish()
}

/// The result of an entry cannot be decoded. The cause is a bug or a different format version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the result of a log entry: {0}")]
pub struct OutcomeError(Defect);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Defect {
    #[error("truncated at {0} bytes")]
    Truncated(usize),
    #[error("unsupported version {0}")]
    Version(u8),
    #[error("unknown tag {0}")]
    Tag(u8),
    #[error(transparent)]
    Value(codec::CodecError),
}

/// Decodes the outcomes of an entry's operations, in order.
///
/// # Errors
///
/// Fails if `result` is truncated or has an unknown version or tag.
pub fn decode_outcomes(result: &Bytes) -> Result<Vec<WriteOutcome>, OutcomeError> {
    let mut rest: &[u8] = result;
    if rest.is_empty() {
        return Ok(Vec::new()); // The entry had no operations.
    }
    let short = |_| OutcomeError(Defect::Truncated(result.len()));
    match rest.try_get_u8().map_err(short)? {
        OUTCOMES_VERSION => {}
        other => return Err(OutcomeError(Defect::Version(other))),
    }
    let mut outcomes = Vec::new();
    while rest.has_remaining() {
        let tag = rest.get_u8();
        outcomes.push(match tag {
            OUTCOME_STORED | OUTCOME_DUPLICATE => WriteOutcome::Stored {
                queue_offset: rest.try_get_i64_le().map_err(short)?,
                position: rest.try_get_u64_le().map_err(short)?,
                queue: rest.try_get_i32_le().map_err(short)?,
                duplicate: tag == OUTCOME_DUPLICATE,
            },
            OUTCOME_OTHER => {
                let length = rest.try_get_u32_le().map_err(short)? as usize;
                let Some((content, behind)) = rest.split_at_checked(length) else {
                    return Err(OutcomeError(Defect::Truncated(result.len())));
                };
                rest = behind;
                codec::decode(content).map_err(|error| OutcomeError(Defect::Value(error)))?
            }
            other => return Err(OutcomeError(Defect::Tag(other))),
        });
    }
    Ok(outcomes)
}
