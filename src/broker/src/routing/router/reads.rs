//! The read path: serves a request locally, on the leader or on all nodes, as its placement
//! requires.
//!
//! Pops and actions take the same path to the leader. A pop may be forwarded again, because apply
//! recognizes its attempts. An action is never repeated.
//!
//! # Monotonic reads
//!
//! A node serves some reads from its own state and forwards others to the leader. A client of that
//! node must not see older state after it has seen newer state:
//!
//! 1. A peer returns its applied index with each forwarded response. It reads the index after
//!    producing the response, so the response reflects no later entry.
//! 2. Before this node relays a response from the leader, it raises its monotonic read index to
//!    that applied index.
//! 3. This node serves a possibly stale read only if it has applied the monotonic read index.
//!    Otherwise it waits briefly to catch up, and then forwards the read.
//! 4. A response from the leader with a lower index than the monotonic read index at the time of
//!    forwarding is discarded, and the read is retried.
//!
//! Each of these reads therefore reflects every entry that an earlier read through this node
//! reflected. The index is kept in memory for each node, so the guarantee does not extend to a
//! client that switches nodes. A read that requires the lease checks it both before and after the
//! handler runs.
//!
//! # Reads without a master
//!
//! In master/slave mode no election replaces a failed master, so a slave that has lost its master
//! serves reads from its own state and gives up monotonic reads. Its state is a prefix of the
//! master's, so a stale response can cause redelivery but never skips a message. A read that only
//! the master can decide, such as "this topic does not exist", is refused without a wait.
//!
//! # Reads at a remote replica
//!
//! A remote replica may always lag, so its pulls ignore the monotonic read index. One forwarded
//! read would otherwise send all later pulls over the link, and each would raise the index again.
//! The replica applies only committed entries, and never corrects an offset beyond the end of its
//! queue, so a pull skips no message. Offset queries still go to the leader. If the leader does not
//! respond, the replica returns its last known offsets.

mod memory;
mod parked;

use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{Cause, ClientChannel, ClientResponse, Failure, Outcome, Responder};
use quorumlog_limits::{Exceeded, Permit, ResponseMemory, UNRESERVED_BYTES_MAX};
use quorumlog_protocol::access::Users;
use quorumlog_raft::{CallError, NodeId, Refusal, View, WriteKind};
use quorumlog_runtime::poll_once;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_runtime::tasks::detach;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::decision::{AfterRead, NodeState, ReadHistory, ReadStep, after_read, next_read_step};
use super::state::{Router, begin};
use crate::routing::endpoint::{Endpoint, Handler, Merge, Placement};
use crate::routing::request::Request;
use crate::routing::{PEER_QUERY_TIMEOUT, wait_for_change};

/// The interval at which a read that waits for a leader is retried if the Raft view does not
/// change.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The memory of a long poll with a typical request, in bytes.
const POLL_BYTES: usize = 3 * 1024;
/// The size of a typical poll request in bytes. Any further bytes may be a filter expression.
const POLL_REQUEST_BYTES: usize = 1024;
/// The memory of a filter expression with its compiled form, per byte of the expression.
const FILTER_BYTES_PER_BYTE: usize = 8;

/// The changes of the users since a request was authorized.
type UserChanges = Option<watch::Receiver<Arc<Users>>>;

/// The destination of an outcome. Dropping it ends the request without a response.
pub(super) enum ReplyTo {
    /// A client that is connected to this node.
    Client(Box<dyn Responder>),
    /// The peer that forwarded the request. `None` makes it look for another leader.
    Peer(oneshot::Sender<Option<Outcome>>),
}

/// A read, a pop or an action in progress.
struct PendingRead<N: 'static> {
    router: Arc<Router<N>>,
    endpoint: &'static Endpoint<N>,
    request: Request,
    reply_to: ReplyTo,
    /// The request's share of the queued reads, once it waits.
    permit: Option<Permit>,
    /// For a long poll, its share of `maxLongPollBytes`, or the reason why it may not wait.
    poll_permit: Option<Result<Permit, Exceeded>>,
    user_changes: UserChanges,
    history: ReadHistory,
    /// The reason why forwarding has failed last.
    failure: Option<String>,
    /// Whether a leader may have served an attempt whose response this node does not have.
    has_lost_attempt: bool,
    /// The size of the leader's last response, if it was dropped for a lack of memory.
    dropped_bytes: Option<usize>,
    /// The Raft view, once the request waits.
    view: Option<watch::Receiver<View>>,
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

