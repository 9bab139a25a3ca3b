//! The routing decisions for reads and writes, as pure functions.

use std::time::Duration;

use quorumlog_api::Failure;
use quorumlog_raft::{NodeId, Refusal};

use crate::routing::Leadership;
use crate::routing::endpoint::{Merge, Placement};
use crate::routing::stream::Stall;

/// The leader's decision about a write.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Admission {
    Open,
    /// No write can be proposed, so the write and the rest of its pass return to their node.
    Wait(Stall),
    /// Only this write is refused, so that smaller kinds of writes still pass on a full disk.
    Refuse(Failure),
}

/// Decides about a write from `gate`, the result of this node's admission check. `is_local` states
/// whether this node has received the write from its client.
pub(super) fn admit_write(
    gate: Result<(), Refusal>,
    is_local: bool,
    write_hold: Duration,
    no_leader: impl FnOnce() -> Failure,
) -> Admission {
    let Err(refusal) = gate else {
        return Admission::Open;
    };
    let is_lasting = match refusal {
        Refusal::Stopping if is_local => true,
        Refusal::NotLeader { .. } | Refusal::NotReady | Refusal::Stopping => {
            return Admission::Wait(Stall::new(no_leader()));
        }
        // A short lapse of the lease often means only a busy machine.
        Refusal::NoLease { since_ms, .. } => u128::from(since_ms) >= write_hold.as_millis(),
        // The voter that is missing from the majority may respond again in a moment.
        Refusal::ReplicasStalled | Refusal::ReplicasBehind => false,
        Refusal::DiskFull { .. }
        | Refusal::ReplicasFull
        | Refusal::WitnessFull
        | Refusal::TooLarge { .. } => {
            return Admission::Refuse(refusal.into());
        }
    };
    Admission::Wait(Stall {
        refusal: refusal.into(),
        is_lasting,
    })
}

/// The state of this node, as far as it decides where a read is served.
#[derive(Clone, Debug)]
pub(super) struct NodeState {
    pub node: NodeId,
    /// The reason why this node cannot serve the read as the leader.
    pub gate: Refusal,
    pub leadership: Leadership,
    /// Whether the verdict of this node permits local reads.
    pub reads_locally: bool,
    /// Whether this node is a remote replica that serves consumers from its log.
    pub serves_site: bool,
    /// `ServingVerdict::stale_reads`.
    pub stale_reads: bool,
    /// Whether this node is behind the monotonic read index.
    pub is_behind: bool,
    /// `ServingVerdict::follower_pulls`.
    pub follower_pulls: bool,
    /// Whether this node registers with external name servers.
    pub registers: bool,
}

/// The history of one read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReadHistory {
    /// Whether a peer has forwarded the read. Such a read is never forwarded again.
    pub is_forwarded: bool,
    /// The result of waiting for this node to catch up, if the read has waited.
    pub has_caught_up: Option<bool>,
    /// Whether this node's state lacks the item. Only the leader can confirm its absence.
    pub lacks_item: bool,
    /// Whether forwarding has failed since the last wait.
    pub has_failed: bool,
    /// Whether the deadline has passed.
    pub is_late: bool,
}

/// The next step of a read that this node cannot serve as the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadStep {
    /// Serve the read from this node's state, which may be stale.
    ServeHere,
    /// Wait briefly to reach the monotonic read index. Forwarding would raise that index further,
    /// and a busy follower would never serve reads again.
    CatchUp,
    Forward(NodeId),
    /// Wait for an election or for the lease. Reads wait even for a lasting lapse, because the C++
    /// client treats any error of an offset query as "the group has never consumed".
    Wait,
    /// Return this node's state with a remark that no majority has confirmed it.
    ServeLastKnown,
    Refuse,
    /// The peer must find the leader.
    ReturnToPeer,
}

