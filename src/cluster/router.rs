//! The way of every request: its route is looked up, the node that can serve it is found, its handler runs there, and the
//! reply goes back. Generic over the node that handlers get.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::{CallError, NodeId, NodeName, Weight, poll_once};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::decision::{Access, Decision, decide};
use super::forwarding::{Ticket, WAY_BACK};
use super::proposer::Written;
use super::refusal::Refusal;
use super::request::{Listener, PeerReply, REPLY_WITHIN, ReplyTo, Request};
use super::route::{Handler, Merge, Need, Prepared, Route, Routes};
use super::session::OpenNumber;
use super::wire::{PeerAnswer, PeerRequest};
use super::write::Write;
use super::{Cluster, OTHERS_WITHIN, wait_for_change};
use crate::protocol::codes::response;
use crate::protocol::frame::{Frame, Reply};
use crate::store::{Command, WriteOutcome};

/// How long a request that waits for a leader waits before it looks again, if it is not told of a change before.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// The same for writes, for all of which one task looks.
const WRITES_LOOK_AGAIN: Duration = Duration::from_millis(10);
/// How long a client waits to hear that nothing is there, when its request could not be held.
const POLL_PAUSE: Duration = Duration::from_secs(1);

pub struct Router<N: 'static> {
    pub node: Arc<N>,
    cluster: Cluster,
    routes: Routes<N>,
    /// How long a write waits for a leader, or for a majority that is silent (`writeHoldTimeout`).
    write_hold: Duration,
    held_writes: Mutex<HeldWrites<N>>,
}

/// Writes that wait for a leader, in the order in which they came: what a client said last must be what counts.
struct HeldWrites<N: 'static> {
    waiting: VecDeque<Box<Pending<N>>>,
    /// A task looks after them.
    attended: bool,
}

/// One request on its way. Boxed: it is handed on several times before its outcome is known.
struct Pending<N: 'static> {
    router: Arc<Router<N>>,
    route: &'static Route<N>,
    request: Request,
    reply_to: ReplyTo,
    /// Its place among the requests that wait for a leader or for its answer.
    ticket: Option<Ticket>,
    /// Of a send of this node's clients, until it is answered.
    _number: Option<OpenNumber>,
}

/// What became of a request that may have been passed on.
enum Served {
    Here(Result<Reply, Refusal>),
    /// The reply that another node has encoded.
    Elsewhere(Bytes),
    /// Another node passed it to this one, which cannot serve it.
    HandedBack,
    /// The client is gone.
    Nobody,
}

/// What came of an attempt to pass a request on.
enum Passed {
    /// This node can serve it.
    NotNeeded,
    Served(Served),
    /// Nobody could serve it, and nothing was done: why.
    NotYet(Refusal),
}

impl<N: Send + Sync> Router<N> {
    pub fn new(
        node: Arc<N>,
        cluster: Cluster,
        routes: Routes<N>,
        write_hold: Duration,
    ) -> Arc<Router<N>> {
        Arc::new(Router {
            node,
            cluster,
            routes,
            write_hold,
            held_writes: Mutex::new(HeldWrites {
                waiting: VecDeque::new(),
                attended: false,
            }),
        })
    }

    pub fn routes(&self) -> &Routes<N> {
        &self.routes
    }

    /// Takes care of one request. Does not wait: what one connection sends is begun in its order.
    pub fn handle(self: &Arc<Self>, mut request: Request, reply_to: ReplyTo) {
        let route = match self.routes.admit(&request, &self.cluster.access) {
            Ok(route) => route,
            Err(reply) => return reply_to.send(reply.answering(request.frame.header.opaque)),
        };
        if request.forwarded_by.is_none() {
            request.deadline = request.arrived + route.time_limit;
        }
        let mut pending = Box::new(Pending {
            _number: None,
            router: self.clone(),
            route,
            request,
            reply_to,
            ticket: None,
        });
        pending.take_number(route.time_limit);
        match (&route.handler, route.need) {
            // Behind those that came before it.
            (_, Need::Write(_)) if self.held_writes().attended => {
                pending.detached().hold(no_leader());
            }
            (Handler::Write(prepare, _), Need::Write(_))
                if self.decide(route.need, &pending.request) == Decision::Local =>
            {
                let prepared = prepare(&self.node, &pending.request);
                pending.propose(prepared);
            }
            (_, Need::Write(_)) => begin(pending.detached().serve_write()),
            _ => begin(pending.detached().serve_read()),
        }
    }