impl<N: Send + Sync> Router<N> {
    /// Subscribes to the changes that can revoke a user's read. The caller authorizes it
    /// afterwards.
    pub(super) fn user_changes(&self, request: &Request) -> UserChanges {
        let may_be_revoked = request.caller.login.id().is_some() && !request.body.kind().is_write();
        may_be_revoked.then(|| self.authorizer().changes())
    }

    /// Starts an admitted read within the budget of the pacer. The transport has already waited for
    /// the first turn of a local client's read.
    #[expect(clippy::disallowed_methods, reason = "ends with one request")]
    pub(super) fn start_read(
        self: &Arc<Self>,
        endpoint: &'static Endpoint<N>,
        mut request: Request,
        reply_to: ReplyTo,
        user_changes: UserChanges,
    ) {
        let is_forwarded = request.forwarded_by.is_some();
        let read = Box::new(PendingRead {
            poll_permit: self.admit_poll(&mut request),
            // An action that has begun cannot be denied any more.
            user_changes: user_changes.filter(|_| !endpoint.is_action()),
            history: ReadHistory {
                is_forwarded,
                ..ReadHistory::default()
            },
            router: self.clone(),
            endpoint,
            request,
            reply_to,
            permit: None,
            failure: None,
            has_lost_attempt: false,
            dropped_bytes: None,
            view: None,
        });
        let mut work = Box::pin(read.serve());
        // A forwarded read has not passed the pacer, and a flood of them would delay the lease.
        if !is_forwarded && poll_once(&mut work).is_ready() {
            return;
        }
        let pacer = self.routing.limits.pacer.clone();
        let paced = async move { pacer.paced(work).await };
        if is_forwarded {
            begin(paced);
        } else {
            detach(paced);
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
        let polls = &self.routing.limits.long_polls;
        let permit = polls.acquire(request.caller.owner(), bytes as u64);
        if permit.is_err() {
            request.end_long_poll();
        }
        Some(permit)
    }

    /// Checks that this node can serve a request with `placement` as the leader.
    fn gate(&self, placement: Placement, request: &Request) -> Result<(), Refusal> {
        let routing = &self.routing;
        match placement {
            Placement::Leader => routing.gate_for(WriteKind::State, &request.body).map(drop),
            // Fault injection: serves reads that require the lease from possibly stale state.
            _ if sabotage::on(Sabotage::FollowerReads) => Ok(()),
            _ => routing.group.lease_read(),
        }
    }

    fn node_state(&self, gate: Refusal) -> NodeState {
        let routing = &self.routing;
        let verdict = routing.verdict();
        NodeState {
            node: routing.node(),
            gate,
            leadership: routing.leadership(),
            reads_locally: verdict.local_reads.is_ok(),
            serves_site: verdict.serves_site,
            stale_reads: verdict.stale_reads,
            is_behind: !routing.forwarding.has_reached_monotonic_read_index(),
            follower_pulls: verdict.follower_pulls,
            registers: routing.reads.registers,
        }
    }
}

impl<N: Send + Sync> PendingRead<N> {
    async fn serve(mut self: Box<Self>) {
        let request = &self.request;
        let ignores_close = request.caller.sdk.ignores_closed_connections()
            && request.channel.is_some()
            && !request.long_poll().is_zero();
        let served = if ignores_close {
            // The future is boxed to keep the future of other reads small.
            Box::pin(self.read_until_shutdown()).await
        } else {
            self.read().await
        };
        self.end(served);
    }

    /// Serves a read, but fails it when this node stops. The client would otherwise wait for 30 s,
    /// and after an error it waits for 3 s.
    async fn read_until_shutdown(&mut self) -> Served {
        let router = self.router.clone();
        let stopping = || Served::Here(Err(Failure::Busy("this node is stopping".into())));
        tokio::select! {
            biased;
            () = router.routing.stopping() => stopping(),
            served = self.read() => served,
        }
    }

    /// Serves the request. A long poll ends when its filter is outdated.
    async fn read(&mut self) -> Served {
        let router = self.router.clone();
        if !self.request.long_poll().is_zero() && !sabotage::on(Sabotage::OutdatedFilterSkips) {
            let watch = router.observers.filter_change;
            self.request.filter_change = watch(&router.node, &self.request);
        }
        // A pop that is cancelled during its commit would hide its messages. It therefore ends
        // only where it waits: in its handler, or while it is parked.
        let may_cancel = !self.is_pop() || sabotage::on(Sabotage::CommittingPopCancelled);
        tokio::select! {
            biased;
            () = self.request.filter_changes(), if may_cancel => self.unmoved(),
            served = self.take_steps() => served,
        }
    }

