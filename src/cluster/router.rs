//! Routes each request to a node that may serve it, runs its handler, and returns the outcome.
//!
//! A request is forwarded at most one hop. A node that cannot serve a forwarded request returns it
//! to the sender, which looks for the leader again. `reads` and `writes` describe the two paths.
//! The router is generic over the handlers' node type, so it does not depend on the broker.

mod batches;
pub(super) mod decision;
mod outbox;
pub(crate) mod peer_slot;
mod peers;
mod reads;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::{CallError, NodeId, WriteKind, poll_once};
use tokio::sync::watch;
use tokio::time::sleep;

use self::decision::{Access, Decision, decide};
use self::outbox::Outbox;
use super::Cluster;
use super::endpoint::{Endpoint, Endpoints, Placement};

use super::endpoint::authorizer::Authorizer;
use super::request::{PeerReply, ReplyTo, Request};
use super::session::OpenSequenceNumber;
use super::stats::Stats;
use crate::access::Users;
use crate::api::{Cause, ClientResponse, Outcome, Refusal, RequestKind};
use crate::limits::{Exceeded, Permit};

/// The delay of an empty response to a forwarded poll that was not allowed to wait at the leader.
const POLL_PAUSE: Duration = Duration::from_secs(1);

/// The memory of a long poll with a typical request, in bytes.
const POLL_BYTES: usize = 3 * 1024;
/// The size of a typical poll request in bytes. Any further bytes may be a filter expression.
const POLL_REQUEST_BYTES: usize = 1024;
/// The memory of a filter expression with its compiled form, per byte of the expression.
const FILTER_BYTES_PER_BYTE: usize = 8;

/// The entry point for all requests to one node.
pub struct Router<N: 'static> {
    /// The context that is passed to handlers.
    pub node: Arc<N>,
    cluster: Cluster,
    endpoints: Endpoints<N>,
    /// Called with each admitted request of a local client, before the request is routed.
    observe: fn(&N, &Request),
    /// The longest time that a write waits for a leader or a lease (`writeHoldTimeout`).
    write_hold: Duration,
    /// The number of requests that have arrived.
    arrivals: AtomicU64,
    held_writes: Mutex<HeldWrites<N>>,
    outbox: Outbox<Box<Pending<N>>>,
}

/// The writes that wait for a leader. They stay in arrival order, so a client's latest write wins.
struct HeldWrites<N: 'static> {
    /// The writes by [`Pending::arrival`]. A write whose attempt fails is held later than the
    /// writes that arrived during the attempt.
    waiting: BTreeMap<u64, Box<Pending<N>>>,
    /// Whether a task is retrying the writes that wait for a leader.
    draining: bool,
}

/// A request in progress. It is boxed because it moves between queues and tasks.
struct Pending<N: 'static> {
    router: Arc<Router<N>>,
    endpoint: &'static Endpoint<N>,
    request: Request,
    /// The request's position in the order of arrival at this node.
    arrival: u64,
    reply_to: ReplyTo,
    /// The request's share of the write queue or of the queued reads, once it waits.
    permit: Option<Permit>,
    /// For a long poll, its share of `maxLongPollBytes`, or the reason why it may not wait.
    poll_permit: Option<Result<Permit, Exceeded>>,
    /// For a user's read, the changes of the users since the read was authorized.
    user_changes: Option<watch::Receiver<Arc<Users>>>,
    /// Keeps the sequence number of a local client's send open until the request ends.
    _sequence_number: Option<OpenSequenceNumber>,
}

/// The way in which a request ended.
enum Served {
    Here(Outcome),
    /// The outcome that another node returned. It is final.
    Elsewhere(Outcome),
    /// A peer forwarded the request, and this node cannot serve it.
    ReturnedToPeer,
    /// The client disconnected, or the forwarding peer stopped waiting.
    ClientGone,
}

/// The next step of a request that needs the leader.
enum Step {
    ServeHere,
    Forward(NodeId),
    End(Served),
    /// No node can serve the request yet. Holds the refusal to return if the request times out.
    Wait(Refusal),
}

