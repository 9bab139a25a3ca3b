//! The rules that divide a pass into batches.
//!
//! A batch is only a means of transport. The results of its writes return together, so a batch
//! holds only writes that normally take equally long.

use std::time::Duration;

use quorumlog_api::{ClientRequest, RequestKind};
use quorumlog_protocol::message::{Properties, property};
use tokio::time::Instant;

use crate::routing::endpoint::{Endpoint, Handler};
use crate::routing::forwarding::wire::BATCH_WRITES_MAX;
use crate::routing::request::{RESPONSE_MARGIN, Request};

/// The largest size of the requests of a batch, in bytes. A single
/// write may exceed it.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// The largest distance of a write's deadline from that of its batch's first write. The leader's
/// response to the latest write must still arrive before the earliest deadline.
const DEADLINE_DISTANCE_MAX: Duration = RESPONSE_MARGIN.checked_div(4).unwrap();

/// The properties of a batch, or of one write, that decide whether the two can be joined.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// The kind of the requests, or `None` for a request whose handler may wait for the disk.
    kind: Option<RequestKind>,
    /// Whether the requests are sends that wait for no further replica (`WAIT=false`).
    skips_replicas: bool,
    /// The deadline of the first write.
    deadline: Instant,
    writes: usize,
    bytes: usize,
}

impl Shape {
    pub fn of<N>(request: &Request, endpoint: &Endpoint<N>) -> Shape {
        let wait = match &request.body {
            ClientRequest::Send(send) => {
                Properties(send.properties.as_bytes()).value(property::WAIT)
            }
            _ => None,
        };
        Shape {
            kind: matches!(endpoint.handler, Handler::Write(..)).then_some(endpoint.kind),
            skips_replicas: wait.is_some_and(|wait| !wait.eq_ignore_ascii_case("true")),
            deadline: request.deadline,
            writes: 1,
            bytes: request.wire_bytes,
        }
    }

    /// Returns the number of the leading `writes` that form one batch, or `None` without a write.
    pub fn first_batch(mut writes: impl Iterator<Item = Shape>) -> Option<usize> {
        let mut batch = writes.next()?;
        while let Some(joined) = writes.next().and_then(|write| batch.joined(write)) {
            batch = joined;
        }
        Some(batch.writes)
    }

    /// Returns the shape of the batch with `write` added, or `None` if the write needs a new batch.
    fn joined(self, write: Shape) -> Option<Shape> {
        let distance = self.deadline.max(write.deadline) - self.deadline.min(write.deadline);
        let writes = self.writes + write.writes;
        let bytes = self.bytes + write.bytes;
        let fits = self.kind == write.kind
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
