//! The leader's side of the write stream. `stream` describes the protocol.
//!
//! The leader runs the handlers of a pass and proposes their writes in the order of arrival. It
//! holds nothing: if it cannot take a write now, it returns that write and the rest of the pass.
//!
//! The first attempt of a retried write may be in the log, and may have changed what the handler
//! sees. A retry therefore gets no response without apply. If its handler refuses it or finds
//! nothing to do, the leader proposes an empty operation with its number. It does the same if it
//! has no valid lease, because another leader may have changed the state.
//!
//! The handlers of a pass run in a row, and their time grows with the size of a request. The leader
//! therefore delays the results of large writes until their handlers are within a share of its
//! time. A stream bounds its bytes in flight, so the delay leaves the remaining time to small
//! writes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorumlog_api::{AckStatus, ClientRequest, Failure, Outcome, REPLY_WITHIN, RequestKind};
use quorumlog_limits::{Pacer, Permit};
use quorumlog_raft::{NodeId, Refusal, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_runtime::tasks::detach;
use quorumlog_store::{Command, CommandOutcome, Numbered, WriteOutcome};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::decision::{Admission, admit_write};
use super::pass::Pass;
use super::state::{Router, begin};
use crate::routing::PEER_QUERY_TIMEOUT;
use crate::routing::endpoint::{Endpoint, Finish, Handler, Prepared};
use crate::routing::forwarding::wire::{OpenPass, OpenedPass};
use crate::routing::proposer::Written;
use crate::routing::request::{Request, SMALL_WRITE_BYTES};
use crate::routing::stream::{AttemptResult, PassId, Stall};
use crate::routing::write::{Change, Write};

/// The size in bytes above which a batch or a command is prepared outside the runtime.
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// The handlers of large writes may use one part in this many of the leader's time.
const LARGE_TIME_FRACTION: u32 = 4;
/// The time for which sends wait when a shortage of replicas begins. It covers a new leader's first
/// heartbeats and a reconnect. All writes of their node wait too, so later sends are refused.
const REPLICAS_GRACE: Duration = Duration::from_millis(50);

/// The node that awaits the result of an attempt.
pub(super) enum AttemptOrigin {
    ThisNode(PassId),
    Peer(oneshot::Sender<AttemptResult>),
}

/// One attempt of a write at the leader.
struct WriteAttempt<N: 'static> {
    router: Arc<Router<N>>,
    endpoint: &'static Endpoint<N>,
    finish: Finish<N>,
    request: Arc<Request>,
    origin: AttemptOrigin,
    /// Whether the write is admitted only because a protected group drains a full disk.
    is_draining: bool,
    /// A large write's share of the write queue.
    _permit: Option<Permit>,
    /// Whether all proposed writes had been applied before the handler ran. It is set only for a
    /// local request that can be redundant. A peer could lose the response to a skipped write, and
    /// its retry would then be overtaken.
    was_idle: bool,
    /// The handler's response, which holds if apply finds that no earlier attempt has taken effect.
    fallback: Option<Box<Outcome>>,
    /// The earliest time of the result, if the handler has taken long.
    delayed_until: Option<Instant>,
}

impl<N: Send + Sync> Router<N> {
    /// Checks that this node can propose. Opens the session of the node `from`, unless that node
    /// has named an outdated predecessor.
    pub(super) async fn open_pass(
        &self,
        from: NodeId,
        open: OpenPass,
    ) -> Result<OpenedPass, Stall> {
        let routing = &self.routing;
        let id = open.pass.session;
        let replaces = open.replaces;
        let gate = routing.gate(WriteKind::Reclaim);
        if let Admission::Wait(stall) = self.admission(gate, from == routing.node()) {
            return Err(stall);
        }
        // A delayed request of an earlier process would otherwise end the current session.
        if replaces != Some(id) && routing.store.session_of(from) == replaces {
            let node = from;
            let begun = Instant::now();
            let command = Command::OpenSession { node, id, replaces };
            let opened = routing
                .proposer
                .command(begun + REPLY_WITHIN, &command)
                .await;
            let opened = opened.map_err(|failure| match failure {
                // No write has been sent, so the refusal of the waiting writes is definite.
                Failure::Unknown(why) => Failure::Busy(why),
                refusal => refusal,
            });
            opened.map_err(|refusal| Stall::new(routing.diagnose(refusal, begun)))?;
        }
        // Without this wait, every new leader would refuse sends until its first heartbeats return.
        let is_new_shortage = |(_, since)| since < REPLICAS_GRACE;
        while routing.acks.check().is_err_and(is_new_shortage) {
            sleep(REPLICAS_GRACE / 10).await;
        }
        Ok(OpenedPass {
            session: routing.store.session_of(from),
            log_time: routing.clock.peer_time().log_time,
        })
    }

