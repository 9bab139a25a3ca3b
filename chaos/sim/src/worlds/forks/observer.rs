//! The messages that each node serves, and the invariants between nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quorumlog_drills::wire::decode_records;
use quorumlog_raft::NodeId;

use crate::check::verdict::{Verdict, violated};
use crate::host::broker::NodeHandles;
use crate::host::tcp::Machine;

pub(super) const TOPIC: &str = "orders";

/// The log position and the body of each message by offset. Every send has its own body.
type Messages = BTreeMap<i64, (u64, Bytes)>;

/// The observations of one volume.
#[derive(Clone, Default)]
pub(super) struct Observed {
    /// The messages that the current process has applied.
    served: Messages,
    /// The messages that any process found committed on the volume when it started. This bounds an
    /// undetected fork: only later messages may be replaced.
    committed: Messages,
}

impl Observed {
    /// Prepares for the next process. If `may_lose`, the volume may give up committed messages.
    pub fn restart(&mut self, may_lose: bool) {
        self.served.clear();
        if may_lose {
            self.committed.clear();
        }
    }

    /// Reads the messages that the node has applied since the last call.
    pub fn update(&mut self, machine: Machine, node: &NodeHandles) -> Verdict {
        let (first, end) = node.queue_bounds(TOPIC, 0);
        let mut from = self
            .served
            .last_key_value()
            .map_or(0, |(last, _)| last + 1)
            .max(first);
        // A read fails while only the gap of an epoch follows.
        while from < end
            && let Ok((bytes, next)) = node.read(TOPIC, 0, from)
        {
            for record in decode_records(bytes).expect("valid records") {
                let message = (record.position as u64, record.body);
                if message.0 < node.boot.applied_position {
                    self.committed
                        .entry(record.offset)
                        .or_insert(message.clone());
                }
                self.served.insert(record.offset, message);
            }
            from = next;
        }
        // A snapshot replaces messages before the node applies their deletion.
        let purged = node.group.reader().first_position();
        let mut retained = self
            .committed
            .range(first..)
            .filter(|(_, message)| message.0 >= purged);
        match retained.find(|(offset, body)| self.served.get(offset) != Some(body)) {
            Some((offset, _)) => violated(
                "I-37 a node keeps its committed messages",
                format!("n{machine} has lost offset {offset}"),
            ),
            None => Ok(()),
        }
    }

    /// Checks that the two nodes, which count each other as replicas, serve the same messages.
    pub fn check_same(&self, other: &Observed, machines: (Machine, Machine)) -> Verdict {
        let differs = |(offset, body): &(&i64, &_)| {
            other
                .served
                .get(offset)
                .is_some_and(|theirs| theirs != *body)
        };
        match self.served.iter().find(differs) {
            Some((offset, _)) => violated(
                "I-36 replicas serve the same messages",
                format!("the nodes {machines:?} differ at offset {offset}"),
            ),
            None => Ok(()),
        }
    }
}

/// Returns whether the process of `follower` has accepted `leader`, and the leader has a response.
pub(super) fn replicates(leader: &NodeHandles, follower: &NodeHandles) -> bool {
    let status = |node: &NodeHandles| node.group.status().now_or_never().expect("does not wait");
    let (leader, follower) = (status(leader), status(follower));
    let mut replicas = leader.replicas.iter();
    follower.ready
        && (follower.leader, follower.term) == (Some(leader.node), leader.term)
        && replicas.any(|replica| replica.node == follower.node && replica.matched.is_some())
}

/// Returns the machines that a node refuses.
pub(super) fn refused_by(node: &NodeHandles) -> Vec<Machine> {
    let machine = |node: &NodeId| *node as Machine - 1;
    node.group.forks().borrow().keys().map(machine).collect()
}