impl<N: Send + Sync> Router<N> {
    /// Creates a router. `write_hold` is `writeHoldTimeout`.
    pub(crate) fn new(
        node: Arc<N>,
        cluster: Cluster,
        endpoints: Endpoints<N>,
        observe: fn(&N, &Request),
        write_hold: Duration,
    ) -> Arc<Router<N>> {
        Arc::new(Router {
            node,
            cluster,
            endpoints,
            observe,
            write_hold,
            arrivals: AtomicU64::new(0),
            held_writes: Mutex::new(HeldWrites {
                waiting: BTreeMap::new(),
                draining: false,
            }),
            outbox: Outbox::new(),
        })
    }

    /// Returns the send statistics of this node.
    pub(crate) fn stats(&self) -> &Arc<Stats> {
        &self.cluster.stats
    }

    /// Returns the access control of this node.
    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.cluster.authorizer
    }

    /// Returns the endpoint table.
    pub(crate) fn endpoints(&self) -> &Endpoints<N> {
        &self.endpoints
    }

    /// Starts processing a request, without blocking. Requests start in call order, which preserves
    /// the order of a connection's writes. The outcome goes to `reply_to`.
    pub(crate) fn handle(self: &Arc<Self>, mut request: Request, reply_to: ReplyTo) {
        let may_be_revoked = request.caller.login.id().is_some() && !request.body.kind().is_write();
        let user_changes = may_be_revoked.then(|| self.authorizer().changes());
        let endpoint = match self.endpoints.admit(&request, self.authorizer()) {
            Ok(endpoint) => endpoint,
            Err(refusal) => return reply_to.send(Err(request.reportable(refusal))),
        };
        if request.forwarded_by.is_none() {
            request.deadline = request.arrived + endpoint.time_limit;
            (self.observe)(&self.node, &request);
            // A request that waits must not keep the transport's whole receive buffer alive.
            request.body.detach();
        }
        let poll_permit = self.admit_poll(&mut request);
        let mut pending = Box::new(Pending {
            poll_permit,
            user_changes,
            _sequence_number: None,
            arrival: self.arrivals.fetch_add(1, Ordering::Relaxed),
            router: self.clone(),
            endpoint,
            request,
            reply_to,
            permit: None,
        });
        pending.assign_sequence_number(endpoint.time_limit);
        match endpoint.placement {
            // Queue behind the held writes, so that this write cannot overtake them.
            Placement::Write(_) if self.held_writes().draining => pending.hold(self.no_leader()),
            Placement::Write(_) => pending.serve_write(),
            _ => {
                // A pull can carry an offset, which must not overtake an earlier commit.
                self.flush_outbox();
                self.begin_read(pending);
            }
        }
    }

    /// Counts a long poll against its owner's share. A poll beyond that share is served without a
    /// wait, so its consumer still receives messages.
    fn admit_poll(&self, request: &mut Request) -> Option<Result<Permit, Exceeded>> {
        if request.long_poll().is_zero() {
            return None;
        }
        let filter_bytes = request.wire_bytes.saturating_sub(POLL_REQUEST_BYTES);
        let bytes = POLL_BYTES + FILTER_BYTES_PER_BYTE * filter_bytes;
        let polls = &self.cluster.limits.long_polls;
        let permit = polls.acquire(request.caller.owner(), bytes as u64);
        if permit.is_err() {
            request.long_poll_max = Duration::ZERO;
        }
        Some(permit)
    }

    /// Starts a read within the budget of the pacer. The transport has already waited for the first
    /// turn of a local client's read.
    fn begin_read(&self, read: Box<Pending<N>>) {
        let is_local = read.request.forwarded_by.is_none();
        let mut work = Box::pin(read.serve_read());
        if is_local && poll_once(&mut work).is_ready() {
            return;
        }
        let pacer = self.cluster.limits.pacer.clone();
        let paced = async move { pacer.paced(work).await };
        if is_local {
            tokio::spawn(paced);
        } else {
            begin(paced);
        }
    }

    fn decide(&self, placement: Placement, request: &Request) -> Decision {
        let group = &self.cluster.group;
        let (access, gate) = match placement {
            Placement::Write(write_kind) => (Access::Write, self.cluster.gate(write_kind)),
            Placement::Leader => (Access::Read, self.cluster.gate(WriteKind::State)),
            // Fault injection: serves reads that require the lease from possibly stale state.
            _ if sabotage::on(Sabotage::FollowerReads) => (Access::Read, Ok(())),
            _ => (Access::Read, group.lease_read()),
        };
        let forwarded = request.forwarded_by.is_some();
        decide(group.node(), access, gate, forwarded, self.write_hold)
    }

    fn no_leader(&self) -> Refusal {
        let title = self.cluster.names.leader_title();
        Refusal::NoQuorum(format!("no {title} became available in time"))
    }

    fn held_writes(&self) -> MutexGuard<'_, HeldWrites<N>> {
        self.held_writes.lock()
    }
}

