//! Zero-copy decoding of the operations in an entry payload.
//!
//! The log has already verified the entry's CRC, so an error here means a bug or a newer format.
//! The caller must stop, because skipping an operation would make replicas diverge.

use quorumlog_protocol::message::{Record, RecordError};
use quorumlog_raft::Position;
use serde::de::DeserializeOwned;

use super::command::Command;
use super::entry::{
    Deduplication, KIND_COMMAND, KIND_DELIVERY, KIND_EMPTY, KIND_HALF_DELIVERY, KIND_REQUEUE,
    KIND_SEND, KIND_TIMER_DELIVERY, NUMBERED, ORDERED, PAYLOAD_HEADER_BYTES, PAYLOAD_VERSION,
    RECORD_PREFIX_BYTES, SEND_DEDUPLICATE, SEND_KEYED, UNIT_HEADER_BYTES, WITH_COMMANDS,
};
use super::pending::PendingMessage;
use super::pop::Requeue;
use super::write_id::{Deadline, Numbered, WriteId};

/// The tags of [`Command::Trim`] and [`Command::Free`]. A tag follows the version byte of an encoded
/// command.
const TRIM_TAGS: [u8; 2] = [22, 41];
/// The bits of an operation's kind that are flags.
const FLAGS: u8 = NUMBERED | ORDERED | WITH_COMMANDS;

/// A payload decoding error, with its byte offset in the payload.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the payload of a log entry at byte {at}: {what}")]
pub struct EntryOpError {
    pub(crate) at: usize,
    pub(crate) what: EntryOpErrorKind,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntryOpErrorKind {
    #[error("the data is truncated")]
    Short,
    #[error("unsupported payload version {0}")]
    Version(u8),
    #[error("unknown operation kind {0}")]
    Kind(u8),
    #[error("unknown send flags {0:#04x}")]
    Flags(u8),
    #[error("a send has no records")]
    NoRecords,
    #[error("{0} trailing bytes after the last operation or record")]
    Trailing(usize),
    #[error("invalid message record: {0}")]
    Record(RecordError),
    #[error("invalid state machine command: {0}")]
    Command(super::codec::CodecError),
    #[error("the entry is malformed: the records of one send name different queues")]
    MixedQueues,
}

/// An operation with its id and its preceding commands.
pub(crate) struct Unit<'a> {
    pub attempt: Option<Numbered>,
    /// Commands that create the topics and groups of the operation.
    pub first: Vec<Command>,
    pub op: EntryOp<'a>,
}

/// A [`Unit`] whose operation is not decoded yet.
struct UnitHead<'a> {
    /// The kind of the operation, with its flags.
    kind: u8,
    attempt: Option<Numbered>,
    first: Vec<Command>,
    inner: Cursor<'a>,
}

/// One operation, borrowed from the payload.
#[derive(Clone)]
pub(crate) enum EntryOp<'a> {
    Send {
        deduplicate: Deduplication,
        records: Records<'a>,
    },
    Delivery {
        pending: PendingMessage,
        /// Record length of the pending message, in bytes.
        bytes: u32,
        record: PlacedRecord<'a>,
    },
    /// A popped message, and its copy in a retry or dead-letter topic.
    Requeue {
        from: Requeue,
        record: PlacedRecord<'a>,
    },
    Command(Command),
    Empty,
}

/// A record and its byte offset in the payload.
#[derive(Clone, Copy)]
pub(crate) struct PlacedRecord<'a> {
    pub at: usize,
    pub record: Record<'a>,
}

/// Iterator over the operations of a payload. It ends after the first error.
pub(crate) struct EntryOps<'a> {
    /// Timestamp of the entry, in milliseconds of log time.
    pub time_ms: i64,
    items: Items<'a>,
}

/// Returns the log time in ms at which a payload was proposed. Raft's own entries and the start of
/// an offset epoch have no such time.
pub fn proposed_ms(payload: &[u8]) -> Option<i64> {
    let time_ms = EntryOps::new(payload).ok()?.time_ms;
    (time_ms != 0).then_some(time_ms)
}