    fn admission(&self, gate: Result<(), Refusal>, is_local: bool) -> Admission {
        // After a pause of this process, another leader may work. The writes wait for its news.
        let hold = match gate.is_err() && self.routing.group.pauses().has_just_resumed() {
            true => Duration::MAX,
            false => self.routing.write_hold,
        };
        admit_write(gate, is_local, hold, || self.no_leader())
    }

    /// Runs the handler of the next attempt of `pass`, and proposes its write.
    pub(super) fn start_attempt(
        self: &Arc<Self>,
        pass: &mut Pass,
        request: Arc<Request>,
        origin: AttemptOrigin,
    ) {
        let endpoint = self.endpoint_of(&request);
        let (Handler::Write(kind, _, finish) | Handler::ReadThenWrite(kind, _, finish)) =
            endpoint.handler
        else {
            unreachable!("{:?} is not a write", endpoint.kind);
        };
        let is_local = request.forwarded_by.is_none();
        // The passes of different nodes run in parallel. Without the lock, an explicit commit could
        // overtake the validated offset of an earlier pull, which would then overwrite the commit.
        let is_commit = endpoint.kind == RequestKind::CommitOffset;
        let _in_order = is_commit.then(|| self.committing_offset.lock());
        let gate = self.routing.gate_for(kind, &request.body);
        let attempt = WriteAttempt {
            is_draining: gate.as_ref().is_ok_and(|admitted| *admitted < kind),
            router: self.clone(),
            endpoint,
            finish,
            was_idle: is_local && is_commit && self.routing.proposer.is_idle(),
            request,
            origin,
            _permit: None,
            fallback: None,
            delayed_until: None,
        };
        let admitted = match self.admission(gate.map(drop), is_local) {
            Admission::Wait(stall) => return attempt.give_back(Some(stall), Some(pass)),
            // This write would overtake the returned one, and break the order of its connection.
            _ if pass.is_broken => return attempt.give_back(None, None),
            Admission::Refuse(refusal) => Err(refusal),
            Admission::Open if is_local => Ok(()),
            // The forwarding node may not know yet that the user has lost the right.
            Admission::Open => endpoint.audience.admit(&attempt.request, self.authorizer()),
        };
        match endpoint.handler {
            Handler::Write(_, prepare, _) => attempt.prepare_and_propose(pass, |request| {
                admitted.and_then(|()| prepare(&self.node, request))
            }),
            // The read must not delay the other writes, so this write is unordered.
            Handler::ReadThenWrite(_, prepare, _) => begin(async move {
                let node = &*attempt.router.node;
                let request = &*attempt.request;
                let prepared = async {
                    admitted?;
                    prepare(node, request).await
                };
                let late = |_| Failure::Busy("the request timed out while it read the disk".into());
                let prepared = timeout_at(request.deadline, prepared).await;
                attempt.propose(prepared.map_err(late).flatten(), None);
            }),
            _ => unreachable!("the handler was matched above"),
        }
    }
}

impl<N: Send + Sync> WriteAttempt<N> {
    /// Runs the handler of an ordered write, and accounts for the time that a large write takes.
    fn prepare_and_propose(
        mut self,
        pass: &mut Pass,
        prepare: impl FnOnce(&Request) -> Result<Prepared, Failure>,
    ) {
        // The body of a single message is only copied.
        let bytes = match &self.request.body {
            ClientRequest::Send(send) if !send.batch => send.properties.len(),
            _ => self.request.wire_bytes,
        };
        let begun = (bytes > SMALL_WRITE_BYTES).then(Instant::now);
        let work = move || {
            let prepared = prepare(&self.request);
            if let Some(begun) = begun {
                let mut until = self.router.delayed_until.lock();
                let earliest = begun.max(*until) + begun.elapsed() * LARGE_TIME_FRACTION;
                *until = earliest.min(begun + REPLY_WITHIN / 4);
                self.delayed_until = Some(self.request.deadline.min(*until));
            }
            self.propose(prepared, Some(pass));
        };
        if bytes > INLINE_BYTES_MAX {
            Pacer::unblocking(work)
        } else {
            work()
        }
    }