/// Runs `work` until it first waits, and spawns the rest. Spawning alone would reorder requests,
/// because Tokio runs the most recently spawned task first.
fn begin(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    if poll_once(&mut work).is_pending() {
        tokio::spawn(work);
    }
}

impl<N: Send + Sync> Pending<N> {
    /// Returns whether this is a local client's send that has no sequence number yet.
    fn lacks_sequence_number(&self) -> bool {
        matches!(
            self.endpoint.placement,
            Placement::Write(WriteKind::Messages)
        ) && self.request.forwarded_by.is_none()
            && self.request.id.is_none()
    }

    fn assign_sequence_number(&mut self, time_left: Duration) {
        if self.lacks_sequence_number()
            && let Some(number) = self.router.cluster.next_sequence_number(time_left)
        {
            self.request.id = Some(number.send);
            self._sequence_number = Some(number);
        }
    }

    /// Returns whether a send should wait for this node's session, which is about to open. A send
    /// without a sequence number cannot be retried if the leader fails.
    fn waits_for_session(&self) -> bool {
        self.lacks_sequence_number()
            && self.router.cluster.session.opens_soon()
            && self.request.arrived.elapsed() < self.router.write_hold / 2
    }

    /// Counts the request against the forwarding limits, unless it is already counted.
    fn admit(&mut self) -> Result<(), Refusal> {
        if self.permit.is_none() {
            let forwarding = &self.router.cluster.forwarding;
            self.permit = Some(forwarding.admit(&self.request)?);
        }
        Ok(())
    }

    /// Returns whether the write may be retried after an unknown outcome. Apply deduplicates a send
    /// that has a sequence number, and state commands are idempotent.
    fn may_repeat(&self) -> bool {
        self.request.id.is_some()
            || matches!(
                self.endpoint.placement,
                Placement::Write(WriteKind::State | WriteKind::Reclaim)
            )
    }

    /// Decides which node serves the request.
    fn next_step(&self) -> Step {
        match self.router.decide(self.endpoint.placement, &self.request) {
            Decision::Local => Step::ServeHere,
            Decision::WaitForLease(refusal) => Step::Wait(refusal.into()),
            Decision::WaitForLeader => Step::Wait(self.router.no_leader()),
            Decision::NotServed => Step::End(Served::ReturnedToPeer),
            Decision::Refuse(refusal) => Step::End(Served::Here(Err(refusal.into()))),
            Decision::Forward(_) if self.waits_for_session() => Step::Wait(self.router.no_leader()),
            Decision::Forward(leader) => Step::Forward(leader),
        }
    }