    fn is_pop(&self) -> bool {
        matches!(self.endpoint.handler, Handler::Pop(_))
    }

    fn unmoved(&self) -> Served {
        Served::Here((self.router.observers.unmoved)(
            &self.router.node,
            &self.request,
        ))
    }

    async fn take_steps(&mut self) -> Served {
        loop {
            let mut gate = self.router.gate(self.endpoint.placement(), &self.request);
            // An action can respond from the state, without an entry.
            if self.endpoint.is_action() {
                let group = &self.router.routing.group;
                gate = gate.and(group.lease_read());
                let lacks_lease =
                    |gate: &Result<(), _>| matches!(gate, Err(Refusal::NoLease { .. }));
                // A leader on a bad link seldom has a read lease, and could never be told to
                // resign.
                if self.endpoint.accepts_write_lease
                    && lacks_lease(&gate)
                    && !lacks_lease(&group.gate(WriteKind::Reclaim))
                {
                    gate = Ok(());
                }
            }
            let served = match gate {
                Ok(()) => self.serve_here(true).await,
                Err(gate) => self.step(gate).await,
            };
            if let Some(served) = served {
                return served;
            }
        }
    }

    /// Performs the next step of a read that this node cannot serve as the leader. Returns `None`
    /// if another step must follow.
    async fn step(&mut self, gate: Refusal) -> Option<Served> {
        self.history.is_late = Instant::now() >= self.request.deadline;
        let state = self.router.node_state(gate);
        match next_read_step(self.endpoint.placement(), &state, self.history) {
            ReadStep::ServeHere => return self.serve_here(false).await,
            ReadStep::Forward(leader) => return self.forward(leader).await,
            ReadStep::ReturnToPeer => return Some(Served::ReturnedToPeer),
            ReadStep::Refuse => return Some(Served::Here(Err(self.refusal(state.gate)))),
            ReadStep::ServeLastKnown => {
                let known = run(&self.router, self.endpoint, &self.request).await.ok();
                let known = known.and_then(ClientResponse::unconfirmed);
                return Some(Served::Here(known.ok_or_else(|| self.refusal(state.gate))));
            }
            ReadStep::CatchUp => {
                self.history.has_caught_up = Some(self.router.routing.catches_up().await);
            }
            ReadStep::Wait => {
                if let Err(refusal) = self.admit() {
                    return Some(Served::Here(Err(refusal)));
                }
                let view = self
                    .view
                    .get_or_insert_with(|| self.router.routing.group.view());
                wait_for_change(view, RETRY_INTERVAL).await;
                self.history.has_failed = false;
            }
        }
        None
    }

    /// Returns the reason why no leader has served the request.
    fn refusal(&self, gate: Refusal) -> Failure {
        let failure = self.failure.clone().filter(|_| self.history.has_failed);
        let routing = &self.router.routing;
        match (gate, failure) {
            (_, Some(why)) => routing.diagnose(Failure::Busy(why), self.request.arrived),
            (Refusal::NotLeader { .. } | Refusal::NotReady, _) => self.router.no_leader(),
            (gate, _) => gate.into(),
        }
    }

    /// Runs the handler on this node. Returns `None` if another step must follow.
    async fn serve_here(&mut self, was_fresh: bool) -> Option<Served> {
        let router = &self.router;
        let endpoint = self.endpoint;
        let request = &self.request;
        let outcome = tokio::select! {
            biased;
            refusal = revoked(router, endpoint, request, &mut self.user_changes) => {
                return Some(Served::Here(Err(refusal)));
            }
            outcome = run(router, endpoint, request) => outcome,
            () = caller_gone(request, &mut self.reply_to) => return Some(Served::ClientGone),
        };
        let placement = endpoint.placement();
        // The lease may have expired during the handler, and another leader changed the state.
        let is_fresh =
            || endpoint.is_action() || (was_fresh && router.gate(placement, request).is_ok());
        let lacks_item = matches!(outcome, Err(Failure::NotHere(_)));
        match after_read(placement, self.history.is_forwarded, lacks_item, is_fresh) {
            AfterRead::Respond => Some(Served::Here(outcome)),
            AfterRead::ReturnToPeer => Some(Served::ReturnedToPeer),
            AfterRead::Merge(merge) => Some(self.merge(merge, outcome).await),
            AfterRead::LookUpOnPeers => self.look_up_on_peers().await,
            AfterRead::AskNodeOfClient => Some(
                match router.routing.forwarding.ask_sequentially(request).await {
                    Ok(Some(outcome)) => Served::Elsewhere(outcome),
                    Ok(None) => Served::Here(outcome),
                    Err(refusal) => Served::Here(Err(refusal)),
                },
            ),
            AfterRead::AskLeader => {
                self.history.lacks_item = true;
                None
            }
            AfterRead::Repeat => None,
        }
    }

