//! Decoder for entry payloads: operations (units), message records, commands and memberships.

use std::collections::BTreeMap;

use bincode::Options as _;
use bytes::Bytes;
use quorumlog_drills::wire::{Record, decode_records};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::bytes::Fields;

pub const DELAY_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
pub const TIMER_TOPIC: &str = "rmq_sys_wheel_timer";
pub const HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";

/// One operation in an entry.
#[derive(Clone, Debug)]
pub enum Unit {
    Send {
        deduplicate: bool,
        /// The idempotency key of a gRPC send.
        key: Option<[u64; 2]>,
        records: Vec<Placed>,
    },
    Delivery {
        /// The system topic and queue in which the message was pending.
        from: (&'static str, i32),
        offset: i64,
        record: Placed,
    },
    /// A popped message, and its copy in a retry or dead-letter topic.
    Requeue(Requeue, Placed),
    Command(Command),
    Empty,
}

/// An operation with its id, and with the commands that precede it.
#[derive(Clone, Debug)]
pub struct Write {
    pub id: Option<WriteId>,
    pub first: Vec<Command>,
    pub unit: Unit,
}

/// The popped message that a requeue operation replaces.
#[derive(Clone, Debug, Deserialize)]
pub struct Requeue {
    /// The group, the topic, the queue and the offset.
    pub message: (String, String, i64, i64),
    pub expected: Expected,
}

/// The state that a requeued message must have.
#[derive(Clone, Copy, Debug, Deserialize)]
pub enum Expected {
    /// Holds the pop time and the end of the invisible time.
    InFlight(i64, i64),
    Waiting,
    DeadLetter,
}

/// The idempotency key of a write, with its session's window and its deadline.
#[derive(Clone, Copy, Debug)]
pub struct WriteId {
    pub session: u64,
    pub number: u64,
    pub lowest: u64,
    /// For an ordered write, the number of its predecessor, or 0.
    pub after: Option<u64>,
    pub generation: u32,
    pub latest_ms: i64,
}

/// A record and its byte offset in the payload.
#[derive(Clone, Debug)]
pub struct Placed {
    pub at: usize,
    pub record: Record,
}

/// The argument of [`Command::Place`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub enum PlacementChange {
    BeginMaintenance(Vec<u64>),
    EndMaintenance,
    Transfer,
    Settled,
}

/// A state machine command. Only commands about topics, sessions and pending messages affect
/// queues. The others are decoded only to validate them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub enum Command {
    PutTopic(Topic),
    EnsureTopic(Topic),
    DeleteTopic(String),
    PutGroup(Group),
    EnsureGroup(Group),
    CommitOffset(String, String, i64, i64),
    Lock(String, String, Vec<(String, i64)>),
    Unlock(String, String, Vec<(String, i64)>),
    AnnounceNode(u64, u64, [String; 4], bool, NodeSettings),
    /// Resumes log time. Holds the offset of group wall time.
    ResumeClock(i64),
    /// Opens a session. Holds the node id, the session id, and the id of the replaced session.
    OpenSession(u64, u64, Option<u64>),
    /// Begins an offset epoch. Holds the wall-clock time and the audit text.
    BeginEpoch(i64, String),
    /// Recalls a timer message. Holds its queue offset and its record length in bytes.
    Recall(i64, u64),
    RollBack(i64, u64),
    CheckHalves(u64, Vec<(i64, u64)>),
    EnsureOffsets(String, String, Vec<(i64, i64)>),
    Pop(Pop),
    Acknowledge(Vec<Receipt>),
    ChangeInvisibleTime(Receipt, i64, bool),
    SetRequestMode(String, String, u64, i64),
    ResetOffsets(String, String, Vec<(i64, i64)>, bool),
    FollowReset(String, (String, i64), i64, bool),
    Trim(u64, Vec<(u64, i64, i64)>),
    PutTopics(Vec<Topic>),
    DeleteGroup(String, bool),
    SetConfig(Vec<[String; 2]>, String),
    SetKeyValue([String; 2], Option<String>),
    Noop,
    /// Steps group wall time. Holds its new offset.
    StepClock(i64),
    SwitchToPull(String, String),
    /// A change of a user, which this reader cannot decode.
    ChangeUser(Undecodable),
    /// A topic, and the first offsets of some of its queues.
    BeginQueues(String, Vec<(i32, i64)>),
    Renew(Vec<Receipt>, i64),
    Release(String, u64, i64, bool),
    /// The id of the request, its number of repeats, its deadline, and the pop.
    ForwardedPop(u64, u32, (u32, i64), Pop),
    UnlockAll(String, String, Vec<String>),
    CommitPulled(String, (String, i64), i64, u64),
    Undecided(i64),
    PurgeDeadLetters(String, Vec<i64>),
    Place(u64, PlacementChange),
    Expire(Vec<TopicExpiry>),
    Free(u64),
    DeleteOffsets(String, String),
}