    /// Submits the handler's write to the proposer. `pass` is `None` for an unordered write.
    fn propose(mut self, prepared: Result<Prepared, Failure>, pass: Option<&mut Pass>) {
        let needs_entry = match &prepared {
            Ok(Prepared::Write(_)) => false,
            // The earlier recall of the message may not be on enough replicas yet.
            Ok(_) if self.endpoint.kind == RequestKind::Recall => true,
            // A refusal without a cause in the request says nothing about the state.
            Err(refusal) if refusal.cause().is_none() => false,
            // Without a lease, a newer leader may have changed the state that the handler saw.
            _ => {
                self.router.routing.group.lease_read().is_err()
                    && !sabotage::on(Sabotage::ResponseWithoutLease)
            }
        };
        let checked = match prepared {
            // A write that is still in flight could change the value that this one repeats.
            Ok(Prepared::Write(write)) if write.is_redundant && self.is_alone(pass.as_deref()) => {
                let done = WriteOutcome::Command(CommandOutcome::Done);
                Err((self.finish)(&self.router.node, &self.request, done))
            }
            Ok(Prepared::Write(write)) => match self.check_replicas(&write) {
                // A refusal would turn each reconnect of a replica into failed sends.
                Err((refusal, since)) if since < REPLICAS_GRACE => {
                    return self.give_back(Some(Stall::new(refusal)), pass);
                }
                Err((refusal, _)) => Err(Err(refusal)),
                Ok(()) => self.admit_large(&write).map(|()| write).map_err(Err),
            },
            Ok(Prepared::Response(response)) => Err(Ok(*response)),
            Err(refusal) => Err(Err(refusal)),
        };
        let write = match checked {
            // With its own kind, the gate of the log would refuse the write that frees the disk.
            Ok(write) if self.is_draining => Write {
                kind: WriteKind::Reclaim,
                ..write
            },
            Ok(write) => write,
            // An earlier attempt of a retry may be committed, which would make a refusal false.
            // Only apply knows, so an empty write with the same number takes the place of this one.
            Err(outcome) if self.request.is_retry || needs_entry => {
                assert!(self.fallback.is_none(), "an attempt is proposed once");
                self.fallback = Some(Box::new(outcome));
                let waits = matches!(self.endpoint.kind, RequestKind::Send | RequestKind::Recall);
                Change::Empty { waits }.into()
            }
            Err(outcome) => return self.end(AttemptResult::NotProposed(outcome)),
        };
        let attempt = Numbered {
            id: self.request.write_id(),
            after: pass.as_ref().map(|pass| pass.last),
        };
        let proposer = self.router.routing.proposer.clone();
        let lifetime = self.request.arrived..self.request.deadline;
        let is_retry = self.request.is_retry;
        let done = move |write, written| self.written(write, written);
        let is_queued = proposer.submit(write, Some(attempt), lifetime, done);
        match pass {
            Some(pass) if is_queued => pass.last = attempt.id.number,
            // The retry stays open, and its successors in this pass would overtake it.
            Some(pass) => pass.is_broken |= is_retry,
            None => {}
        }
    }

    /// Returns whether the state that the handler saw includes every write that precedes this one.
    fn is_alone(&self, pass: Option<&Pass>) -> bool {
        let has_predecessor = |pass: &Pass| pass.last >= self.request.write_id().lowest;
        self.was_idle
            && pass.is_some_and(|pass| !has_predecessor(pass))
            && self.router.routing.group.lease_read().is_ok()
    }

    /// Checks the acknowledgement policy, except for a retry, whose first attempt may be committed.
    fn check_replicas(&self, write: &Write) -> Result<(), (Failure, Duration)> {
        if write.waits && !self.request.is_retry {
            self.router.routing.acks.check()?;
        }
        Ok(())
    }

    /// Counts a large write against its owner's share of the write queue. A small request can cause
    /// such a write, by naming a stored message.
    fn admit_large(&mut self, write: &Write) -> Result<(), Failure> {
        let counted = if self.request.is_counted {
            self.request.wire_bytes
        } else {
            0
        };
        let bytes = write.change.body_bytes().saturating_sub(counted);
        if bytes > SMALL_WRITE_BYTES {
            let queue = &self.router.routing.limits.write_queue;
            self._permit = Some(queue.acquire(self.request.caller.owner(), bytes as u64)?);
        }
        Ok(())
    }

    /// Names the cause of a timeout. Only the leader knows whether its followers store entries.
    fn diagnose(&self, failure: Failure) -> Failure {
        self.router.routing.diagnose(failure, self.request.arrived)
    }