/// Returns the highest position of the trims in a payload, or 0. It runs for every appended entry,
/// so it decodes no other operation. Apply reports a malformed payload.
pub fn trim_position(payload: &[u8]) -> Position {
    let Ok(mut ops) = EntryOps::new(payload) else {
        return 0;
    };
    let positions = std::iter::from_fn(|| ops.items.next(Cursor::trim_position));
    positions.flatten().max().unwrap_or(0)
}

impl<'a> EntryOps<'a> {
    pub(crate) fn new(payload: &'a [u8]) -> Result<EntryOps<'a>, EntryOpError> {
        let mut cursor = Cursor {
            bytes: payload,
            at: 0,
        };
        let version = cursor.u8()?;
        if version != PAYLOAD_VERSION {
            return Err(cursor.error_at(0, EntryOpErrorKind::Version(version)));
        }
        let left = cursor.u32()?;
        let time_ms = cursor.u64()? as i64;
        debug_assert_eq!(cursor.at, PAYLOAD_HEADER_BYTES);
        let items = Items { cursor, left };
        Ok(EntryOps { time_ms, items })
    }

    /// Returns the declared number of remaining operations, capped by what the remaining bytes can
    /// hold.
    pub(crate) fn len(&self) -> usize {
        (self.items.left as usize).min(self.items.cursor.rest() / UNIT_HEADER_BYTES)
    }
}

impl<'a> Iterator for EntryOps<'a> {
    type Item = Result<Unit<'a>, EntryOpError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.items.next(Cursor::unit)
    }
}

/// Iterator over the records of a send operation. It ends after the first error.
#[derive(Clone)]
pub(crate) struct Records<'a>(Items<'a>);

impl<'a> Iterator for Records<'a> {
    type Item = Result<PlacedRecord<'a>, EntryOpError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next(Cursor::record)
    }
}

/// A known number of items, which must end with the cursor's bytes.
#[derive(Clone)]
struct Items<'a> {
    cursor: Cursor<'a>,
    left: u32,
}

impl<'a> Items<'a> {
    fn next<T>(
        &mut self,
        read: impl FnOnce(&mut Cursor<'a>) -> Result<T, EntryOpError>,
    ) -> Option<Result<T, EntryOpError>> {
        let item = if self.left == 0 {
            Err(self.cursor.expect_end().err()?)
        } else {
            self.left -= 1;
            read(&mut self.cursor)
        };
        if item.is_err() {
            (self.left, self.cursor.at) = (0, self.cursor.bytes.len());
        }
        Some(item)
    }
}

/// A read position in the payload. Reads never go beyond `bytes`.
#[derive(Clone)]
struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    fn error_at(&self, at: usize, what: EntryOpErrorKind) -> EntryOpError {
        EntryOpError { at, what }
    }

    fn rest(&self) -> usize {
        self.bytes.len() - self.at
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], EntryOpError> {
        let Some(taken) = self.bytes[self.at..].get(..length) else {
            return Err(self.error_at(self.at, EntryOpErrorKind::Short));
        };
        self.at += length;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], EntryOpError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    fn u8(&mut self) -> Result<u8, EntryOpError> {
        Ok(self.array::<1>()?[0])
    }

    fn u32(&mut self) -> Result<u32, EntryOpError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, EntryOpError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Decodes the next `length` bytes as one bincode value.
    fn value<T: DeserializeOwned>(&mut self, length: usize) -> Result<T, EntryOpError> {
        let at = self.at;
        super::codec::decode(self.take(length)?)
            .map_err(|error| self.error_at(at, EntryOpErrorKind::Command(error)))
    }

