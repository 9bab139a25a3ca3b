//! Encoding of frame payloads. The formats are versioned and contain no openraft type.
//!
//! A payload starts with a version byte, followed by a size-limited bincode header. In an append
//! request, a fixed-width entry table and the raw entry payloads follow, so large payloads are not
//! copied for sending or decoding.

use bincode::Options;
use bytes::{BufMut, Bytes};
use openraft::entry::EntryPayload;
use openraft::raft::{StreamAppendError, TransferLeaderError};
use openraft::vote::{RaftLeaderId, RaftVote as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::frame::FirstBytes;
use super::peer_status::{PeerStatus, Report, Slowness};
use crate::checksum::Checksummed;
use crate::log::Wanted;
use crate::storage::entry::{
    AppendEntriesRequest, LogEntry, Payload, RaftVote as Vote, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse, entry_id, members,
    membership, raft_log_id,
};
use crate::storage::forced_vote::{forced, is_forced};
use crate::types::{EntryId, Members, NodeId, NodeName, Stamp};

/// Payload format version. The handshake rejects peers of other versions, so any other version byte
/// is malformed data.
const VERSION: u8 = 1;
/// Maximum length in bytes of an encoded header, which holds only a few integers.
const MAX_HEADER_BYTES: u64 = 4 << 10;
/// Maximum length of an encoded membership, in bytes.
const MAX_MEMBERS_BYTES: u64 = 64 << 10;
/// Maximum number of entries in one request. A leader sends at most 300.
const MAX_ENTRIES: usize = 4096;
/// Length in bytes of one row of an append request's entry table: term 8, index 8, kind 1, payload
/// length 4.
const ENTRY_HEADER_BYTES: usize = 21;

/// Upper bound of terms and log indexes. It leaves space for all later increments.
const COUNTER_MAX: u64 = 1 << 62;

const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Reason why a payload cannot be decoded. The connection is then closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("unsupported payload version {0}, expected {VERSION}")]
    Version(u8),
    #[error("{what}: {source} (first bytes {first})")]
    Header {
        what: &'static str,
        source: bincode::Error,
        first: FirstBytes,
    },
    #[error("{what} is truncated ({bytes} bytes)")]
    Short { what: &'static str, bytes: usize },
    #[error("{count} trailing bytes after {what}")]
    Trailing { what: &'static str, count: usize },
    #[error("too many entries in one request: {0}")]
    TooManyEntries(u64),
    #[error("entry {id} cannot follow {previous:?}")]
    NotConsecutive {
        id: EntryId,
        previous: Option<EntryId>,
    },
    #[error("entry {id} has unknown kind {kind}")]
    EntryKind { id: EntryId, kind: u8 },
    #[error("membership of entry {id}: {what}")]
    Membership { id: EntryId, what: String },
    #[error("{0} contradicts itself, or has a term or index that is out of range")]
    Implausible(&'static str),
    #[error(
        "the request carries the vote of node {}, but node {} sent it",
        NodeName(*.signed), NodeName(*.from)
    )]
    NotTheSender { signed: NodeId, from: NodeId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct VoteData {
    term: u64,
    node: NodeId,
    committed: bool,
}

impl From<&Vote> for VoteData {
    fn from(vote: &Vote) -> VoteData {
        VoteData {
            term: vote.leader_id.term,
            node: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl From<VoteData> for Vote {
    fn from(data: VoteData) -> Vote {
        let leader = RaftLeaderId::new(data.term, data.node);
        Vote::from_leader_id(leader, data.committed)
    }
}

#[derive(Serialize, Deserialize)]
struct VoteRequestData {
    vote: VoteData,
    last: Option<EntryId>,
    transfer: bool,
}

#[derive(Serialize, Deserialize)]
struct VoteAnswerData {
    vote: VoteData,
    last: Option<EntryId>,
    granted: bool,
}

#[derive(Serialize, Deserialize)]
struct AppendData {
    /// Id of the replication stream; 0 for a request outside a stream.
    stream: u64,
    vote: VoteData,
    previous: Option<EntryId>,
    committed: Option<EntryId>,
    entries: u64,
}

enum AppendAnswerData {
    Matched(Option<EntryId>),
    Conflict(EntryId),
    HigherVote(VoteData),
}

quorumlog_tagged::tagged!(AppendAnswerData { 0 => Matched(id), 1 => Conflict(id), 2 => HigherVote(vote) });

#[derive(Serialize, Deserialize)]
struct TransferData {
    from: VoteData,
    to: NodeId,
    last: Option<EntryId>,
}

enum TransferAnswerData {
    Accepted,
    VoteChanged {
        expected: VoteData,
        actual: VoteData,
    },
    LogNotFlushed {
        expected: Option<EntryId>,
        actual: Option<EntryId>,
    },
}

quorumlog_tagged::tagged!(TransferAnswerData {
    0 => Accepted,
    1 => VoteChanged { expected, actual },
    2 => LogNotFlushed { expected, actual },
});

fn options(limit: u64) -> impl Options {
    bincode::DefaultOptions::new().with_limit(limit)
}

fn encode<T: Serialize>(data: &T) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    options(MAX_HEADER_BYTES)
        .serialize_into(&mut bytes, data)
        .expect("headers are far below the size limit");
    bytes
}

/// Decodes a header, and returns it with the number of bytes consumed.
fn decode_prefix<T: DeserializeOwned>(
    what: &'static str,
    payload: &[u8],
) -> Result<(T, usize), CodecError> {
    let (version, mut rest) = payload
        .split_first()
        .ok_or(CodecError::Short { what, bytes: 0 })?;
    if *version != VERSION {
        return Err(CodecError::Version(*version));
    }
    let data = options(MAX_HEADER_BYTES)
        .deserialize_from(&mut rest)
        .map_err(|source| CodecError::Header {
            what,
            source,
            first: FirstBytes::of(payload),
        })?;
    Ok((data, payload.len() - rest.len()))
}

fn decode<T: DeserializeOwned>(what: &'static str, payload: &[u8]) -> Result<T, CodecError> {
    let (data, used) = decode_prefix(what, payload)?;
    match payload.len() - used {
        0 => Ok(data),
        count => Err(CodecError::Trailing { what, count }),
    }
}

fn ids(id: &Option<crate::storage::entry::RaftLogId>) -> Option<EntryId> {
    id.as_ref().map(entry_id)
}

/// Checks that the vote in a request belongs to the node that sent the request.
fn signed_by(vote: &Vote, from: NodeId) -> Result<(), CodecError> {
    match vote.leader_id.voted_for {
        signed if signed == from => Ok(()),
        signed => Err(CodecError::NotTheSender { signed, from }),
    }
}

/// Checks a request that a leader (`committed`) or a candidate sends. A leader knows no entry of
/// a later term than its own. openraft asserts these properties.
fn check_plausible(
    what: &'static str,
    vote: VoteData,
    committed: bool,
    entries: &[Option<EntryId>],
) -> Result<(), CodecError> {
    let is_known = |id: &EntryId| id.term <= vote.term && id.index < COUNTER_MAX;
    let is_plausible = vote.committed == committed
        && vote.term < COUNTER_MAX
        && entries.iter().flatten().all(is_known);
    is_plausible.ok_or(CodecError::Implausible(what))
}

pub(crate) fn encode_vote(request: &VoteRequest) -> Vec<u8> {
    encode(&VoteRequestData {
        vote: (&request.vote).into(),
        last: ids(&request.last_log_id),
        transfer: is_forced(request),
    })
}

/// Decodes a vote request from the peer `from`, which must be the candidate.
pub(crate) fn decode_vote(payload: &[u8], from: NodeId) -> Result<VoteRequest, CodecError> {
    let data: VoteRequestData = decode("a vote request", payload)?;
    let vote = data.vote.into();
    signed_by(&vote, from)?;
    check_plausible("a vote request", data.vote, false, &[])?;
    let request = VoteRequest::new(vote, data.last.map(raft_log_id));
    Ok(if data.transfer {
        forced(request)
    } else {
        request
    })
}

pub(crate) fn encode_vote_answer(answer: &VoteResponse) -> Vec<u8> {
    encode(&VoteAnswerData {
        vote: (&answer.vote).into(),
        last: ids(&answer.last_log_id),
        granted: answer.vote_granted,
    })
}

pub(crate) fn decode_vote_answer(payload: &[u8]) -> Result<VoteResponse, CodecError> {
    let data: VoteAnswerData = decode("a vote response", payload)?;
    let vote: Vote = data.vote.into();
    Ok(VoteResponse::new(
        vote,
        data.last.map(raft_log_id),
        data.granted,
    ))
}

/// Encodes an append request. Returns the head (header and entry table) and the entry payloads,
/// which follow the head in order.
pub(crate) fn encode_append(
    request: &AppendEntriesRequest,
    stream: u64,
) -> (Vec<u8>, Vec<Checksummed>) {
    let mut head = encode(&AppendData {
        stream,
        vote: (&request.vote).into(),
        previous: ids(&request.prev_log_id),
        committed: ids(&request.leader_commit),
        entries: request.entries.len() as u64,
    });
    head.reserve(request.entries.len() * ENTRY_HEADER_BYTES);
    let mut body = Vec::with_capacity(request.entries.len());
    for entry in &request.entries {
        let id = entry_id(&entry.id);
        let (kind, payload) = match &entry.content {
            EntryPayload::Blank => (BLANK, Stamp::encode(entry.stamp).into()),
            EntryPayload::Normal(payload) => (NORMAL, payload.0.clone()),
            EntryPayload::Membership(membership) => {
                (MEMBERSHIP, encode_members(&members(membership)).into())
            }
        };
        head.put_u64_le(id.term);
        head.put_u64_le(id.index);
        head.put_u8(kind);
        // `OutFrame` rejects frames above 20 MiB, so a saturated length is never sent.
        head.put_u32_le(u32::try_from(payload.len()).unwrap_or(u32::MAX));
        body.push(payload);
    }
    (head, body)
}

fn encode_members(members: &Members) -> Bytes {
    let bytes = options(MAX_MEMBERS_BYTES)
        .serialize(members)
        .expect("a membership is far below the size limit");
    Bytes::from(bytes)
}

/// Decodes an append request and its stream id. Entry payloads are slices of `payload`.
pub(crate) fn decode_append(
    payload: &Checksummed,
    from: NodeId,
) -> Result<(AppendEntriesRequest, u64), CodecError> {
    const WHAT: &str = "an append request";
    let (data, used): (AppendData, usize) = decode_prefix(WHAT, payload)?;
    let vote: Vote = data.vote.into();
    signed_by(&vote, from)?;
    let short = CodecError::Short {
        what: WHAT,
        bytes: payload.len(),
    };
    let count = usize::try_from(data.entries)
        .ok()
        .filter(|count| *count <= MAX_ENTRIES)
        .ok_or(CodecError::TooManyEntries(data.entries))?;
    let table_end = used + count * ENTRY_HEADER_BYTES;
    let Some(table) = payload.get(used..table_end) else {
        return Err(short);
    };
    let mut entries = Vec::with_capacity(count);
    let mut previous = data.previous;
    let mut rest = payload.clone();
    rest.split_to(table_end);
    for header in table.as_chunks::<ENTRY_HEADER_BYTES>().0 {
        let (id, kind, length) = entry_header(header);
        let expected = previous.map_or(Some(0), |previous| previous.index.checked_add(1));
        if Some(id.index) != expected || previous.is_some_and(|previous| id.term < previous.term) {
            return Err(CodecError::NotConsecutive { id, previous });
        }
        if length > rest.len() {
            return Err(short);
        }
        let payload = rest.split_to(length);
        entries.push(LogEntry {
            id: raft_log_id(id),
            stamp: Stamp::decode(&payload).filter(|_| kind == BLANK),
            content: entry_content(id, kind, payload)?,
            position: 0,
        });
        previous = Some(id);
    }
    if !rest.is_empty() {
        return Err(CodecError::Trailing {
            what: WHAT,
            count: rest.len(),
        });
    }
    let request = AppendEntriesRequest {
        vote,
        prev_log_id: data.previous.map(raft_log_id),
        entries,
        leader_commit: data.committed.map(raft_log_id),
    };
    Ok((request, data.stream))
}

/// Like [`decode_append`], for a request that asks this node to follow its sender.
pub(crate) fn decode_leader_append(
    payload: &Checksummed,
    from: NodeId,
) -> Result<(AppendEntriesRequest, u64), CodecError> {
    let (request, stream) = decode_append(payload, from)?;
    let last = request.entries.last().map(|entry| entry.id);
    let known = [request.prev_log_id, request.leader_commit, last].map(|id| ids(&id));
    check_plausible("an append request", (&request.vote).into(), true, &known)?;
    Ok((request, stream))
}

fn entry_header(bytes: &[u8]) -> (EntryId, u8, usize) {
    let u64_at = |at: usize| {
        let mut number = [0; 8];
        number.copy_from_slice(&bytes[at..at + 8]);
        u64::from_le_bytes(number)
    };
    let length = u32::from_le_bytes([bytes[17], bytes[18], bytes[19], bytes[20]]);
    let id = EntryId {
        term: u64_at(0),
        index: u64_at(8),
    };
    (id, bytes[16], length as usize)
}

fn entry_content(
    id: EntryId,
    kind: u8,
    payload: Checksummed,
) -> Result<crate::storage::entry::EntryContent, CodecError> {
    match kind {
        BLANK if payload.is_empty() || Stamp::decode(&payload).is_some() => Ok(EntryPayload::Blank),
        BLANK => Err(CodecError::Trailing {
            what: "a blank entry",
            count: payload.len(),
        }),
        NORMAL => Ok(EntryPayload::Normal(Payload(payload))),
        MEMBERSHIP => {
            let wrong = |what: String| CodecError::Membership { id, what };
            let data: Members = options(MAX_MEMBERS_BYTES)
                .deserialize(&payload)
                .map_err(|error| wrong(error.to_string()))?;
            membership(&data)
                .map(EntryPayload::Membership)
                .map_err(|error| wrong(error.to_string()))
        }
        kind => Err(CodecError::EntryKind { id, kind }),
    }
}

pub(crate) fn encode_append_answer(answer: &StreamAppendResult) -> Vec<u8> {
    encode(&match answer {
        Ok(matched) => AppendAnswerData::Matched(ids(matched)),
        Err(StreamAppendError::Conflict(id)) => AppendAnswerData::Conflict(entry_id(id)),
        Err(StreamAppendError::HigherVote(vote)) => AppendAnswerData::HigherVote(vote.into()),
    })
}

pub(crate) fn decode_append_answer(payload: &[u8]) -> Result<StreamAppendResult, CodecError> {
    Ok(match decode("an append response", payload)? {
        AppendAnswerData::Matched(id) => Ok(id.map(raft_log_id)),
        AppendAnswerData::Conflict(id) => Err(StreamAppendError::Conflict(raft_log_id(id))),
        AppendAnswerData::HigherVote(vote) => Err(StreamAppendError::HigherVote(vote.into())),
    })
}

pub(crate) fn encode_transfer(request: &TransferLeaderRequest) -> Vec<u8> {
    encode(&TransferData {
        from: request.from_leader().into(),
        to: *request.to_node_id(),
        last: request.last_log_id().map(entry_id),
    })
}

pub(crate) fn decode_transfer(
    payload: &[u8],
    from: NodeId,
) -> Result<TransferLeaderRequest, CodecError> {
    let data: TransferData = decode("a transfer request", payload)?;
    let vote = data.from.into();
    signed_by(&vote, from)?;
    check_plausible("a transfer request", data.from, true, &[data.last])?;
    Ok(TransferLeaderRequest::new(
        vote,
        data.to,
        data.last.map(raft_log_id),
    ))
}

pub(crate) fn encode_transfer_answer(answer: &TransferLeaderResponse) -> Vec<u8> {
    encode(&match answer {
        Ok(()) => TransferAnswerData::Accepted,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            TransferAnswerData::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            }
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            TransferAnswerData::LogNotFlushed {
                expected: ids(expected),
                actual: ids(actual),
            }
        }
    })
}

pub(crate) fn decode_transfer_answer(payload: &[u8]) -> Result<TransferLeaderResponse, CodecError> {
    Ok(match decode("a transfer response", payload)? {
        TransferAnswerData::Accepted => Ok(()),
        TransferAnswerData::VoteChanged { expected, actual } => {
            Err(TransferLeaderError::VoteChanged {
                expected: expected.into(),
                actual: actual.into(),
            })
        }
        TransferAnswerData::LogNotFlushed { expected, actual } => {
            Err(TransferLeaderError::LogNotFlushed {
                expected: expected.map(raft_log_id),
                actual: actual.map(raft_log_id),
            })
        }
    })
}

/// Encodes a request for the id of the entry at index `after` and, if `wanted`, the entries that
/// follow it.
pub(crate) fn encode_entries(after: Option<u64>, wanted: bool) -> Vec<u8> {
    encode(&(after, wanted))
}

pub(crate) fn decode_entries(payload: &[u8]) -> Result<(Option<u64>, bool), CodecError> {
    decode("a request for entries", payload)
}

pub(crate) fn encode_copies(wanted: Wanted) -> Vec<u8> {
    encode(&wanted)
}

pub(crate) fn decode_copies(payload: &[u8]) -> Result<Wanted, CodecError> {
    decode("a request for copies", payload)
}

/// Header of a snapshot chunk.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotPart {
    /// Term of the leader that sends the snapshot.
    pub term: u64,
    /// The last entry that the snapshot covers.
    pub id: EntryId,
    /// Log position after the last entry that the snapshot covers.
    pub end: u64,
    /// Number of bytes in the leader's log after the snapshot.
    pub retained: u64,
    /// Length of the whole encoded snapshot in bytes; 0 in an offer, which has no data.
    pub total: u64,
    pub offset: u64,
}

pub(crate) fn encode_snapshot(part: &SnapshotPart, bytes: &[u8]) -> Vec<u8> {
    [&encode(part), bytes].concat()
}

pub(crate) fn decode_snapshot(payload: &Bytes) -> Result<(SnapshotPart, Bytes), CodecError> {
    let (part, used) = decode_prefix("a snapshot chunk", payload)?;
    Ok((part, payload.slice(used..)))
}

/// Encodes the response to a snapshot chunk: the number of snapshot bytes received so far.
pub(crate) fn encode_snapshot_answer(received: u64) -> Vec<u8> {
    encode(&received)
}

pub(crate) fn decode_snapshot_answer(payload: &[u8]) -> Result<u64, CodecError> {
    decode("a snapshot response", payload)
}

/// Encodes an append request outside a stream, in one buffer.
pub(crate) fn encode_single_append(request: &AppendEntriesRequest) -> Vec<u8> {
    let (mut head, body) = encode_append(request, 0);
    body.iter().for_each(|part| head.extend_from_slice(part));
    head
}

pub(crate) fn encode_status(status: &PeerStatus) -> Vec<u8> {
    let mut bytes = encode(status);
    bytes.extend(Some(status.slowness.to_byte()).filter(|byte| *byte != 0));
    bytes
}

/// Decodes a status, and ignores the fields that a later version has appended.
pub(crate) fn decode_status(payload: &[u8]) -> Result<PeerStatus, CodecError> {
    let (status, used) = decode_prefix("a status", payload)?;
    Ok(PeerStatus {
        slowness: Slowness::from_byte(payload.get(used).copied().unwrap_or(0)),
        ..status
    })
}

pub(crate) fn encode_report(report: &Report) -> bincode::Result<Vec<u8>> {
    options(MAX_MEMBERS_BYTES).serialize(report)
}

pub(crate) fn decode_report(payload: &[u8]) -> Option<Report> {
    options(MAX_MEMBERS_BYTES).deserialize(payload).ok()
}

#[cfg(test)]
mod tests;
