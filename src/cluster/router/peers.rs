//! Serves the calls of other nodes. A forwarded request then takes the same path as a local one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::{NodeId, NodeName, WriteKind};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Router;
use crate::api::{ClientRequest, Refusal};
use crate::cluster::endpoint::Placement;
use crate::cluster::forwarding::wire::{BatchedWrite, Forwarded, PeerAnswer, PeerRequest};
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
        let header_bytes = PeerRequest::header_bytes(&call);
        let decoded = sized(header_bytes, || PeerRequest::decode(call));
        let decoded = decoded.map_err(|error| error.to_string());
        let checked = decoded.and_then(|request| {
            validate::check(&request, from)?;
            self.check_placement(&request)?;
            Ok(request)
        });
        match checked {
            Ok(PeerRequest::Forward(body, forwarded)) => {
                let start = || self.start_forwarded(from, body, forwarded, header_bytes);
                self.serve_read(from, forwarded, sized(header_bytes, start))
                    .await
            }
            Ok(PeerRequest::Batch(writes)) => self.serve_batch(from, writes, header_bytes).await,
            Ok(PeerRequest::Write(command)) => self.write_for_peer(command).await,
            Ok(PeerRequest::Time) => PeerAnswer::Time(self.cluster.clock.peer_time()),
            Ok(PeerRequest::Downtime) => PeerAnswer::Downtime(self.cluster.downtime.export()),
            Ok(PeerRequest::WaitApplied(index)) => {
                self.cluster.group.wait_applied(index, REPLY_WITHIN).await;
                PeerAnswer::NotServed
            }
            Ok(PeerRequest::Cancel(number)) => {
                self.cluster.forwarding.cancellations.cancel(from, number);
                PeerAnswer::NotServed
            }
            Err(error) => {
                tracing::warn!(from = %NodeName(from), %error, "rejected an invalid request from a peer; check that all nodes run the same version");
                PeerAnswer::NotServed
            }
        }
    }

    /// Checks that writes arrive in a batch and reads arrive alone. The response to a batch cannot
    /// carry records, and the response to a read cannot report an unknown outcome.
    fn check_placement(&self, request: &PeerRequest) -> Result<(), &'static str> {
        let is_write = |body: &ClientRequest, forwarded: &Forwarded| {
            let endpoint = self.endpoints.find(forwarded.caller.listener, body.kind());
            endpoint.is_some_and(|endpoint| matches!(endpoint.placement, Placement::Write(_)))
        };
        let is_misplaced = match request {
            PeerRequest::Forward(body, forwarded) => is_write(body, forwarded),
            PeerRequest::Batch(all) => !all.iter().all(|it| is_write(&it.request, &it.forwarded)),
            _ => false,
        };
        match is_misplaced {
            true => Err("a write was forwarded as a read, or a read as a write"),
            false => Ok(()),
        }
    }

    /// Starts a forwarded request whose fields took `header_bytes` on the wire. Dropping the
    /// receiver ends a read. That also happens when the peer's connection closes.
    fn start_forwarded(
        self: &Arc<Self>,
        from: NodeId,
        body: ClientRequest,
        forwarded: Forwarded,
        header_bytes: usize,
    ) -> oneshot::Receiver<PeerReply> {
        let budget = Duration::from_millis(forwarded.budget_ms.into());
        let endpoint = self.endpoints.find(forwarded.caller.listener, body.kind());
        let time_limit = endpoint.map_or(REPLY_WITHIN, |endpoint| endpoint.time_limit);
        let arrived = Instant::now();
        let request = Request {
            wire_bytes: header_bytes + body.body().len(),
            forwarded_by: Some(from),
            deadline: arrived + budget.min(time_limit),
            long_poll_max: budget.saturating_sub(time_limit),
            was_delayed: forwarded.was_delayed,
            id: forwarded.id,
            is_retry: forwarded.is_retry,
            ..Request::new(body, forwarded.caller, arrived)
        };
        let (peer, replied) = oneshot::channel();
        self.handle(request, ReplyTo::Peer(peer));
        replied
    }

    /// Waits for the result of a forwarded read, unless the peer cancels it.
    async fn serve_read(
        &self,
        from: NodeId,
        forwarded: Forwarded,
        replied: oneshot::Receiver<PeerReply>,
    ) -> PeerAnswer {
        let cancellations = &self.cluster.forwarding.cancellations;
        let reply = match forwarded.long_poll {
            Some(number) => tokio::select! {
                biased;
                reply = reply(replied) => reply,
                () = cancellations.cancelled(from, number) => PeerReply::NotServed,
            },
            None => reply(replied).await,
        };
        let PeerReply::Served(outcome) = reply else {
            return PeerAnswer::NotServed;
        };
        // The index is read after the outcome was produced, and from the store that produced it,
        // so the outcome reflects no later entry. Raft's own applied index can lag the store's.
        let applied = self.cluster.store.applied_index();
        PeerAnswer::Served { applied, outcome }
    }

    /// Starts the writes of a batch in their order, and waits for all results.
    async fn serve_batch(
        self: &Arc<Self>,
        from: NodeId,
        writes: Vec<BatchedWrite>,
        header_bytes: usize,
    ) -> PeerAnswer {
        let share = header_bytes / writes.len().max(1);
        let start = |it: BatchedWrite| self.start_forwarded(from, it.request, it.forwarded, share);
        let started = sized(header_bytes, || {
            Vec::from_iter(writes.into_iter().map(start))
        });
        let mut replies = Vec::with_capacity(started.len());
        for replied in started {
            replies.push(reply(replied).await);
        }
        PeerAnswer::Batch(replies)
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

async fn reply(replied: oneshot::Receiver<PeerReply>) -> PeerReply {
    // A request that was dropped without a response has an unknown effect.
    let unknown = || Refusal::Unknown("the leader did not answer".to_string());
    (replied.await).unwrap_or_else(|_| PeerReply::Served(Err(unknown())))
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