    fn decide(&self, need: Need, request: &Request) -> Decision {
        let group = &self.cluster.group;
        let (access, gate) = match need {
            Need::Write(weight) => (Access::Write, self.cluster.gate(weight)),
            Need::Leader => (Access::Read, self.cluster.gate(Weight::State)),
            // I-8: a follower does not know what is newest.
            _ if sabotage::on(Sabotage::FollowerReads) => (Access::Read, Ok(())),
            _ => (Access::Read, group.lease_read()),
        };
        let forwarded = request.forwarded_by.is_some();
        decide(group.node(), access, gate, forwarded, self.write_hold)
    }

    fn held_writes(&self) -> MutexGuard<'_, HeldWrites<N>> {
        // No code panics while it holds this lock: a poisoned one is whole.
        self.held_writes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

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

    /// Serves what another node asks for.
    pub(super) async fn serve_peer(self: Arc<Self>, from: NodeId, asked: Bytes) -> PeerAnswer {
        let (asked, frame) = match PeerRequest::decode(asked) {
            Ok(asked) => asked,
            Err(error) => {
                tracing::warn!(from = %NodeName(from), %error, "malformed forwarded request");
                return PeerAnswer::NotServed;
            }
        };
        match asked {
            PeerRequest::Write(command) => self.write_for_peer(from, command).await,
            PeerRequest::Time => PeerAnswer::Time(self.cluster.clock.peer_time()),
            PeerRequest::Client {
                client,
                write_front,
                id,
                is_retry,
                was_delayed,
                budget_ms,
            } => {
                let listener = match write_front {
                    true => Listener::WriteFront,
                    false => Listener::Broker,
                };
                let frame = match Frame::decode_whole(frame) {
                    Ok(frame) => frame,
                    Err(error) => {
                        tracing::warn!(from = %NodeName(from), %error, "malformed forwarded frame");
                        return PeerAnswer::NotServed;
                    }
                };
                let budget = Duration::from_millis(u64::from(budget_ms));
                let route = self.routes.find(listener, frame.header.code);
                let time_limit = route.map_or(REPLY_WITHIN, |route| route.time_limit);
                let request = Request::new(frame, listener, client, Instant::now());
                let request = Request {
                    forwarded_by: Some(from),
                    deadline: request.arrived + budget.min(time_limit),
                    hold_max: budget.saturating_sub(time_limit),
                    was_delayed,
                    id,
                    is_retry,
                    ..request
                };
                self.serve_forwarded(request).await
            }
        }
    }

    async fn serve_forwarded(self: Arc<Self>, request: Request) -> PeerAnswer {
        let opaque = request.frame.header.opaque;
        let (back, replied) = oneshot::channel();
        self.handle(request, ReplyTo::Peer(back));
        let frame = match replied.await {
            Ok(PeerReply::NotServed) => return PeerAnswer::NotServed,
            Ok(PeerReply::Lost) => return PeerAnswer::Lost,
            Ok(PeerReply::Frame(frame)) => frame,
            // Dropped without a word: what was done is not known.
            Err(_) => {
                let refusal = Refusal::Unknown("the leader did not answer".to_string());
                let mut frame = BytesMut::new();
                refusal.of_write().answering(opaque).encode(&mut frame);
                frame.freeze()
            }
        };
        // Read after the reply was made, and from the state that made it, so that the reply shows nothing newer: the
        // log tells only after some more entries that they are applied.
        let applied = self.cluster.store.applied_index();
        PeerAnswer::Frame { applied, frame }
    }

    async fn write_for_peer(&self, from: NodeId, command: Command) -> PeerAnswer {
        if let Command::AnnounceNode(info) = &command
            && info.node != from
        {
            tracing::warn!(from = %NodeName(from), says = %NodeName(info.node), "a node announced another one");
            return PeerAnswer::NotServed;
        }
        if !self.cluster.takes(Weight::State) {
            return PeerAnswer::NotServed;
        }
        let deadline = Instant::now() + REPLY_WITHIN - WAY_BACK;
        let written = self.cluster.proposer.command(deadline, &command).await;
        match written {
            Ok(_) => PeerAnswer::Written {
                applied: self.cluster.store.applied_index(),
            },
            Err(_) => PeerAnswer::NotServed,
        }
    }
}

