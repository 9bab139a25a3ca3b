//! Read access to a running node, for the checks.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use bytes::Bytes;
use quorumlog_broker::handlers::Node;
use quorumlog_broker::node::RunningNode;
use quorumlog_drills::wire::{Record, RecordError, decode_records};
use quorumlog_protocol::filter::Filter;
use quorumlog_raft::{Group, Role, Status};
use quorumlog_store::{ClockState, ReadLimits, ReadOutcome, Store, StoreError};

/// The reason why a node did not return the records of a queue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("offset {0}: {1:?}")]
    NoProgress(i64, ReadOutcome),
}

/// Handles through which the checks observe a running node.
pub(crate) struct NodeHandles {
    pub node: Arc<Node>,
    pub group: Group,
    pub store: Store,
    /// Status right after the start, before the node has received any message.
    pub boot: Status,
}

impl NodeHandles {
    /// Takes the handles of a node that has just started.
    pub async fn of(node: &RunningNode) -> NodeHandles {
        let node = &node.router().node;
        let cluster = &node.routing;
        NodeHandles {
            node: node.clone(),
            boot: cluster.group.status().await,
            group: cluster.group.clone(),
            store: cluster.store.clone(),
        }
    }

    /// Returns the term in which the node leads, or `None` if it is not the leader.
    pub fn leader_term(&self) -> Option<u64> {
        let view = self.group.view();
        let view = view.borrow();
        (view.role == Role::Leader).then_some(view.term)
    }

    /// Returns the first offset of a queue and the offset after its last message.
    pub fn queue_bounds(&self, topic: &str, queue: i32) -> (i64, i64) {
        self.store.queue_bounds(topic, queue).unwrap_or((0, 0))
    }

    /// Returns the records from offset `from` in wire format, and the offset that follows them.
    pub fn read(&self, topic: &str, queue: i32, from: i64) -> Result<(Bytes, i64), ReadError> {
        let limits = ReadLimits {
            messages_max: 64,
            bytes_max: 1 << 20,
        };
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1);
        let read = self
            .store
            .read(topic, queue, from, limits, &Filter::All, host);
        match read? {
            ReadOutcome::Found { records, next, .. } if next > from => Ok((records, next)),
            other => Err(ReadError::NoProgress(from, other)),
        }
    }

    /// Returns all records of a queue.
    pub fn read_all(&self, topic: &str, queue: i32) -> Result<Vec<Record>, ReadError> {
        let ((mut from, end), mut records) = (self.queue_bounds(topic, queue), Vec::new());
        while from < end {
            let (bytes, next) = self.read(topic, queue, from)?;
            records.extend(decode_records(bytes)?);
            from = next;
        }
        Ok(records)
    }

    /// Returns the clocks of the state machine.
    pub fn clock(&self) -> ClockState {
        self.store.clock()
    }

    /// Returns the queue offset up to which messages of a delay level have been delivered.
    pub fn delivered(&self, level: u32) -> i64 {
        self.store.delay_progress(level)
    }

    pub fn consumer_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        self.store.consumer_offset(group, topic, queue)
    }

    /// Formats the clock, topics, consumer groups and members for comparison between nodes.
    pub fn tables(&self) -> String {
        let store = &self.store;
        format!(
            "{} {:?} {:?} {:?}",
            store.clock().log_time_ms,
            store.topics(),
            store.groups(),
            store.nodes()
        )
    }
}