    fn head(&mut self) -> Result<UnitHead<'a>, EntryOpError> {
        let kind = self.u8()?;
        let length = self.u32()? as usize;
        let at = self.at;
        self.take(length)?;
        let mut inner = Cursor {
            bytes: &self.bytes[..at + length],
            at,
        };
        let attempt = (kind & NUMBERED != 0).then(|| inner.numbered(kind & ORDERED != 0));
        let attempt = attempt.transpose()?;
        let mut first = Vec::new();
        if kind & WITH_COMMANDS != 0 {
            let length = inner.u32()? as usize;
            first = inner.value(length)?;
        }
        Ok(UnitHead {
            kind,
            attempt,
            first,
            inner,
        })
    }

    fn trim_position(&mut self) -> Result<Position, EntryOpError> {
        let UnitHead {
            kind, mut inner, ..
        } = self.head()?;
        if kind & !FLAGS == KIND_COMMAND
            && let Some(tag) = inner.bytes.get(inner.at + 1)
            && TRIM_TAGS.contains(tag)
            && let Command::Trim { position, .. } | Command::Free { position } =
                inner.value(inner.rest())?
        {
            return Ok(position);
        }
        Ok(0)
    }

    fn unit(&mut self) -> Result<Unit<'a>, EntryOpError> {
        let start = self.at;
        let UnitHead {
            kind,
            attempt,
            first,
            mut inner,
        } = self.head()?;
        let op = match kind & !FLAGS {
            KIND_SEND => inner.send()?,
            KIND_DELIVERY => {
                let level = inner.u32()?;
                inner.delivery(|offset| PendingMessage::Delayed { level, offset })?
            }
            KIND_TIMER_DELIVERY => inner.delivery(PendingMessage::Timer)?,
            KIND_HALF_DELIVERY => inner.delivery(PendingMessage::Half)?,
            KIND_REQUEUE => inner.requeue()?,
            KIND_COMMAND => EntryOp::Command(inner.value(inner.rest())?),
            KIND_EMPTY => inner.expect_end().map(|()| EntryOp::Empty)?,
            _ => return Err(inner.error_at(start, EntryOpErrorKind::Kind(kind))),
        };
        Ok(Unit { attempt, first, op })
    }

    fn numbered(&mut self, is_ordered: bool) -> Result<Numbered, EntryOpError> {
        let (session, number) = (self.u64()?, self.u64()?);
        let earlier = |distance| number.saturating_sub(u16::from_le_bytes(distance).into());
        let (lowest, after) = (earlier(self.array()?), earlier(self.array()?));
        let deadline = Deadline {
            generation: self.u32()?,
            ms: self.u64()? as i64,
        };
        Ok(Numbered {
            id: WriteId {
                session,
                number,
                lowest,
                deadline,
            },
            after: is_ordered.then_some(if after == number { 0 } else { after }),
        })
    }

    fn send(mut self) -> Result<EntryOp<'a>, EntryOpError> {
        let (at, flags) = (self.at, self.u8()?);
        let deduplicate = match flags {
            0 => Deduplication::Off,
            SEND_DEDUPLICATE => Deduplication::ByContent,
            SEND_KEYED => Deduplication::ByKey(self.array()?),
            _ => return Err(self.error_at(at, EntryOpErrorKind::Flags(flags))),
        };
        let left = self.u32()?;
        if left == 0 {
            return Err(self.error_at(at, EntryOpErrorKind::NoRecords));
        }
        let records = Records(Items { cursor: self, left });
        Ok(EntryOp::Send {
            deduplicate,
            records,
        })
    }

    fn record(&mut self) -> Result<PlacedRecord<'a>, EntryOpError> {
        self.take(RECORD_PREFIX_BYTES)?;
        let at = self.at;
        let record = Record::parse(&self.bytes[at..])
            .map_err(|error| self.error_at(at, EntryOpErrorKind::Record(error)))?;
        self.take(record.len())?;
        Ok(PlacedRecord { at, record })
    }

    fn delivery(
        &mut self,
        at_offset: impl FnOnce(i64) -> PendingMessage,
    ) -> Result<EntryOp<'a>, EntryOpError> {
        let pending = at_offset(self.u64()? as i64);
        let bytes = self.u32()?;
        let record = self.record()?;
        self.expect_end()?;
        Ok(EntryOp::Delivery {
            pending,
            bytes,
            record,
        })
    }

    fn requeue(&mut self) -> Result<EntryOp<'a>, EntryOpError> {
        let record = self.record()?;
        let from = self.value(self.rest())?;
        Ok(EntryOp::Requeue { from, record })
    }

    fn expect_end(&self) -> Result<(), EntryOpError> {
        match self.rest() {
            0 => Ok(()),
            rest => Err(self.error_at(self.at, EntryOpErrorKind::Trailing(rest))),
        }
    }
}
