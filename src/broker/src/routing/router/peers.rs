//! Serves the calls of other nodes. A forwarded request then takes the same path as a local one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_api::{Caller, ClientRequest, Failure, Outcome, REPLY_WITHIN};
use quorumlog_limits::{Pacer, Priority, SendOrigin};
use quorumlog_raft::{NodeId, NodeName};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;

use super::Router;
use super::pass::Pass;
use super::reads::ReplyTo;
use super::writes::AttemptOrigin;
use crate::routing::endpoint::Handler;
use crate::routing::forwarding::validate;
use crate::routing::forwarding::wire::{
    Batch, BatchedWrite, Forwarded, PeerAnswer, PeerRequest, WireError,
};
use crate::routing::request::Request;
use crate::routing::stream::AttemptResult;

const UNANSWERED: &str = "the leader did not answer";
const INLINE_BYTES_MAX: usize = 64 * 1024;

impl<N: Send + Sync> Router<N> {
    /// Decodes and serves one call of the peer `from`.
    pub(in crate::routing) async fn serve_peer(
        self: &Arc<Self>,
        from: NodeId,
        call: Bytes,
    ) -> PeerAnswer {
        let header_bytes = PeerRequest::header_bytes(&call);
        let decoded = sized(header_bytes, || PeerRequest::decode(call));
        let checked = decoded.and_then(|request| {
            validate::check(&request)?;
            self.check_placement(&request)?;
            Ok(request)
        });
        match checked {
            Ok(PeerRequest::Forward(body, forwarded)) => {
                let start = || self.start_forwarded(from, body, forwarded, header_bytes);
                self.finish_forwarded(sized(header_bytes, start)).await
            }
            Ok(PeerRequest::OpenPass(open)) => {
                let pass = Arc::new(Mutex::new(Pass::new(open.pass)));
                self.passes.lock().insert(from, pass);
                PeerAnswer::Pass(self.open_pass(from, open).await)
            }
            Ok(PeerRequest::Batch(batch)) => self.serve_batch(from, batch, header_bytes).await,
            Ok(PeerRequest::Time) => PeerAnswer::Time(self.routing.clock.peer_time()),
            Ok(PeerRequest::Downtime) => PeerAnswer::Downtime(self.routing.downtime.export()),
            Ok(PeerRequest::WaitApplied(index)) => {
                self.routing.group.wait_applied(index, REPLY_WITHIN).await;
                PeerAnswer::NotServed
            }
            Err(error) => {
                tracing::warn!(
                    from = %NodeName(from), %error,
                    "rejected an invalid request from a peer; check that all nodes run the same \
                     version"
                );
                PeerAnswer::NotServed
            }
        }
    }

    /// Checks that writes arrive in a batch and reads arrive alone. The response to a batch cannot
    /// carry records, and the response to a read cannot report an unknown outcome.
    fn check_placement(&self, request: &PeerRequest) -> Result<(), WireError> {
        let is_write = |body: &ClientRequest, caller: &Caller| {
            let endpoint = self.endpoints.find(caller.listener, body.kind());
            endpoint.is_some_and(|endpoint| endpoint.is_write())
        };
        let is_misplaced = match request {
            PeerRequest::Forward(body, forwarded) => is_write(body, &forwarded.caller),
            PeerRequest::Batch(batch) => !batch
                .writes
                .iter()
                .all(|write| is_write(&write.request, &write.caller)),
            _ => false,
        };
        match is_misplaced {
            true => Err(WireError::Misplaced),
            false => Ok(()),
        }
    }

