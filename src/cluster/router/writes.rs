//! The way of a write: held in its order until there is a leader, proposed, and held again when that leader is lost.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::decision::Decision;
use super::{Forwarded, Pending, Router, begin, no_leader};
use crate::api::Refusal;
use crate::cluster::endpoint::{Handler, Prepared};
use crate::cluster::proposer::Written;
use crate::cluster::request::PeerReply;
use crate::cluster::wait_for_change;
use crate::cluster::write::Write;
use crate::store::WriteOutcome;

/// How often one task looks whether the held writes can be served, if it is not told of a change before.
const WRITES_LOOK_AGAIN: Duration = Duration::from_millis(10);

impl<N: Send + Sync> Router<N> {
    /// Serves the held writes in their order as soon as there is a leader, until none is left.
    async fn attend_held_writes(self: Arc<Self>) {
        let mut view = self.cluster.group.view();
        view.borrow_and_update();
        wait_for_change(&mut view, WRITES_LOOK_AGAIN).await;
        while let Some(writes) = self.take_held_writes() {
            for mut write in writes {
                write.request.was_delayed = true;
                begin(write.serve_write());
            }
            // One that is back already would be back again at once: without a leader, or when nothing can be sent to it.
            let is_back = {
                let held = self.held_writes();
                held.waiting.iter().any(|write| write.request.was_delayed)
            };
            if is_back {
                wait_for_change(&mut view, WRITES_LOOK_AGAIN).await;
            }
        }
    }

    fn take_held_writes(&self) -> Option<VecDeque<Box<Pending<N>>>> {
        let mut held = self.held_writes();
        held.attended = !held.waiting.is_empty();
        held.attended.then(|| std::mem::take(&mut held.waiting))
    }
}

impl<N: Send + Sync> Pending<N> {
    pub(super) async fn serve_write(mut self: Box<Self>) {
        self.take_number(
            self.request
                .deadline
                .saturating_duration_since(Instant::now()),
        );
        match self.try_to_pass().await {
            Forwarded::NotNeeded => {}
            Forwarded::Served(served) => return self.end(served),
            Forwarded::NotYet(refusal) => return self.hold(refusal),
        }
        let node = &self.router.node;
        let prepared = match &self.endpoint.handler {
            Handler::Write(prepare, _) => prepare(node, &self.request),
            Handler::ReadThenWrite(prepare, _) => prepare(node, &self.request).await,
            Handler::Read(_) => unreachable!("{:?} is not a write", self.endpoint.kind),
        };
        self.propose(prepared);
    }

    /// Lets a write wait for a leader, or refuses it for `refusal` when it has waited long enough.
    pub(super) fn hold(mut self: Box<Self>, refusal: Refusal) {
        let decision = self.router.decide(self.endpoint.placement, &self.request);
        let leads = matches!(decision, Decision::Local | Decision::WaitForLease(_));
        if self.request.forwarded_by.is_some() && !leads {
            let is_definite = refusal.is_definite() && !self.request.is_retry;
            return self.reply_to.reject_forwarded(if is_definite {
                PeerReply::NotServed
            } else {
                PeerReply::Lost
            });
        }
        let until = if self.request.is_retry {
            // Only the next leader can tell what became of it.
            self.request.deadline
        } else {
            (self.request.arrived + self.router.write_hold).min(self.request.deadline)
        };
        if Instant::now() >= until || (!leads && self.router.cluster.has_lost_majority()) {
            return self.answer(Err(refusal));
        }
        if let Err(refusal) = self.admit() {
            return self.answer(Err(refusal));
        }
        let router = self.router.clone();
        let mut held = router.held_writes();
        held.waiting.push_back(self);
        if !std::mem::replace(&mut held.attended, true) {
            tokio::spawn(router.clone().attend_held_writes());
        }
    }

    /// Hands the write to the log, with all that is needed to answer the request.
    pub(super) fn propose(self: Box<Self>, prepared: Result<Prepared, Refusal>) {
        let write = match prepared {
            Ok(Prepared::Write(write)) => write,
            Ok(Prepared::Response(response)) => return self.answer(Ok(*response)),
            Err(refusal) => return self.answer(Err(refusal)),
        };
        let cluster = &self.router.cluster;
        // One that may be in a log already is found there by its number.
        if write.change.waits()
            && !self.request.is_retry
            && let Err((refusal, since)) = cluster.acks.check()
        {
            return if since < self.router.write_hold {
                self.detached().hold(refusal)
            } else {
                self.answer(Err(refusal))
            };
        }
        let proposer = cluster.proposer.clone();
        let deadline = self.request.deadline;
        proposer.submit(write, self.request.id, deadline, move |write, written| {
            self.written(&write, written);
        });
    }

    fn written(mut self: Box<Self>, write: &Write, written: Result<Written, Refusal>) {
        let (Handler::Write(_, finish) | Handler::ReadThenWrite(_, finish)) =
            &self.endpoint.handler
        else {
            unreachable!("{:?} is not a write", self.endpoint.kind);
        };
        match written {
            Ok(Written {
                outcome,
                acknowledged,
            }) => {
                // What was applied is certain, whoever took the write before.
                self.request.is_retry = false;
                if let Some(metrics) = self.router.cluster.stats.metrics.get() {
                    metrics.written(write, &outcome);
                }
                let reply = match outcome {
                    WriteOutcome::TooLate => Err(no_leader()),
                    WriteOutcome::Settled => Err(Refusal::Unknown("its session has ended".into())),
                    outcome => finish(&self.router.node, &self.request, write, outcome),
                };
                self.answer(reply.map(|response| response.with_status(acknowledged)));
            }
            Err(refusal @ Refusal::Unknown(_)) if self.may_repeat() => {
                self.request.is_retry = true;
                self.detached().hold(refusal);
            }
            // The gate closed between the handler and the log: nothing was proposed, so the request waits as if it had come
            // a moment later.
            Err(refusal @ (Refusal::NotLeader { .. } | Refusal::NoQuorum(_))) => {
                self.detached().hold(refusal);
            }
            Err(refusal) => self.answer(Err(refusal)),
        }
    }
}