    /// Merges the responses of all nodes. If every node refuses, returns this node's refusal.
    async fn merge(&self, merge: Merge, own: Outcome) -> Served {
        let mut responses = self.router.routing.ask_others(&self.request).await;
        match own {
            Ok(response) => responses.insert(0, response),
            Err(refusal) if responses.is_empty() => return Served::Here(Err(refusal)),
            Err(_) => {}
        }
        Served::Here(Ok(merge(responses)))
    }

    /// Asks the leader and then all peers for something that this node's state lacks. Any node can
    /// return it, but only the leader can confirm its absence. Returns `None` if this node has
    /// become the leader, or may use its own state again.
    async fn look_up_on_peers(&self) -> Option<Served> {
        let routing = &self.router.routing;
        let mut view = routing.group.view();
        let was_outdated = routing.verdict().routes.is_err();
        loop {
            let leader = view.borrow_and_update().leader;
            if let Some((outcome, applied)) = self.ask_informed_peer(leader).await {
                let relayed = self.router.observers.relayed;
                let outcome = relayed(&self.router.node, &self.request, outcome, applied);
                return Some(Served::Elsewhere(outcome));
            }
            if was_outdated && routing.verdict().routes.is_ok() {
                return None;
            }
            // A node outside the group expects no leader, and the client needs time to ask
            // elsewhere.
            let is_member = view.borrow().members.contains(&routing.node());
            if Instant::now() >= self.request.deadline
                || routing.leadership().is_lost()
                || !is_member
            {
                return Some(Served::Here(Err(self.router.no_leader())));
            }
            wait_for_change(&mut view, RETRY_INTERVAL).await;
            if self
                .router
                .gate(self.endpoint.placement(), &self.request)
                .is_ok()
            {
                return None;
            }
        }
    }

    /// Returns the outcome of the leader or else of any peer, with the applied index of that node.
    async fn ask_informed_peer(&self, leader: Option<NodeId>) -> Option<(Outcome, u64)> {
        let routing = &self.router.routing;
        let give_up = || Instant::now() + PEER_QUERY_TIMEOUT;
        let leader = leader.filter(|_| !routing.has_no_master());
        // A node that the leader cannot dial may follow an earlier leader.
        let leader = routing.group.connectivity().informed_peer().or(leader);
        if let Some(leader) = leader.filter(|leader| *leader != routing.node())
            && let Ok(Some(served)) = routing
                .forwarding
                .ask(leader, &self.request, give_up())
                .await
        {
            return Some(served);
        }
        let others = routing
            .forwarding
            .ask_others(&self.request, give_up())
            .await;
        others.into_iter().max_by_key(|(_, applied)| *applied)
    }

    /// Counts the request against the forwarding limits, unless it is already counted. Long polls
    /// have their own limit, or idle consumers would use up the queued reads in every election.
    fn admit(&mut self) -> Result<(), Failure> {
        if self.permit.is_none() && !self.is_admitted_poll() {
            self.permit = Some(self.router.routing.forwarding.admit(&self.request)?);
        }
        Ok(())
    }

    /// Returns whether the request is a long poll that counts against `maxLongPollBytes`.
    fn is_admitted_poll(&self) -> bool {
        matches!(self.poll_permit, Some(Ok(_)))
    }

