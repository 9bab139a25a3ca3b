//! The type configuration for openraft, and conversions between openraft's types and this crate's.

use std::collections::BTreeSet;
use std::fmt;
use std::io;

use bytes::Bytes;
use openraft::entry::{EntryPayload, RaftEntry, RaftPayload};
use openraft::impls::leader_id_std::LeaderId;
use openraft::{ChangeMembers, LogId, Membership, OptionalSend};

use crate::checksum::Checksummed;
use crate::types::{EntryId, Level, Members, NodeId, Peer, Position, Stamp};

/// An opaque proposed payload.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payload(pub Checksummed);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The opaque result of applying one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Applied(pub Bytes);

/// openraft's type configuration.
///
/// A term has at most one leader (`leader_id_std`), so term and index identify a log prefix. The
/// trait is implemented by hand, because openraft's macro cannot set this `Responder`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = Applied;
    type NodeId = NodeId;
    type Node = Peer;
    type Term = u64;
    type LeaderId = LeaderId<u64, NodeId>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = ChangeMembers<NodeId, Peer>;
    type Payload = EntryContent;
    type Entry = LogEntry;
    type Responder<T>
        = super::reply::Reply<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type AsyncRuntime = super::runtime::Runtime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type TermId = <LeaderId<u64, NodeId> as openraft::vote::RaftLeaderId>::Committed;
pub(crate) type RaftLogId = LogId<TermId>;
pub(crate) type RaftVote = openraft::impls::Vote<LeaderId<u64, NodeId>>;
pub(crate) type RaftMembership = Membership<NodeId, Peer>;
pub(crate) type EntryContent = EntryPayload<Payload, RaftMembership>;
pub(crate) type AppendEntriesRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendResult = openraft::raft::AppendResult<TypeConfig>;
/// An [`AppendResult`] without the conflict hint, which the peer format lacks.
pub(crate) type StreamAppendResult = openraft::raft::StreamAppendResult<TypeConfig>;
pub(crate) type TransferLeaderRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
pub(crate) type TransferLeaderResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;

/// A log entry in openraft's form, with its position.
#[derive(Clone, Debug)]
pub(crate) struct LogEntry {
    pub id: RaftLogId,
    pub content: EntryContent,
    /// The stamp of a blank entry. The leader's log storage adds it.
    pub stamp: Option<Stamp>,
    /// Position of the entry's first byte. It is 0 unless the entry was read from the local log.
    pub position: Position,
}

impl LogEntry {
    /// Returns the format level that a membership entry sets.
    pub(crate) fn level(&self) -> Option<Level> {
        match &self.content {
            EntryPayload::Membership(changed) => Some(members(changed).level()),
            EntryPayload::Blank | EntryPayload::Normal(_) => None,
        }
    }

    /// Returns the entry's position plus its payload length: its end, not counting the frame.
    pub(crate) fn end(&self) -> Position {
        match &self.content {
            EntryPayload::Normal(payload) => self.position + payload.0.len() as u64,
            EntryPayload::Blank | EntryPayload::Membership(_) => self.position,
        }
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.id, self.content)
    }
}

impl RaftEntry for LogEntry {
    type CommittedLeaderId = TermId;
    type Payload = EntryContent;

    fn new(log_id: RaftLogId, payload: EntryContent) -> Self {
        LogEntry {
            id: log_id,
            content: payload,
            stamp: None,
            position: 0,
        }
    }

    fn log_id_parts(&self) -> (&TermId, u64) {
        (self.id.committed_leader_id(), self.id.index())
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        self.content.get_membership()
    }
}

/// Converts an openraft log id to an [`EntryId`].
pub(crate) fn entry_id(id: &RaftLogId) -> EntryId {
    EntryId {
        term: id.committed_leader_id().term,
        index: id.index(),
    }
}

/// Converts an [`EntryId`] to an openraft log id.
pub(crate) fn raft_log_id(id: EntryId) -> RaftLogId {
    RaftLogId::new(TermId::new(id.term), id.index)
}

/// Converts an openraft membership to [`Members`].
pub(crate) fn members(membership: &RaftMembership) -> Members {
    Members {
        voters: membership
            .get_joint_config()
            .iter()
            .map(|set| set.iter().copied().collect())
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, peer)| (*id, peer.clone()))
            .collect(),
    }
}

/// Converts [`Members`] to an openraft membership. Fails if a voter is not listed in `nodes`.
pub(crate) fn membership(members: &Members) -> io::Result<RaftMembership> {
    if members.voters.is_empty() && members.nodes.is_empty() {
        return Ok(Membership::default());
    }
    let voters = members
        .voters
        .iter()
        .map(|set| set.iter().copied().collect::<BTreeSet<NodeId>>())
        .collect();
    Membership::new(voters, members.nodes.clone())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}