    /// Forwards a read to `leader` once. After [`Refusal::NoQuorum`], the attempt may be repeated.
    async fn forward_read(&mut self, leader: NodeId) -> Result<Outcome, Refusal> {
        self.admit()?;
        let forwarding = &self.router.cluster.forwarding;
        let wanted = self.request.long_poll();
        let poll_permit = if wanted.is_zero() {
            None
        } else {
            forwarding.admit_long_poll(&self.request)
        };
        let granted = poll_permit.as_ref().map_or(Duration::ZERO, |_| wanted);
        let give_up = self.request.deadline + granted;
        let read_index = forwarding.monotonic_read_index();
        let call = forwarding.ask_leader(leader, &self.request, give_up);
        let name = || self.router.cluster.names.of(leader);
        let why = match call.await {
            // The response would violate monotonic reads. It comes from a deposed leader.
            Ok(Some((_, applied))) if applied < read_index => {
                format!(
                    "{} has older state than this node has already served",
                    name()
                )
            }
            Ok(Some((outcome, applied))) => {
                // Raise the monotonic read index before responding: the client's next read may be
                // local.
                forwarding.raise_monotonic_read_index(applied);
                if granted < wanted {
                    self.permit = None;
                    // The long poll could not wait at the leader. The pause keeps the client from
                    // polling in a tight loop.
                    if outcome.as_ref().is_ok_and(ClientResponse::is_empty) {
                        sleep(POLL_PAUSE.min(wanted)).await;
                    }
                }
                return Ok(outcome);
            }
            Ok(None) => format!("{} is not ready to serve requests", name()),
            // A read changes nothing, so it is safe to retry without a response.
            Err(CallError::NotSent(why) | CallError::NoAnswer(why)) => format!("{}: {why}", name()),
        };
        Err(Refusal::NoQuorum(why))
    }

    fn end(self: Box<Self>, served: Served) {
        match served {
            Served::Here(reply) => self.answer(reply),
            Served::Elsewhere(outcome) => {
                let outcome = self.unless_poll_was_cut(outcome);
                self.reply_to.send(outcome);
            }
            Served::ReturnedToPeer => self.reply_to.reject_forwarded(if self.request.is_retry {
                PeerReply::Lost
            } else {
                PeerReply::NotServed
            }),
            Served::ClientGone => {}
        }
    }

    /// Replaces the empty response to a long poll that could not wait. The error makes the client
    /// pause, instead of polling in a tight loop.
    fn unless_poll_was_cut(&self, outcome: Outcome) -> Outcome {
        match (&self.poll_permit, outcome) {
            (Some(Err(_)), Ok(ClientResponse::Notification(mut response))) => {
                response.polling_full = true;
                Ok(ClientResponse::Notification(response))
            }
            (Some(Err(exceeded)), Ok(response)) if response.is_empty() => {
                Err(Cause::TooManyPolls.refusal(exceeded.to_string()))
            }
            (_, outcome) => outcome,
        }
    }

    /// Ends a request that this node served or refused.
    fn answer(self: Box<Self>, outcome: Outcome) {
        let (request, placement) = (&self.request, self.endpoint.placement);
        let outcome = match outcome {
            Err(Refusal::NotHere(last_resort)) => *last_resort,
            Err(refusal) => Err(request.reportable(refusal)),
            outcome => self.unless_poll_was_cut(outcome),
        };
        if self.endpoint.kind == RequestKind::Send {
            self.router
                .stats()
                .send_times
                .add(request.arrived.elapsed());
        }
        if let Some(metrics) = self.router.stats().metrics.get() {
            metrics.served(request, outcome.is_ok());
        }
        let is_forwarded_read =
            request.forwarded_by.is_some() && !matches!(placement, Placement::Write(_));
        let outcome = match outcome {
            Ok(response) => Some(Ok(response)),
            // The forwarding node looks for the next leader, and refuses if it finds none.
            Err(refusal) if is_forwarded_read && refusal.is_retryable() => {
                return self.reply_to.reject_forwarded(PeerReply::NotServed);
            }
            Err(refusal) => (self.endpoint.refuse)(&self.router.node, request, refusal),
        };
        if let Some(outcome) = outcome {
            self.reply_to.send(outcome);
        }
    }
}
