//! The write path, including retries across a leader change.
//!
//! 1. The receiving node gives a send a sequence number (see `session`).
//! 2. The leader runs the handler and proposes the write. Any other node forwards the request (see
//!    `batches`).
//! 3. If no leader can accept the write, the receiving node holds it for up to `writeHoldTimeout`.
//!    Held writes are retried in arrival order, and new writes queue behind them.
//! 4. If the leader fails after it may have proposed the write, the outcome is unknown. A send with
//!    a sequence number or a state command is then marked as a retry, held until its deadline, and
//!    submitted to the next leader. Any other write is reported as unknown.
//!
//! A retry is safe because apply stores only the first copy of a send and returns the recorded
//! outcome for later copies, and because state commands are idempotent. A refusal is definite only
//! if no attempt can have reached a log. Once a write is marked as a retry, every refusal is
//! therefore reported as unknown, until an attempt is applied and reveals the real outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::decision::Decision;
use super::{Pending, Router, Step, begin};
use crate::api::{Cause, Refusal};
use crate::cluster::endpoint::{Handler, Prepared};
use crate::cluster::proposer::Written;
use crate::cluster::request::PeerReply;
use crate::cluster::wait_for_change;
use crate::cluster::write::Write;
use crate::store::{CommandOutcome, WriteOutcome};

/// The interval at which held writes are retried if the Raft view does not change.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The largest write that is proposed whatever its owner has queued, in bytes. The connections' flow
/// control bounds the number of such writes.
const SMALL_WRITE_BYTES: usize = 16 * 1024;

impl<N: Send + Sync> Router<N> {
    /// Retries the held writes in arrival order until none is left.
    async fn drain_held_writes(self: Arc<Self>) {
        let mut view = self.cluster.group.view();
        view.borrow_and_update();
        wait_for_change(&mut view, RETRY_INTERVAL).await;
        while let Some(writes) = self.take_held_writes() {
            for mut write in writes.into_values() {
                write.request.was_delayed = true;
                let left = write
                    .request
                    .deadline
                    .saturating_duration_since(Instant::now());
                write.assign_sequence_number(left);
                write.serve_write();
            }
            // If a retried write is already held again, pause. The loop would otherwise spin while
            // there is no reachable leader.
            let is_held_again = {
                let held = self.held_writes();
                held.waiting.values().any(|write| write.request.was_delayed)
            };
            if is_held_again {
                wait_for_change(&mut view, RETRY_INTERVAL).await;
            }
        }
    }

    fn take_held_writes(&self) -> Option<BTreeMap<u64, Box<Pending<N>>>> {
        let mut held = self.held_writes();
        held.draining = !held.waiting.is_empty();
        held.draining.then(|| std::mem::take(&mut held.waiting))
    }
}

impl<N: Send + Sync> Pending<N> {
    /// Makes one attempt to propose or forward a write.
    pub(super) fn serve_write(self: Box<Self>) {
        match (self.next_step(), &self.endpoint.handler) {
            (Step::Forward(leader), _) => self.forward_write(leader),
            (Step::End(served), _) => self.end(served),
            (Step::Wait(refusal), _) => self.hold(refusal),
            (Step::ServeHere, Handler::Write(prepare, _)) => {
                let prepared = prepare(&self.router.node, &self.request);
                self.propose(prepared);
            }
            (Step::ServeHere, Handler::ReadThenWrite(prepare, _)) => begin(async move {
                let prepared = prepare(&self.router.node, &self.request).await;
                self.propose(prepared);
            }),
            (Step::ServeHere, Handler::Read(_)) => {
                unreachable!("{:?} is not a write", self.endpoint.kind)
            }
        }
    }

    /// Holds a write whose proposal or forwarding has failed, if another attempt is safe.
    pub(super) fn attempt_failed(mut self: Box<Self>, refusal: Refusal) {
        match refusal {
            Refusal::Unknown(_) if self.may_repeat() => {
                self.request.is_retry = true;
                self.hold(refusal);
            }
            // Nothing was proposed, so the request can wait like a new one.
            Refusal::NotLeader { .. } | Refusal::NoQuorum(_) => self.hold(refusal),
            refusal => self.answer(Err(refusal)),
        }
    }

    /// Queues a write until a leader can accept it, or fails it with `refusal` if it has waited too
    /// long. A forwarded write returns to its sender unless this node is the leader.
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
            // Only the next leader can resolve the outcome, so wait for as long as possible.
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
        held.waiting.insert(self.arrival, self);
        if !std::mem::replace(&mut held.draining, true) {
            tokio::spawn(router.clone().drain_held_writes());
        }
    }

    /// Submits a prepared write to the proposer, or responds immediately if there is nothing to
    /// write.
    pub(super) fn propose(mut self: Box<Self>, prepared: Result<Prepared, Refusal>) {
        let write = match prepared {
            Ok(Prepared::Write(write)) => write,
            Ok(Prepared::Response(response)) => return self.answer(Ok(*response)),
            Err(refusal) => return self.answer(Err(refusal)),
        };
        if let Err(refusal) = self.admit_large(&write) {
            return self.answer(Err(refusal));
        }
        let cluster = &self.router.cluster;
        // Skip this check on a retry: the first attempt may be committed, and apply deduplicates by
        // `SendId`.
        if write.change.waits()
            && !self.request.is_retry
            && let Err((refusal, since)) = cluster.acks.check()
        {
            return if since < self.router.write_hold {
                self.hold(refusal)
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

    /// Counts a large write against its owner's share of the write queue. A small request can cause
    /// such a write, by naming a stored message.
    fn admit_large(&mut self, write: &Write) -> Result<(), Refusal> {
        let bytes = write.change.body_bytes();
        if bytes > SMALL_WRITE_BYTES {
            self.permit = None;
            let queue = &self.router.cluster.limits.write_queue;
            self.permit = Some(queue.acquire(self.request.caller.owner(), bytes as u64)?);
        }
        Ok(())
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
                // The applied outcome is definite and covers all earlier attempts.
                self.request.is_retry = false;
                if let Some(metrics) = self.router.cluster.stats.metrics.get() {
                    metrics.written(write, &outcome);
                }
                let reply = match outcome {
                    WriteOutcome::TooLate => Err(self.router.no_leader()),
                    WriteOutcome::Settled => Err(Refusal::Unknown(
                        "the forwarding node's send session has ended".into(),
                    )),
                    WriteOutcome::Command(CommandOutcome::Rejected(why)) => {
                        Err(Cause::InvalidParameter.refusal(why))
                    }
                    outcome => finish(&self.router.node, &self.request, write, outcome),
                };
                self.answer(reply.map(|response| response.with_status(acknowledged)));
            }
            Err(refusal) => self.attempt_failed(refusal),
        }
    }
}