/// A topic, its incarnation, its attributes, the cause, the released groups, and the queues with
/// their offsets, byte totals and positions.
type TopicExpiry = (String, u64, String, u64, Vec<String>, Vec<QueueStart>);
type QueueStart = (i64, i64, u64, u64);

/// A value that fails to decode.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub enum Undecodable {}

type Group = (String, bool, bool, u64, i64, bool, [u64; 2], GroupExtras);
type NodeSettings = (Vec<[String; 2]>, [String; 2]);
type GroupExtras = ([bool; 2], [i64; 2], Option<String>, Vec<[String; 2]>);

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Topic {
    pub name: String,
    read_queues: u64,
    write_queues: u64,
    permission: u64,
    flags: i64,
    order: bool,
    attributes: String,
}

impl Topic {
    /// Returns a topic with one queue, as a requeue operation creates it.
    pub fn plain(name: &str) -> Topic {
        Topic {
            name: name.to_owned(),
            read_queues: 1,
            write_queues: 1,
            permission: 6,
            flags: 0,
            order: false,
            attributes: String::new(),
        }
    }

    /// Returns the number of queues.
    pub fn queues(&self) -> u64 {
        self.read_queues.max(self.write_queues)
    }
}

/// A queue of the popped topic, or its retry queue.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub enum PopQueue {
    Topic(i64),
    Retry,
}

type Pop = (
    [String; 2],
    [i64; 5],
    Option<i64>,
    [Option<u64>; 2],
    Vec<Take>,
);
type Take = (PopQueue, Vec<i64>, Option<(i64, i64)>);
pub type Receipt = (String, String, i64, Vec<i64>, i64);

/// The decoded payload of an entry.
#[derive(Clone, Debug, Default)]
pub struct Units {
    pub time_ms: i64,
    pub units: Vec<Write>,
}

