//! Forwards the writes of this node's clients to the leader in batches.
//!
//! A write joins the last batch of a queue. The queue is flushed after all other ready tasks have
//! run, and before any read starts. A flush starts one call for each batch, in order, and the
//! leader starts the writes of a batch in order. Forwarding therefore preserves the order of a
//! connection's requests.
//!
//! A batch is only a means of transport. Each write has its own sequence number, deadline and
//! result, and is retried on its own. The results return together, so a batch holds only writes
//! that normally take equally long.

use std::collections::VecDeque;
use std::sync::Arc;

use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::{CallError, NodeId};

use super::outbox::Shape;
use super::{Pending, Router, Served, begin};
use crate::api::{ClientRequest, Refusal};
use crate::cluster::endpoint::Handler;
use crate::cluster::request::PeerReply;
use crate::limits::Permit;
use crate::protocol::message::{Properties, property};

impl<N: Send + Sync> Router<N> {
    /// Starts the calls for the queued batches, in order.
    pub(super) fn flush_outbox(self: &Arc<Self>) {
        let start = |leader, writes| begin(self.clone().forward_batch(leader, writes));
        self.outbox.flush(start);
    }

    async fn forward_batch(self: Arc<Self>, leader: NodeId, writes: VecDeque<Box<Pending<N>>>) {
        let requests = Vec::from_iter(writes.iter().map(|write| &write.request));
        match self.cluster.forwarding.ask_batch(leader, &requests).await {
            Ok(mut replies) => {
                if sabotage::on(Sabotage::BatchResultsShifted) {
                    // Fault injection: gives each write the result of its neighbour.
                    replies.rotate_left(1);
                }
                let results = writes.into_iter().zip(replies);
                results.for_each(|(write, reply)| write.forwarded(leader, Ok(reply)));
            }
            Err(error) => (writes.into_iter()).for_each(|it| it.forwarded(leader, Err(&error))),
        }
    }
}

impl<N: Send + Sync> Pending<N> {
    /// Queues a write for `leader`.
    pub(super) fn forward_write(mut self: Box<Self>, leader: NodeId) {
        if let Err(refusal) = self.admit() {
            return self.answer(Err(refusal));
        }
        let is_prompt = matches!(self.endpoint.handler, Handler::Write(..));
        let shape = Shape {
            leader,
            kind: is_prompt.then_some(self.endpoint.kind),
            skips_replicas: skips_replicas(&self.request.body),
            deadline: self.request.deadline,
            writes: 1,
            bytes: self.permit.as_ref().map_or(0, Permit::amount),
        };
        let router = self.router.clone();
        if router.outbox.push(shape, self) {
            tokio::spawn(async move {
                // The other connections that are ready add their writes first.
                tokio::task::yield_now().await;
                router.flush_outbox();
            });
        }
    }

    /// Ends a forwarded write with its result, or holds it for another attempt.
    fn forwarded(self: Box<Self>, leader: NodeId, result: Result<PeerReply, &CallError>) {
        let name = || self.router.cluster.names.of(leader);
        let refusal = match result {
            Ok(PeerReply::Served(outcome)) => return self.end(Served::Elsewhere(outcome)),
            Ok(PeerReply::NotServed) => {
                Refusal::NoQuorum(format!("{} is not ready to serve requests", name()))
            }
            Ok(PeerReply::Lost) => unanswered(
                &name(),
                "the node lost leadership before the outcome was known",
            ),
            Err(CallError::NotSent(why)) => Refusal::NoQuorum(format!("{}: {why}", name())),
            Err(CallError::NoAnswer(why)) => unanswered(&name(), why),
        };
        self.attempt_failed(refusal);
    }
}

fn skips_replicas(request: &ClientRequest) -> bool {
    let ClientRequest::Send(send) = request else {
        return false;
    };
    let wait = Properties(send.properties.as_bytes()).value(property::WAIT);
    wait.is_some_and(|wait| !wait.eq_ignore_ascii_case("true"))
}

/// Returns the outcome of a forwarded write to which the leader did not respond.
fn unanswered(leader: &str, why: &str) -> Refusal {
    let why = format!("{leader} did not answer: {why}");
    // Fault injection: refuses a write that the leader may have committed.
    if sabotage::on(Sabotage::UnansweredRefused) {
        Refusal::NotLeader { leader: None }
    } else {
        Refusal::Unknown(why)
    }
}