    /// Forwards the request to `leader`. Returns `None` if another step must follow.
    async fn forward(&mut self, leader: NodeId) -> Option<Served> {
        assert!(!self.history.is_forwarded, "a request takes one hop");
        if let Err(refusal) = self.admit() {
            return Some(Served::Here(Err(refusal)));
        }
        // The filter may have changed during a wait for the leader.
        if !self.has_lost_attempt && self.request.has_outdated_filter() {
            return Some(self.unmoved());
        }
        let router = self.router.clone();
        let client = self.request.channel.clone();
        let is_action = self.endpoint.is_action();
        tokio::select! {
            biased;
            // No election replaces a master, so the read would wait for its whole deadline.
            () = router.routing.loses_master(), if !is_action => None,
            // The leader would otherwise read the disk, or pop messages, for a client that is gone.
            () = closed(client.as_deref()), if !is_action => Some(Served::ClientGone),
            outcome = self.ask_or_park(leader) => outcome.map(Served::Elsewhere),
        }
    }

    /// Like [`PendingRead::ask_leader`], but parks a long poll that cannot wait at the leader.
    async fn ask_or_park(&mut self, leader: NodeId) -> Option<Outcome> {
        let bytes = self.expected_bytes().await;
        let wait = self.request.long_poll();
        let forwarding = &self.router.routing.forwarding;
        // The leader may not learn of a new filter, and the call of a pop cannot be cancelled.
        let must_park = self.is_pop() && self.request.filter_change.is_some();
        let slot = (!wait.is_zero() && !must_park && bytes <= UNRESERVED_BYTES_MAX)
            .then(|| forwarding.admit_long_poll(&self.request))
            .flatten();
        // The futures are boxed, so that a parked poll does not hold the memory of a call.
        if slot.is_none() && self.is_admitted_poll() {
            return Box::pin(self.serve_parked(leader, bytes)).await;
        }
        let memory = match self.reserve(bytes, &mut None).await {
            Ok(memory) => memory,
            Err(refusal) => return Some(Err(refusal)),
        };
        let until = self.request.arrived + wait;
        let outcome = Box::pin(self.ask_leader(leader, wait, memory)).await?;
        drop(slot);
        match outcome {
            Ok(empty) if empty.is_deferred() && Instant::now() < until => {
                self.renew_id();
                let bytes = Box::pin(self.deferred_bytes()).await;
                Box::pin(self.serve_parked(leader, bytes)).await
            }
            outcome => Some(outcome),
        }
    }

    /// Returns the outcome of `leader`, which may `wait` for a message. Returns `None` if another
    /// step must follow.
    async fn ask_leader(
        &mut self,
        leader: NodeId,
        wait: Duration,
        memory: ResponseMemory,
    ) -> Option<Outcome> {
        match self.call_leader(leader, wait).await {
            Ok(outcome) => self.keep(outcome, memory),
            Err(why) => {
                self.record_failure(leader, &why);
                None
            }
        }
    }

    /// Makes the next call a new request for the leader, after an empty response.
    fn renew_id(&mut self) {
        // Only a pop with the same id can recover the messages of a lost attempt.
        if !self.has_lost_attempt {
            self.request.forwarded_id = None;
        }
    }

    fn record_failure(&mut self, leader: NodeId, why: &str) {
        self.failure = Some(format!("{}: {why}", self.router.routing.names.of(leader)));
        self.history.has_failed = true;
    }

    /// Returns the leader's outcome, or the reason why the request may be forwarded again.
    async fn call_leader(&mut self, leader: NodeId, wait: Duration) -> Result<Outcome, String> {
        let routing = &self.router.routing;
        let is_action = self.endpoint.is_action();
        let forwarding = &routing.forwarding;
        self.request.forwarded_id = routing.next_forwarded_id(&self.request);
        let read_index = forwarding.monotonic_read_index();
        let call = forwarding.ask_leader(leader, &self.request, self.request.deadline + wait);
        // The flag stays set if this future is dropped.
        let had_lost_attempt = std::mem::replace(&mut self.has_lost_attempt, true);
        debug_assert!(!(is_action && had_lost_attempt), "a repeated action");
        let response = call.await;
        self.has_lost_attempt = had_lost_attempt || matches!(response, Err(CallError::NoAnswer(_)));
        let (outcome, applied) = match response {
            Ok(Some(served)) => served,
            Ok(None) => return Err("the node is not ready to serve requests".into()),
            // A repetition could execute the action twice.
            Err(CallError::NoAnswer(why)) if is_action => {
                let why = format!("{} did not answer: {why}", routing.names.of(leader));
                return Ok(Err(Failure::Unknown(why)));
            }
            Err(CallError::NotSent(why) | CallError::NoAnswer(why)) => return Err(why),
        };
        // The response would violate monotonic reads. It comes from a deposed leader.
        if applied < read_index && !is_action {
            self.has_lost_attempt = true;
            return Err("the node has older state than this node has already served".into());
        }
        // Raise the monotonic read index before responding: the client's next read may be local.
        forwarding.raise_monotonic_read_index(applied);
        Ok(outcome)
    }