    fn written(self, write: Write, written: Result<Written, Failure>) {
        match written.map_err(|failure| self.diagnose(failure)) {
            Ok(Written {
                // The effect and the statistics would otherwise count this write twice.
                outcome: WriteOutcome::Repeated(first),
                acknowledged,
            }) => self.applied(*first, acknowledged),
            Ok(written) => {
                (self.endpoint.effect)(&self.router.node, &self.request, &written.outcome);
                self.router
                    .routing
                    .stats
                    .count_write(write, &written.outcome);
                self.applied(written.outcome, written.acknowledged);
            }
            Err(Failure::Unknown(why)) => self.end(AttemptResult::Lost(why)),
            // A retry must not get this refusal, because its earlier attempt may be committed.
            Err(refusal @ (Failure::Busy(_) | Failure::TooLarge { .. }))
                if !self.request.is_retry =>
            {
                self.end(AttemptResult::NotProposed(Err(refusal)));
            }
            // Apply skips the successors that the proposer has already queued.
            Err(Failure::Unavailable(why)) => {
                let stall = Stall::new(self.diagnose(Failure::Busy(why)));
                self.give_back(Some(stall), None);
            }
            Err(refusal) => self.give_back(Some(Stall::new(refusal)), None),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "ends with one request")]
    fn applied(mut self, outcome: WriteOutcome, acknowledged: AckStatus) {
        let fallback = self.fallback.take();
        let no_effect =
            |why: &str| fallback.map_or_else(|| Err(Failure::Busy(why.into())), |held| *held);
        let outcome = match outcome {
            // Neither outcome says whether another attempt takes effect, so neither is an answer.
            WriteOutcome::Settled | WriteOutcome::Skipped => return self.give_back(None, None),
            WriteOutcome::TooLate => {
                let why = "the write reached the log after its deadline";
                Err(self.diagnose(Failure::Busy(why.into())))
            }
            WriteOutcome::Overtaken => no_effect("the write was overtaken by a later write"),
            WriteOutcome::Empty => no_effect("the write was interrupted, and had no effect"),
            WriteOutcome::Command(CommandOutcome::Rejected(why)) => {
                Err(self.endpoint.rejection.refusal(why.to_string()))
            }
            outcome => (self.finish)(&self.router.node, &self.request, outcome),
        };
        let outcome = outcome.map(|response| response.with_status(acknowledged));
        // The client's next request may go to a peer, which would not show the change yet.
        if self.endpoint.waits_for_peers && outcome.is_ok() {
            detach(async move {
                let routing = &self.router.routing;
                let index = routing.store.applied_index();
                let applied = routing.forwarding.wait_applied(index, PEER_QUERY_TIMEOUT);
                let _ = timeout_at(self.request.deadline, applied).await;
                self.end(AttemptResult::Applied(outcome));
            });
        } else {
            self.end(AttemptResult::Applied(outcome));
        }
    }

    /// Returns the attempt to its node, and breaks `pass`.
    fn give_back(self, stall: Option<Stall>, pass: Option<&mut Pass>) {
        if let Some(pass) = pass {
            pass.is_broken = !sabotage::on(Sabotage::PassUnchecked);
        }
        self.end(AttemptResult::Returned(stall));
    }

    #[expect(clippy::disallowed_methods, reason = "ends with one request")]
    fn end(mut self, result: AttemptResult) {
        let is_unproposed = matches!(result, AttemptResult::NotProposed(_));
        assert!(
            !(is_unproposed && self.request.is_retry),
            "only apply answers a retry: {result:?}"
        );
        let is_later = |until: &Instant| *until > Instant::now() + Pacer::SLICE;
        if matches!(
            result,
            AttemptResult::Applied(_) | AttemptResult::NotProposed(_)
        ) && let Some(until) = self.delayed_until.take().filter(is_later)
        {
            detach(sleep_until(until).map(|()| self.end(result)));
            return;
        }
        let routing = &self.router.routing;
        let request = &self.request;
        if let AttemptResult::Applied(outcome) | AttemptResult::NotProposed(outcome) = &result {
            if self.endpoint.kind == RequestKind::Send {
                routing.stats.send_times.add(request.arrived.elapsed());
            }
            if let Some(metrics) = routing.stats.metrics.get() {
                metrics.served(request, outcome.is_ok());
            }
        }
        let number = request.write_id().number;
        match self.origin {
            AttemptOrigin::ThisNode(pass) => routing.stream.record(pass, number, result),
            // A peer that stopped waiting counts the attempt as lost.
            AttemptOrigin::Peer(peer) => drop(peer.send(result)),
        }
    }
}