/// Goes on up to where the work first has to wait, and leaves the rest to a task of its own. The runtime runs the newest task
/// first: what is only spawned is overtaken by what came later.
fn begin(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    if poll_once(&mut work).is_pending() {
        tokio::spawn(work);
    }
}

impl<N: Send + Sync> Pending<N> {
    /// For a request that may wait for long: a small frame would keep the whole receive buffer that it came in.
    fn detached(mut self: Box<Self>) -> Box<Self> {
        self.request.frame = self.request.frame.detached();
        self
    }

    /// Whether it is a send of this node's clients that has no number yet.
    fn lacks_number(&self) -> bool {
        matches!(self.route.need, Need::Write(Weight::Messages))
            && self.request.forwarded_by.is_none()
            && self.request.id.is_none()
    }

    fn take_number(&mut self, time_left: Duration) {
        if self.lacks_number()
            && let Some(number) = self.router.cluster.number_send(time_left)
        {
            self.request.id = Some(number.send);
            self._number = Some(number);
        }
    }

    /// Without a number nobody could settle a send whose leader is lost, so it waits a little for a session that is about to open.
    fn waits_for_session(&self) -> bool {
        self.lacks_number()
            && self.router.cluster.session.opens_soon()
            && self.request.arrived.elapsed() < self.router.write_hold / 2
    }

    async fn serve_read(mut self: Box<Self>) {
        let served = self.read().await;
        self.end(served);
    }

    async fn read(&mut self) -> Served {
        let Handler::Read(read) = self.route.handler else {
            unreachable!("{} is no read", self.route.name);
        };
        let router = self.router.clone();
        let forwarded = self.request.forwarded_by.is_some();
        let mut stale_will_do = true;
        loop {
            let fresh = router.decide(self.route.need, &self.request) == Decision::Local;
            let served_here = match self.route.need {
                Need::ThisNode | Need::EachNode(_) | Need::NodeOfClient => true,
                _ => fresh || (stale_will_do && self.may_serve_stale().await),
            };
            if !served_here {
                match self.pass().await {
                    Some(served) => return served,
                    None => continue,
                }
            }
            let reply = tokio::select! {
                biased;
                reply = read(&router.node, &self.request) => reply,
                () = client_gone(&self.request) => return Served::Nobody,
            };
            // Looked at again: the read may have waited, and others have acknowledged more since.
            let fresh =
                || fresh && router.decide(self.route.need, &self.request) == Decision::Local;
            match (self.route.need, reply) {
                (Need::FreshRead, _) if !fresh() => self.request.was_delayed = true,
                (Need::ThisNode | Need::StaleRead | Need::SlaveRead, Err(Refusal::NotHere(_)))
                    if forwarded && !fresh() =>
                {
                    return Served::HandedBack;
                }
                (Need::NodeOfClient, Err(Refusal::NotHere(_))) if forwarded => {
                    return Served::HandedBack;
                }
                (Need::NodeOfClient, Err(nowhere @ Refusal::NotHere(_))) => {
                    return match router.cluster.forwarding.ask_in_turn(&self.request).await {
                        Ok(Some(frame)) => Served::Elsewhere(frame),
                        other => Served::Here(Err(other.err().unwrap_or(nowhere))),
                    };
                }
                (_, reply) if forwarded => return Served::Here(reply),
                (Need::EachNode(merge), reply) => return self.merge(merge, reply).await,
                (Need::ThisNode, Err(Refusal::NotHere(_))) if !fresh() => {
                    return self.ask_who_knows().await;
                }
                // A follower may lag: only the leader can say that something is not there.
                (_, Err(Refusal::NotHere(_))) if !fresh() => stale_will_do = false,
                (_, reply) => return Served::Here(reply),
            }
        }
    }