pub(super) fn next_read_step(
    placement: Placement,
    state: &NodeState,
    history: ReadHistory,
) -> ReadStep {
    if let Some(step) = stale_step(placement, state, history) {
        return step;
    }
    let is_hopeless = history.is_late || state.leadership.is_lost();
    match state.gate {
        // A call to a powered-off master would fail only when its connection times out.
        _ if matches!(state.leadership, Leadership::NoMaster { .. }) => {}
        Refusal::NotLeader { .. } | Refusal::NotReady | Refusal::Stopping
            if history.is_forwarded => {}
        Refusal::NotLeader {
            leader: Some(leader),
        } if leader != state.node && !history.has_failed => return ReadStep::Forward(leader),
        Refusal::NotLeader { .. } | Refusal::NotReady | Refusal::NoLease { .. } if !is_hopeless => {
            return ReadStep::Wait;
        }
        // Only a pop gets these refusals. A peer could not name their cause.
        Refusal::ReplicasStalled | Refusal::ReplicasBehind if !is_hopeless => {
            return ReadStep::Wait;
        }
        Refusal::ReplicasStalled
        | Refusal::ReplicasBehind
        | Refusal::DiskFull { .. }
        | Refusal::ReplicasFull
        | Refusal::WitnessFull => {
            return ReadStep::Refuse;
        }
        _ => {}
    }
    match (placement, state.leadership) {
        _ if history.is_forwarded => ReadStep::ReturnToPeer,
        (Placement::FreshOrSlave | Placement::FreshOrLastKnown, Leadership::NoMaster { .. }) => {
            ReadStep::ServeLastKnown
        }
        (Placement::FreshOrSlave, _) if state.serves_site => ReadStep::ServeLastKnown,
        // An external name server would have directed the tool to a leader beyond a partition.
        (Placement::FreshOrLastKnown, Leadership::NoQuorum { is_certain })
            if state.stale_reads && (is_certain || state.registers) =>
        {
            ReadStep::ServeLastKnown
        }
        _ => ReadStep::Refuse,
    }
}

/// Returns the step of a read that this node may serve from its own state.
fn stale_step(placement: Placement, state: &NodeState, history: ReadHistory) -> Option<ReadStep> {
    let serves = match placement {
        Placement::ThisNode | Placement::EachNode(_) | Placement::NodeOfClient => {
            return Some(ReadStep::ServeHere);
        }
        _ if history.lacks_item => return None,
        Placement::LocalRead if state.reads_locally => return Some(ReadStep::ServeHere),
        Placement::LocalRead => false,
        Placement::StaleRead => state.stale_reads,
        Placement::SlaveRead if state.serves_site => return Some(ReadStep::ServeHere),
        Placement::SlaveRead => state.follower_pulls,
        _ => return None,
    };
    if matches!(state.leadership, Leadership::NoMaster { .. }) {
        return (serves || !history.is_forwarded).then_some(ReadStep::ServeHere);
    }
    match (serves, state.is_behind, history.has_caught_up) {
        (false, ..) | (_, true, Some(false)) => None,
        (_, true, None) => Some(ReadStep::CatchUp),
        _ => Some(ReadStep::ServeHere),
    }
}

/// The next step after the handler of a read has run on this node.
#[derive(Clone, Copy, Debug)]
pub(super) enum AfterRead {
    Respond,
    /// The lease ended during the read, so a new leader may have acknowledged writes.
    Repeat,
    /// A follower may lag, so only the leader can confirm that something does not exist.
    AskLeader,
    /// Any node can return the item, but only the leader can confirm its absence.
    LookUpOnPeers,
    AskNodeOfClient,
    Merge(Merge),
    ReturnToPeer,
}

/// `lacks_item` states whether the handler returned [`Failure::NotHere`]. `is_fresh` returns
/// whether this node held the lease both before and after the read.
pub(super) fn after_read(
    placement: Placement,
    is_forwarded: bool,
    lacks_item: bool,
    is_fresh: impl Fn() -> bool,
) -> AfterRead {
    use Placement::*;
    match placement {
        FreshRead | FreshOrSlave | FreshOrLastKnown if !is_fresh() => AfterRead::Repeat,
        EachNode(merge) if !is_forwarded => AfterRead::Merge(merge),
        NodeOfClient if lacks_item && is_forwarded => AfterRead::ReturnToPeer,
        NodeOfClient if lacks_item => AfterRead::AskNodeOfClient,
        ThisNode | LocalRead | StaleRead | SlaveRead if lacks_item && !is_fresh() => {
            match placement {
                _ if is_forwarded => AfterRead::ReturnToPeer,
                ThisNode => AfterRead::LookUpOnPeers,
                _ => AfterRead::AskLeader,
            }
        }
        _ => AfterRead::Respond,
    }
}

#[cfg(test)]
mod tests;