    /// Starts a forwarded read whose fields took `header_bytes` on the wire. Dropping the receiver
    /// ends the read. That happens when the peer cancels its call, or its connection closes.
    fn start_forwarded(
        self: &Arc<Self>,
        from: NodeId,
        body: ClientRequest,
        forwarded: Forwarded,
        header_bytes: usize,
    ) -> oneshot::Receiver<Option<Outcome>> {
        let mut request = Request {
            wire_bytes: header_bytes + body.body().len(),
            forwarded_by: Some(from),
            forwarded_id: forwarded.id,
            ..Request::new(body, forwarded.caller, Instant::now())
        };
        let ((peer, replied), user_changes) = (oneshot::channel(), self.user_changes(&request));
        // The time that the request has spent in the network counts against its budget.
        let left = forwarded
            .id
            .and_then(|id| self.routing.clock.time_until(id.deadline));
        let budget = Duration::from_millis(forwarded.budget_ms.into());
        let budget = left.map_or(budget, |left| left.min(budget));
        let is_timely = left.is_some_and(|left| !left.is_zero());
        match self.endpoints.admit(&request, self.authorizer()) {
            // The peer has admitted the caller, and a follower may have older users than the peer.
            Err(_) if self.routing.group.lease_read().is_err() => drop(peer.send(None)),
            Err(refusal) => drop(peer.send(Some(Err(refusal)))),
            Ok(endpoint) if is_timely || matches!(endpoint.handler, Handler::Read(..)) => {
                request.deadline = request.arrived + budget.min(endpoint.time_limit);
                request.long_poll_max = budget.saturating_sub(endpoint.time_limit);
                if let Some(left) = left {
                    request.waited = request.waited_at_peer(endpoint.time_limit, left);
                }
                self.start_read(endpoint, request, ReplyTo::Peer(peer), user_changes);
            }
            Ok(_) => drop(peer.send(None)),
        }
        replied
    }

    async fn finish_forwarded(&self, replied: oneshot::Receiver<Option<Outcome>>) -> PeerAnswer {
        // A request that was dropped without a response has an unknown effect.
        let unknown = |_| Some(Err(Failure::Unknown(UNANSWERED.into())));
        let Some(outcome) = replied.await.unwrap_or_else(unknown) else {
            return PeerAnswer::NotServed;
        };
        // The index is read after the outcome was produced, and from the store that produced it,
        // so the outcome reflects no later entry. Raft's own applied index can lag the store's.
        let applied = self.routing.store.applied_index();
        PeerAnswer::Served { applied, outcome }
    }

    /// Starts the writes of a batch in their order, and waits for all results. A batch is returned
    /// if it is not the next one of the peer's latest pass.
    async fn serve_batch(
        self: &Arc<Self>,
        from: NodeId,
        batch: Batch,
        header_bytes: usize,
    ) -> PeerAnswer {
        let Batch {
            pass: id,
            number,
            writes,
        } = batch;
        let share = header_bytes / writes.len().max(1);
        let arrived = Instant::now();
        let start = |pass: &mut Pass, write: BatchedWrite| {
            // An entry has the time of its first write, so apply cannot detect every late attempt.
            let left = self.routing.clock.time_until(write.id.deadline);
            let left = left.filter(|_| !sabotage::on(Sabotage::LateApplied));
            let budget =
                Duration::from_millis(write.budget_ms.into()).min(left.unwrap_or(REPLY_WITHIN));
            let request = Request {
                wire_bytes: share + write.request.body().len(),
                forwarded_by: Some(from),
                deadline: arrived + budget.min(REPLY_WITHIN),
                id: Some(write.id),
                is_retry: write.is_retry,
                ..Request::new(write.request, write.caller, arrived)
            };
            let (peer, result) = oneshot::channel();
            self.start_attempt(pass, Arc::new(request), AttemptOrigin::Peer(peer));
            result
        };
        let Some(pass) = self.passes.lock().get(&from).cloned() else {
            return PeerAnswer::NotServed;
        };
        // The lock is fair, so the batches keep their order while one of them waits for the pacer.
        let mut pass = pass.lock().await;
        let pacer = &self.routing.limits.pacer;
        if let Some(ClientRequest::Send(_)) = writes.first().map(|write| &write.request) {
            let budget = pacer.sends(SendOrigin::Peer);
            budget.wait().await;
            let sizes = writes.iter().map(|write| write.request.body().len());
            budget.count(writes.len(), sizes.sum());
            for write in &writes {
                if let ClientRequest::Send(send) = &write.request
                    && send.batch
                {
                    budget.count_batch(&send.body);
                }
            }
        }
        pacer.wait(Priority::High).await;
        if !pass.admit_batch(id, number) {
            return PeerAnswer::NotServed;
        }
        let begun = Instant::now();
        let started: Vec<_> = writes
            .into_iter()
            .map(|write| start(&mut pass, write))
            .collect();
        let busy = begun.elapsed();
        pacer.spend(busy);
        self.routing.stats.forwarded_time.add(busy);
        drop(pass);
        let mut results = Vec::with_capacity(started.len());
        for result in started {
            let lost = |_| AttemptResult::Lost(UNANSWERED.into());
            results.push(result.await.unwrap_or_else(lost));
        }
        PeerAnswer::Batch(results, self.routing.applied_point())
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
