//! The queue of writes that wait to be forwarded, and the rules that divide it into batches.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_raft::NodeId;
use tokio::time::Instant;

use crate::api::RequestKind;
use crate::cluster::forwarding::RESPONSE_MARGIN;
use crate::cluster::forwarding::wire::BATCH_WRITES_MAX;

/// The largest amount of the write queue that the writes of a batch may hold, in bytes. A single
/// write may exceed it.
const BATCH_BYTES_MAX: u64 = 256 * 1024;
/// The largest distance of a write's deadline from that of its batch's first write. The leader's
/// response to the latest write must still arrive before the earliest deadline.
const DEADLINE_DISTANCE_MAX: Duration = RESPONSE_MARGIN.checked_div(4).unwrap();

/// Batches of writes of type `W`, oldest first.
pub(super) struct Outbox<W> {
    batches: Mutex<Vec<(Shape, VecDeque<W>)>>,
    /// Held while batches are taken and started, so that two flushes cannot interleave.
    flushing: Mutex<()>,
}

impl<W> Outbox<W> {
    pub fn new() -> Outbox<W> {
        Outbox {
            batches: Mutex::default(),
            flushing: Mutex::default(),
        }
    }

    /// Queues a write. Returns true if the queue was empty, so that a flush must be scheduled.
    pub fn push(&self, shape: Shape, write: W) -> bool {
        let mut batches = self.batches.lock();
        if let Some((batch, writes)) = batches.last_mut()
            && let Some(joined) = batch.joined(shape)
        {
            *batch = joined;
            writes.push_back(write);
            return false;
        }
        batches.push((shape, [write].into()));
        batches.len() == 1
    }

    /// Passes each queued batch and its leader to `start`, in order. `start` must not flush.
    pub fn flush(&self, mut start: impl FnMut(NodeId, VecDeque<W>)) {
        let _only = self.flushing.lock();
        let batches = std::mem::take(&mut *self.batches.lock());
        for (shape, writes) in batches {
            start(shape.leader, writes);
        }
    }
}

/// The properties of a batch, or of one write, that decide whether the two can be joined.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub leader: NodeId,
    /// The kind of the requests, or `None` for a request whose handler may wait for the disk.
    pub kind: Option<RequestKind>,
    /// Whether the requests are sends that wait for no further replica (`WAIT=false`).
    pub skips_replicas: bool,
    /// The deadline of the first write.
    pub deadline: Instant,
    pub writes: usize,
    pub bytes: u64,
}

impl Shape {
    /// Returns the shape of the batch with `write` added, or `None` if the write needs a new batch.
    fn joined(self, write: Shape) -> Option<Shape> {
        let distance = self.deadline.max(write.deadline) - self.deadline.min(write.deadline);
        let (writes, bytes) = (self.writes + write.writes, self.bytes + write.bytes);
        let fits = (self.leader, self.kind) == (write.leader, write.kind)
            && self.kind.is_some()
            && self.skips_replicas == write.skips_replicas
            && distance <= DEADLINE_DISTANCE_MAX
            && writes <= BATCH_WRITES_MAX
            && bytes <= BATCH_BYTES_MAX;
        fits.then_some(Shape {
            writes,
            bytes,
            ..self
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_holds_similar_writes_up_to_its_limits() {
        let send = Shape {
            leader: 1,
            kind: Some(RequestKind::Send),
            skips_replicas: false,
            deadline: Instant::now() + Duration::from_secs(1),
            writes: 1,
            bytes: 4096,
        };
        let ms = Duration::from_millis;
        let due = |deadline| Shape { deadline, ..send };
        let of_kind = |kind| Shape { kind, ..send };
        let of_size = |writes, bytes| Shape {
            writes,
            bytes,
            ..send
        };
        for (batch, write, joins) in [
            (send, send, true),
            (send, Shape { leader: 2, ..send }, false),
            (send, of_kind(Some(RequestKind::Ack)), false),
            (of_kind(None), of_kind(None), false),
            (
                send,
                Shape {
                    skips_replicas: true,
                    ..send
                },
                false,
            ),
            (send, due(send.deadline + ms(25)), true),
            (send, due(send.deadline + ms(26)), false),
            (send, due(send.deadline - ms(26)), false),
            (of_size(BATCH_WRITES_MAX - 1, 0), send, true),
            (of_size(BATCH_WRITES_MAX, 0), send, false),
            (of_size(1, BATCH_BYTES_MAX - 4096), send, true),
            (of_size(1, BATCH_BYTES_MAX - 4095), send, false),
            (send, of_size(1, BATCH_BYTES_MAX), false),
        ] {
            assert_eq!(batch.joined(write).is_some(), joins, "{batch:?} {write:?}");
        }
    }
}