    fn end(self: Box<Self>, served: Served) {
        // The forwarding node looks for the next leader, and refuses if it finds none.
        let may_return = self.history.is_forwarded && !self.endpoint.is_action();
        let may_have_popped =
            self.has_lost_attempt && self.is_pop() && !sabotage::on(Sabotage::LostPopRefused);
        let outcome = match served {
            // A lost attempt may have hidden messages, which a refusal would deny.
            Served::Here(Err(failure)) | Served::Elsewhere(Err(failure)) if may_have_popped => {
                Some(Err(Failure::Unknown(
                    self.failure.clone().unwrap_or_else(|| failure.to_string()),
                )))
            }
            // A long poll is exempt, or every idle consumer would get an error after a failover.
            Served::Here(Ok(response)) | Served::Elsewhere(Ok(response))
                if may_have_popped && response.is_empty() && !self.is_admitted_poll() =>
            {
                Some(Err(Failure::Unknown(
                    self.failure.clone().unwrap_or_default(),
                )))
            }
            Served::ClientGone => return,
            Served::ReturnedToPeer => None,
            // Only the node of the client can know an offset that the leader no longer has.
            Served::Elsewhere(Err(failure)) if failure.cause() == Some(Cause::OffsetNotFound) => {
                (self.endpoint.refuse)(&self.router.node, &self.request, failure)
            }
            Served::Elsewhere(outcome) => Some(self.unless_poll_was_cut(outcome)),
            Served::Here(outcome) => match self.unless_poll_was_cut(last_resort(outcome)) {
                Ok(response) => Some(Ok(response)),
                // The client would see the error of a deposed leader, although its successor works.
                Err(failure) if may_return && failure.is_retryable() => None,
                Err(failure) => {
                    match (self.endpoint.refuse)(&self.router.node, &self.request, failure) {
                        None => return,
                        outcome => outcome,
                    }
                }
            },
        };
        match self.reply_to {
            ReplyTo::Client(client) => {
                client.respond(outcome.expect("a local request is not returned"))
            }
            // A peer that stopped waiting has already answered its client.
            ReplyTo::Peer(peer) => drop(peer.send(outcome)),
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
}

/// Returns the outcome of a read whose item no other node has.
fn last_resort(outcome: Outcome) -> Outcome {
    match outcome {
        Err(Failure::NotHere(outcome)) => *outcome,
        outcome => outcome,
    }
}

/// Runs the handler of a read, a pop or an action.
async fn run<N>(router: &Router<N>, endpoint: &Endpoint<N>, request: &Request) -> Outcome {
    let handler = match endpoint.handler {
        Handler::Read(_, read) => read(&router.node, request),
        Handler::Pop(lead) | Handler::Action(lead) => lead(&router.proposing, request),
        Handler::Write(..) | Handler::ReadThenWrite(..) => {
            unreachable!("{:?} is a write", endpoint.kind)
        }
    };
    if !endpoint.is_expensive {
        return handler.await;
    }
    let limits = &router.routing.limits;
    let owner = request.caller.owner();
    let _waits = limits.queued_reads.acquire(owner, request.read_weight())?;
    Box::pin(limits.pacer.large_response(handler)).await
}

/// Resolves when a change of the users has taken away the right to a request.
async fn revoked<N>(
    router: &Router<N>,
    endpoint: &Endpoint<N>,
    request: &Request,
    user_changes: &mut UserChanges,
) -> Failure {
    while let Some(changes) = user_changes
        && changes.changed().await.is_ok()
    {
        if let Err(refusal) = endpoint.audience.admit(request, &router.routing.authorizer) {
            return refusal;
        }
    }
    std::future::pending().await
}

/// Resolves when the client has disconnected, or when the forwarding peer has stopped waiting.
async fn caller_gone(request: &Request, reply_to: &mut ReplyTo) {
    match reply_to {
        ReplyTo::Client(_) => closed(request.channel.as_deref()).await,
        ReplyTo::Peer(peer) => peer.closed().await,
    }
}

async fn closed(channel: Option<&dyn ClientChannel>) {
    match channel {
        Some(channel) => channel.closed().await,
        None => std::future::pending().await,
    }
}
