//! Serves the calls of other nodes. A forwarded request then takes the same path as a local one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::{NodeId, NodeName, WriteKind};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Router;
use crate::api::Refusal;
use crate::cluster::forwarding::wire::{PeerAnswer, PeerRequest};
use crate::cluster::forwarding::{RESPONSE_MARGIN, validate};
use crate::cluster::request::{PeerReply, REPLY_WITHIN, ReplyTo, Request};
use crate::limits::Pacer;
use crate::store::Command;

const INLINE_BYTES_MAX: usize = 64 * 1024;

impl<N: Send + Sync> Router<N> {
    /// Decodes and serves one call of the peer `from`.
    pub(in crate::cluster) async fn serve_peer(
        self: &Arc<Self>,
        from: NodeId,
        call: Bytes,
    ) -> PeerAnswer {
        let wire_bytes = call.len();
        let decoded = sized(PeerRequest::header_bytes(&call), || {
            PeerRequest::decode(call)
        });
        let decoded = decoded.map_err(|error| error.to_string());
        let checked = decoded.and_then(|request| {
            validate::check(&request, from)?;
            Ok(request)
        });
        let (body, forwarded) = match checked {
            Ok(PeerRequest::Forward(body, forwarded)) => (body, forwarded),
            Ok(PeerRequest::Write(command)) => return self.write_for_peer(command).await,
            Ok(PeerRequest::Time) => return PeerAnswer::Time(self.cluster.clock.peer_time()),
            Ok(PeerRequest::Downtime) => {
                return PeerAnswer::Downtime(self.cluster.downtime.export());
            }
            Ok(PeerRequest::WaitApplied(index)) => {
                self.cluster.group.wait_applied(index, REPLY_WITHIN).await;
                return PeerAnswer::NotServed;
            }
            Ok(PeerRequest::Cancel(number)) => {
                self.cluster.forwarding.cancellations.cancel(from, number);
                return PeerAnswer::NotServed;
            }
            Err(error) => {
                tracing::warn!(from = %NodeName(from), %error, "rejected an invalid request from a peer; check that all nodes run the same version");
                return PeerAnswer::NotServed;
            }
        };
        let budget = Duration::from_millis(forwarded.budget_ms.into());
        let endpoint = self.endpoints.find(forwarded.caller.listener, body.kind());
        let time_limit = endpoint.map_or(REPLY_WITHIN, |endpoint| endpoint.time_limit);
        let arrived = Instant::now();
        let request = Request {
            wire_bytes,
            forwarded_by: Some(from),
            deadline: arrived + budget.min(time_limit),
            long_poll_max: budget.saturating_sub(time_limit),
            was_delayed: forwarded.was_delayed,
            id: forwarded.id,
            is_retry: forwarded.is_retry,
            ..Request::new(body, forwarded.caller, arrived)
        };
        let (peer, replied) = oneshot::channel();
        let parsed_bytes = wire_bytes - request.body.body().len();
        sized(parsed_bytes, || self.handle(request, ReplyTo::Peer(peer)));
        // Dropping `replied` ends a read. That also happens when the peer's connection closes.
        let cancellations = &self.cluster.forwarding.cancellations;
        let replied = match forwarded.long_poll {
            Some(number) => tokio::select! {
                biased;
                replied = replied => replied,
                () = cancellations.cancelled(from, number) => return PeerAnswer::NotServed,
            },
            None => replied.await,
        };
        let outcome = match replied {
            Ok(PeerReply::NotServed) => return PeerAnswer::NotServed,
            Ok(PeerReply::Lost) => return PeerAnswer::Lost,
            Ok(PeerReply::Served(outcome)) => outcome,
            // The request was dropped without a response, so its effect is unknown.
            Err(_) => Err(Refusal::Unknown("the leader did not answer".to_string())),
        };
        // The index is read after the outcome was produced, and from the store that produced it,
        // so the outcome reflects no later entry. Raft's own applied index can lag the store's.
        let applied = self.cluster.store.applied_index();
        PeerAnswer::Served { applied, outcome }
    }

    async fn write_for_peer(&self, command: Command) -> PeerAnswer {
        if !self.cluster.accepts(WriteKind::State) {
            return PeerAnswer::NotServed;
        }
        let deadline = Instant::now() + REPLY_WITHIN - RESPONSE_MARGIN;
        let written = self.cluster.proposer.command(deadline, &command).await;
        match written {
            Ok(_) => PeerAnswer::Written {
                applied: self.cluster.store.applied_index(),
            },
            Err(_) => PeerAnswer::NotServed,
        }
    }
}

/// Runs work on a request with `bytes` bytes of fields. A large request leaves the runtime, which
/// keeps its place in the order of the peer's requests.
fn sized<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes > INLINE_BYTES_MAX {
        Pacer::unblocking(work)
    } else {
        work()
    }
}