/// The invalid part of a payload.
#[derive(Debug, thiserror::Error)]
pub enum PayloadError {
    #[error("unknown payload version")]
    Version,
    #[error("truncated {0}")]
    Truncated(&'static str),
    #[error("unit {0} is truncated")]
    TruncatedUnit(u32),
    #[error("unit {number}: {what}")]
    Unit { number: u32, what: String },
    #[error("{0} trailing bytes after the last unit")]
    Trailing(usize),
}

/// Decodes a payload.
pub fn units(payload: &Bytes) -> Result<Units, PayloadError> {
    if payload.is_empty() {
        return Ok(Units::default());
    }
    let mut fields = Fields(payload);
    if fields.u8() != Some(1) {
        return Err(PayloadError::Version);
    }
    let count = fields.u32().ok_or(PayloadError::Truncated("unit count"))?;
    let time_ms = fields.i64().ok_or(PayloadError::Truncated("timestamp"))?;
    let mut units = Vec::new();
    for number in 0..count {
        let kind = fields.u8();
        let len = fields.u32().unwrap_or(u32::MAX) as usize;
        let start = payload.len() - fields.0.len();
        if fields.take(len).is_none() {
            return Err(PayloadError::TruncatedUnit(number));
        }
        let content = payload.slice(start..start + len);
        let unit = write(kind.unwrap_or(0), &content, start);
        units.push(unit.map_err(|what| PayloadError::Unit { number, what })?);
    }
    if !fields.is_empty() {
        return Err(PayloadError::Trailing(fields.0.len()));
    }
    Ok(Units { time_ms, units })
}

fn send(content: &Bytes, start: usize) -> Result<Unit, String> {
    let mut fields = Fields(content);
    let flags = fields
        .u8()
        .filter(|flags| matches!(flags, 0 | 1 | 4))
        .ok_or("invalid flags")?;
    let key = match flags & 4 {
        0 => None,
        _ => Some(fields.u64().zip(fields.u64()).ok_or("truncated key")?),
    };
    let count = fields
        .u32()
        .filter(|count| *count > 0)
        .ok_or("no records")?;
    let mut records = Vec::new();
    for _ in 0..count {
        records.push(record(content, start, &mut fields)?);
    }
    if !fields.is_empty() {
        return Err("trailing bytes after the last record".to_owned());
    }
    Ok(Unit::Send {
        deduplicate: flags & 1 == 1,
        key: key.map(Into::into),
        records,
    })
}

/// Decodes the content of a unit, which starts at byte `start` of its payload.
fn write(kind: u8, content: &Bytes, start: usize) -> Result<Write, String> {
    let mut fields = Fields(content);
    let id = match kind & 0x80 {
        0 => None,
        _ => Some(write_id(&mut fields, kind & 0x40 != 0).ok_or("truncated id")?),
    };
    let first = match kind & 0x20 {
        0 => Vec::new(),
        _ => fields
            .u32()
            .and_then(|len| versioned(fields.take(len as usize)?))
            .ok_or("invalid preceding commands")?,
    };
    let at = content.len() - fields.0.len();
    let (content, start) = (content.slice(at..), start + at);
    let unit = match kind & 0x1f {
        1 => send(&content, start)?,
        kind @ (2 | 4 | 5) => delivery(kind, &content, start)?,
        3 => Unit::Command(command(&content).ok_or("invalid command")?),
        7 => requeue(&content, start)?,
        8 if content.is_empty() => Unit::Empty,
        _ => return Err("unknown kind".to_owned()),
    };
    Ok(Write { id, first, unit })
}

fn write_id(fields: &mut Fields<'_>, is_ordered: bool) -> Option<WriteId> {
    let (session, number, distances) = (fields.u64()?, fields.u64()?, fields.u32()?);
    let after = match distances >> 16 {
        0 => 0,
        distance => number.checked_sub(distance.into())?,
    };
    Some(WriteId {
        session,
        number,
        lowest: number.checked_sub((distances & 0xffff).into())?,
        after: is_ordered.then_some(after),
        generation: fields.u32()?,
        latest_ms: fields.i64()?,
    })
}

fn delivery(kind: u8, content: &Bytes, start: usize) -> Result<Unit, String> {
    let mut fields = Fields(content);
    let from = match kind {
        2 => (DELAY_TOPIC, fields.i32().ok_or("no level")? - 1),
        4 => (TIMER_TOPIC, 0),
        _ => (HALF_TOPIC, 0),
    };
    let offset = fields.i64().ok_or("no offset")?;
    fields.u32().ok_or("no length of the pending message")?;
    let record = record(content, start, &mut fields)?;
    if !fields.is_empty() {
        return Err("trailing bytes after the record".to_owned());
    }
    Ok(Unit::Delivery {
        from,
        offset,
        record,
    })
}

fn requeue(content: &Bytes, start: usize) -> Result<Unit, String> {
    let mut fields = Fields(content);
    let record = record(content, start, &mut fields)?;
    let from = versioned(fields.0).ok_or("invalid requeued message")?;
    Ok(Unit::Requeue(from, record))
}

fn record(content: &Bytes, start: usize, fields: &mut Fields<'_>) -> Result<Placed, String> {
    let crc = fields.u32().ok_or("no record")?;
    let at = content.len() - fields.0.len();
    let size = fields
        .0
        .first_chunk()
        .copied()
        .map_or(0, u32::from_be_bytes) as usize;
    let bytes = fields.take(size).ok_or("truncated record")?;
    if crc32c::crc32c(bytes) != crc {
        return Err("record checksum mismatch".to_owned());
    }
    let mut records =
        decode_records(content.slice(at..at + size)).map_err(|error| error.to_string())?;
    match (records.pop(), records.is_empty()) {
        (Some(record), true) => Ok(Placed {
            at: start + at,
            record,
        }),
        _ => Err("empty record".to_owned()),
    }
}

/// Decodes a command. The tag 200 of the test level is a topic with a label.
fn command(content: &[u8]) -> Option<Command> {
    versioned(content).or_else(|| match versioned::<(u32, Topic, String)>(content)? {
        (200, topic, _label) => Some(Command::PutTopic(topic)),
        _ => None,
    })
}

/// Decodes a value that follows the version of the commands.
fn versioned<T: DeserializeOwned>(content: &[u8]) -> Option<T> {
    let (version, command) = content.split_first()?;
    decode(command).filter(|_| *version == 1)
}

/// A member: its id, its address, whether it is a witness, and the format level.
type Member = (u64, String, bool, u16);

/// Decodes a membership entry into the sets of voters and the members.
fn membership(payload: &[u8]) -> Option<(Vec<Vec<u64>>, Vec<Member>)> {
    decode(payload.strip_prefix(&[1])?)
}

/// Returns all members of a membership entry with their addresses, or `None` if it is invalid.
pub fn members(payload: &[u8]) -> Option<BTreeMap<u64, String>> {
    let members = membership(payload)?.1.into_iter();
    Some(members.map(|(id, address, ..)| (id, address)).collect())
}

/// Returns all voters of a membership entry.
pub fn voters(payload: &[u8]) -> Option<Vec<u64>> {
    let (lists, _members) = membership(payload)?;
    let mut voters = lists.concat();
    voters.sort_unstable();
    voters.dedup();
    Some(voters)
}

/// Decodes exactly one value, rejecting trailing bytes.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let options = bincode::DefaultOptions::new().with_limit(bytes.len() as u64);
    options.deserialize(bytes).ok()
}