    /// Whether this node may answer from what it has applied. One that is behind what it has shown catches up first: passing
    /// the request on at once would show still more, and never let a follower serve again.
    async fn may_serve_stale(&mut self) -> bool {
        let cluster = &self.router.cluster;
        let serves = match self.route.need {
            Need::StaleRead => cluster.has_replayed(),
            Need::SlaveRead => cluster.follower_serves(),
            _ => false,
        };
        if !serves || cluster.forwarding.has_reached_monotonic_read_index() {
            return serves;
        }
        self.request.was_delayed = true;
        cluster.catches_up().await
    }

    async fn merge(&self, merge: Merge, own: Result<Reply, Refusal>) -> Served {
        let others = self.router.cluster.ask_others(&self.request).await;
        let mut replies = vec![own.unwrap_or_else(Refusal::of_read)];
        replies.extend(others.into_iter().map(Reply::from));
        Served::Here(Ok(merge(&self.request, replies)))
    }

    /// What this node does not know, any other may. That it is nowhere can only be said by the leader.
    async fn ask_who_knows(&self) -> Served {
        let cluster = &self.router.cluster;
        let mut view = cluster.group.view();
        loop {
            let leader = view.borrow_and_update().leader;
            let give_up = Instant::now() + OTHERS_WITHIN;
            if let Some(leader) = leader.filter(|leader| *leader != cluster.node()) {
                let asked = cluster.forwarding.ask(leader, &self.request, give_up);
                if let Ok(Some((frame, _))) = asked.await {
                    return Served::Elsewhere(frame);
                }
            }
            let others = cluster.forwarding.ask_others(&self.request, give_up).await;
            if let Some(reply) = others.into_iter().next() {
                return Served::Here(Ok(reply.into()));
            }
            if Instant::now() >= self.request.deadline || cluster.has_lost_majority() {
                return Served::Here(Err(no_leader()));
            }
            wait_for_change(&mut view, LOOK_AGAIN).await;
        }
    }

    async fn serve_write(mut self: Box<Self>) {
        self.take_number(
            self.request
                .deadline
                .saturating_duration_since(Instant::now()),
        );
        match self.try_to_pass().await {
            Passed::NotNeeded => {}
            Passed::Served(served) => return self.end(served),
            Passed::NotYet(refusal) => return self.hold(refusal),
        }
        let node = &self.router.node;
        let prepared = match &self.route.handler {
            Handler::Write(prepare, _) => prepare(node, &self.request),
            Handler::ReadThenWrite(prepare, _) => prepare(node, &self.request).await,
            Handler::Read(_) => unreachable!("{} is no write", self.route.name),
        };
        self.propose(prepared);
    }

    /// Lets a write wait for a leader, or refuses it for `refusal` when it has waited long enough.
    fn hold(mut self: Box<Self>, refusal: Refusal) {
        let decision = self.router.decide(self.route.need, &self.request);
        let leads = matches!(decision, Decision::Local | Decision::WaitForLease(_));
        if self.request.forwarded_by.is_some() && !leads {
            let is_definite = refusal.is_definite() && !self.request.is_retry;
            return self.reply_to.hand_back(match is_definite {
                true => PeerReply::NotServed,
                false => PeerReply::Lost,
            });
        }
        let until = match self.request.is_retry {
            // Only the next leader can tell what became of it.
            true => self.request.deadline,
            false => (self.request.arrived + self.router.write_hold).min(self.request.deadline),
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

    /// Takes a place among the requests that wait for a leader or for its answer.
    fn admit(&mut self) -> Result<(), Refusal> {
        if self.ticket.is_none() {
            let forwarding = &self.router.cluster.forwarding;
            self.ticket = Some(forwarding.admit(&self.request)?);
        }
        Ok(())
    }

    /// Hands the write to the log, with all that is needed to answer the request.
    fn propose(self: Box<Self>, prepared: Result<Prepared, Refusal>) {
        let write = match prepared {
            Ok(Prepared::Write(write)) => write,
            Ok(Prepared::Reply(reply)) => return self.answer(Ok(*reply)),
            Err(refusal) => return self.answer(Err(refusal)),
        };
        let cluster = &self.router.cluster;
        // One that may be in a log already is found there by its number.
        if write.change.waits()
            && !self.request.is_retry
            && let Err((refusal, since)) = cluster.acks.check()
        {
            return match since < self.router.write_hold {
                true => self.detached().hold(refusal),
                false => self.answer(Err(refusal)),
            };
        }
        let proposer = cluster.proposer.clone();
        let deadline = self.request.deadline;
        proposer.submit(write, self.request.id, deadline, move |write, written| {
            self.written(&write, written);
        });
    }

    /// Whether the write may be handed to the next leader although one that was lost may have taken it: a numbered send is
    /// stored once, and what changes the state comes to the same when it is repeated.
    fn may_repeat(&self) -> bool {
        self.request.id.is_some() || matches!(self.route.need, Need::Write(Weight::State))
    }

    fn written(mut self: Box<Self>, write: &Write, written: Result<Written, Refusal>) {
        let (Handler::Write(_, answer) | Handler::ReadThenWrite(_, answer)) = &self.route.handler
        else {
            unreachable!("{} is no write", self.route.name);
        };
        match written {
            Ok(Written {
                outcome,
                acknowledged,
            }) => {
                // What was applied is certain, whoever took the write before.
                self.request.is_retry = false;
                if let Some(metrics) = self.router.cluster.figures.metrics.get() {
                    metrics.written(write, &outcome);
                }
                let reply = match outcome {
                    WriteOutcome::TooLate => Err(no_leader()),
                    WriteOutcome::Settled => Err(Refusal::Unknown("its session has ended".into())),
                    outcome => answer(&self.router.node, &self.request, write, outcome),
                };
                self.answer(reply.map(|reply| acknowledged.on(reply)));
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

    /// Passes a read to the node that can serve it, and waits for one if need be. `None`: that is this node.
    async fn pass(&mut self) -> Option<Served> {
        let router = self.router.clone();
        let mut view = router.cluster.group.view();
        loop {
            view.borrow_and_update();
            let refusal = match self.try_to_pass().await {
                Passed::NotNeeded => return None,
                Passed::Served(served) => return Some(served),
                Passed::NotYet(refusal) => refusal,
            };
            if Instant::now() >= self.request.deadline || router.cluster.has_lost_majority() {
                return Some(Served::Here(Err(refusal)));
            }
            if let Err(refusal) = self.admit() {
                return Some(Served::Here(Err(refusal)));
            }
            wait_for_change(&mut view, LOOK_AGAIN).await;
            self.request.was_delayed = true;
        }
    }

    /// One attempt to have the request served by the node that can serve it.
    async fn try_to_pass(&mut self) -> Passed {
        let served = match self.router.decide(self.route.need, &self.request) {
            Decision::Local => return Passed::NotNeeded,
            Decision::WaitForLease(refusal) => return Passed::NotYet(refusal.into()),
            Decision::WaitForLeader => return Passed::NotYet(no_leader()),
            Decision::NotServed => Served::HandedBack,
            Decision::Refuse(refusal) => Served::Here(Err(refusal.into())),
            Decision::Forward(_) if self.waits_for_session() => return Passed::NotYet(no_leader()),
            Decision::Forward(leader) => match self.forward(leader).await {
                Ok(frame) => Served::Elsewhere(frame),
                Err(refusal @ Refusal::NoQuorum(_)) => return Passed::NotYet(refusal),
                Err(refusal @ Refusal::Unknown(_)) if self.may_repeat() => {
                    self.request.is_retry = true;
                    return Passed::NotYet(refusal);
                }
                Err(refusal) => Served::Here(Err(refusal)),
            },
        };
        Passed::Served(served)
    }

    /// One attempt to have the leader serve the request. `NoQuorum`: nothing was done, and another one may help.
    async fn forward(&mut self, leader: NodeId) -> Result<Bytes, Refusal> {
        self.admit()?;
        let forwarding = &self.router.cluster.forwarding;
        let is_write = matches!(self.route.need, Need::Write(_));
        let wanted = (self.route.hold)(&self.request);
        let place = match wanted.is_zero() {
            true => None,
            false => forwarding.hold(&self.request),
        };
        let hold = place.as_ref().map_or(Duration::ZERO, |_| wanted);
        let give_up = self.request.deadline + hold;
        let shown = forwarding.monotonic_read_index();
        let asked = forwarding.ask_leader(leader, &self.request, give_up);
        let why = match asked.await {
            // It led for a moment, or leads no more.
            Ok(Some((_, applied))) if !is_write && applied < shown => {
                format!("{} is behind what this node has shown", NodeName(leader))
            }
            Ok(Some((frame, applied))) => {
                if !is_write {
                    // Before the reply leaves: its client's next read may be served here.
                    forwarding.showed(applied);
                }
                if hold < wanted {
                    self.ticket = None;
                    pause_if_nothing(&frame, wanted).await;
                }
                return Ok(frame);
            }
            Ok(None) => format!("{} is not ready to lead", NodeName(leader)),
            Err(CallError::NotSent(why)) => format!("{}: {why}", NodeName(leader)),
            Err(CallError::NoAnswer(why)) if is_write => return Err(unanswered(leader, &why)),
            // A read that was not answered has changed nothing.
            Err(CallError::NoAnswer(why)) => format!("{}: {why}", NodeName(leader)),
        };
        Err(Refusal::NoQuorum(why))
    }

    fn end(self: Box<Self>, served: Served) {
        match served {
            Served::Here(reply) => self.answer(reply),
            Served::Elsewhere(frame) => self.reply_to.send_frame(frame),
            Served::HandedBack => self.reply_to.hand_back(match self.request.is_retry {
                true => PeerReply::Lost,
                false => PeerReply::NotServed,
            }),
            Served::Nobody => {}
        }
    }

    fn answer(self: Box<Self>, reply: Result<Reply, Refusal>) {
        let is_read = !matches!(self.route.need, Need::Write(_));
        let reply = reply.map_err(|refusal| match self.request.is_retry {
            // The leader that was lost may have taken it, and the next one may find that it has.
            true if refusal.is_definite() => Refusal::Unknown(refusal.to_string()),
            _ => refusal,
        });
        let figures = &self.router.cluster.figures;
        if let (Need::Write(Weight::Messages), Err(refusal)) = (self.route.need, &reply) {
            figures.refused(refusal);
        }
        let reply = match reply {
            Ok(reply) => Some(reply),
            // The node that the client talks to looks for the next leader, and words a refusal for this client.
            Err(refusal)
                if is_read && self.request.forwarded_by.is_some() && refusal.may_pass() =>
            {
                return self.reply_to.hand_back(PeerReply::NotServed);
            }
            Err(refusal) => (self.route.refuse)(&self.router.node, &self.request, refusal),
        };
        let took = self.request.arrived.elapsed();
        if let (Need::Write(Weight::Messages), Some(reply)) = (self.route.need, &reply) {
            figures.told(reply.code);
            figures.send_times.add(took);
        }
        match reply {
            Some(reply) => {
                figures.answered(&self.request, self.route.hold, reply.code, took);
                let opaque = self.request.frame.header.opaque;
                self.reply_to.send(reply.answering(opaque));
            }
            None => self.reply_to.drop_without_reply(),
        }
    }
}

async fn client_gone(request: &Request) {
    match &request.client {
        Some(client) => client.wait_closed().await,
        None => std::future::pending().await,
    }
}

fn no_leader() -> Refusal {
    Refusal::NoQuorum("no leader was elected in time".to_string())
}

/// The client of a request that could not be held hears only a moment later that nothing is there, so that it does not ask
/// without a pause.
async fn pause_if_nothing(reply: &Bytes, wanted: Duration) {
    let reply = Frame::decode_whole(reply.clone());
    let is_nothing = |reply: Frame| {
        matches!(
            reply.header.code,
            response::PULL_NOT_FOUND | response::POLLING_TIMEOUT
        ) || reply.header.ext.text("hasMsg") == Some("false")
    };
    if reply.is_ok_and(is_nothing) {
        sleep(POLL_PAUSE.min(wanted)).await;
    }
}

/// What a write is told that went to the leader and got no answer.
fn unanswered(leader: NodeId, why: &str) -> Refusal {
    let why = format!("node {} did not answer: {why}", NodeName(leader));
    // I-3: the leader may have taken it.
    match sabotage::on(Sabotage::UnansweredRefused) {
        true => Refusal::NotLeader { leader: None },
        false => Refusal::Unknown(why),
    }
}
