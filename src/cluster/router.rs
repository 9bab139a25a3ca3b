//! The way of every request: its route is looked up, the node that can serve it is found, its handler runs there, and the
//! reply goes back. Generic over the node that handlers get. What only reads or only writes need is in the files below.

pub(super) mod decision;
pub mod peer_slot;
mod peers;
mod reads;
mod writes;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::{CallError, NodeId, NodeName, WriteKind, poll_once};
use tokio::time::sleep;

use self::decision::{Access, Decision, decide};
use super::Cluster;
use super::endpoint::{Endpoint, Endpoints, Handler, Placement};
use super::forwarding::Permit;
use super::request::{PeerReply, ReplyTo, Request};
use super::session::OpenNumber;
use super::stats::Stats;
use crate::api::{ClientResponse, Outcome, Refusal};

/// How long a client waits to hear that nothing is there, when its request could not be held.
const POLL_PAUSE: Duration = Duration::from_secs(1);

pub struct Router<N: 'static> {
    pub node: Arc<N>,
    cluster: Cluster,
    endpoints: Endpoints<N>,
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
    endpoint: &'static Endpoint<N>,
    request: Request,
    reply_to: ReplyTo,
    /// Its place among the requests that wait for a leader or for its answer.
    permit: Option<Permit>,
    /// Of a send of this node's clients, until it is answered.
    _number: Option<OpenNumber>,
}

/// What became of a request that may have been passed on.
enum Served {
    Here(Outcome),
    /// The outcome that another node returned. It is final, and that node has counted it.
    Elsewhere(Outcome),
    /// Another node passed it to this one, which cannot serve it.
    HandedBack,
    /// The client is gone.
    Nobody,
}

/// What came of an attempt to pass a request on.
enum Forwarded {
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
        endpoints: Endpoints<N>,
        write_hold: Duration,
    ) -> Arc<Router<N>> {
        Arc::new(Router {
            node,
            cluster,
            endpoints,
            write_hold,
            held_writes: Mutex::new(HeldWrites {
                waiting: VecDeque::new(),
                attended: false,
            }),
        })
    }

    pub fn stats(&self) -> &Arc<Stats> {
        &self.cluster.stats
    }

    pub fn endpoints(&self) -> &Endpoints<N> {
        &self.endpoints
    }

    /// Takes care of one request. Does not wait: what one connection sends is begun in its order.
    pub fn handle(self: &Arc<Self>, mut request: Request, reply_to: ReplyTo) {
        let endpoint = match self.endpoints.admit(&request) {
            Ok(endpoint) => endpoint,
            Err(refusal) => return reply_to.send(Err(refusal)),
        };
        if request.forwarded_by.is_none() {
            request.deadline = request.arrived + endpoint.time_limit;
        }
        let mut pending = Box::new(Pending {
            _number: None,
            router: self.clone(),
            endpoint,
            request,
            reply_to,
            permit: None,
        });
        pending.take_number(endpoint.time_limit);
        match (&endpoint.handler, endpoint.placement) {
            // Behind those that came before it.
            (_, Placement::Write(_)) if self.held_writes().attended => {
                pending.detached().hold(no_leader());
            }
            (Handler::Write(prepare, _), Placement::Write(_))
                if self.decide(endpoint.placement, &pending.request) == Decision::Local =>
            {
                let prepared = prepare(&self.node, &pending.request);
                pending.propose(prepared);
            }
            (_, Placement::Write(_)) => begin(pending.detached().serve_write()),
            _ => begin(pending.detached().serve_read()),
        }
    }

    fn decide(&self, placement: Placement, request: &Request) -> Decision {
        let group = &self.cluster.group;
        let (access, gate) = match placement {
            Placement::Write(write_kind) => (Access::Write, self.cluster.gate(write_kind)),
            Placement::Leader => (Access::Read, self.cluster.gate(WriteKind::State)),
            // I-8: a follower does not know what is newest.
            _ if sabotage::on(Sabotage::FollowerReads) => (Access::Read, Ok(())),
            _ => (Access::Read, group.lease_read()),
        };
        let forwarded = request.forwarded_by.is_some();
        decide(group.node(), access, gate, forwarded, self.write_hold)
    }

    fn held_writes(&self) -> MutexGuard<'_, HeldWrites<N>> {
        // No code panics while it holds this lock: a poisoned one is whole.
        self.held_writes.lock()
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
        self.request.body.detach();
        self
    }

    /// Whether it is a send of this node's clients that has no number yet.
    fn lacks_number(&self) -> bool {
        matches!(
            self.endpoint.placement,
            Placement::Write(WriteKind::Messages)
        ) && self.request.forwarded_by.is_none()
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

    /// Takes a place among the requests that wait for a leader or for its answer.
    fn admit(&mut self) -> Result<(), Refusal> {
        if self.permit.is_none() {
            let forwarding = &self.router.cluster.forwarding;
            self.permit = Some(forwarding.admit(&self.request)?);
        }
        Ok(())
    }

    /// Whether the write may be handed to the next leader although one that was lost may have taken it: a numbered send is
    /// stored once, and what changes the state comes to the same when it is repeated.
    fn may_repeat(&self) -> bool {
        self.request.id.is_some()
            || matches!(self.endpoint.placement, Placement::Write(WriteKind::State))
    }

    /// One attempt to have the request served by the node that can serve it.
    async fn try_to_pass(&mut self) -> Forwarded {
        let served = match self.router.decide(self.endpoint.placement, &self.request) {
            Decision::Local => return Forwarded::NotNeeded,
            Decision::WaitForLease(refusal) => return Forwarded::NotYet(refusal.into()),
            Decision::WaitForLeader => return Forwarded::NotYet(no_leader()),
            Decision::NotServed => Served::HandedBack,
            Decision::Refuse(refusal) => Served::Here(Err(refusal.into())),
            Decision::Forward(_) if self.waits_for_session() => {
                return Forwarded::NotYet(no_leader());
            }
            Decision::Forward(leader) => match self.forward(leader).await {
                Ok(outcome) => Served::Elsewhere(outcome),
                Err(refusal @ Refusal::NoQuorum(_)) => return Forwarded::NotYet(refusal),
                Err(refusal @ Refusal::Unknown(_)) if self.may_repeat() => {
                    self.request.is_retry = true;
                    return Forwarded::NotYet(refusal);
                }
                Err(refusal) => Served::Here(Err(refusal)),
            },
        };
        Forwarded::Served(served)
    }

    /// One attempt to have the leader serve the request. `NoQuorum`: nothing was done, and another one may help.
    async fn forward(&mut self, leader: NodeId) -> Result<Outcome, Refusal> {
        self.admit()?;
        let forwarding = &self.router.cluster.forwarding;
        let is_write = matches!(self.endpoint.placement, Placement::Write(_));
        let wanted = self.request.body.long_poll();
        let place = if wanted.is_zero() {
            None
        } else {
            forwarding.hold(&self.request)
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
            Ok(Some((outcome, applied))) => {
                if !is_write {
                    // Before the reply leaves: its client's next read may be served here.
                    forwarding.showed(applied);
                }
                if hold < wanted {
                    self.permit = None;
                    // The long poll could not wait at the leader. The pause keeps the client from
                    // polling in a tight loop.
                    if outcome.as_ref().is_ok_and(ClientResponse::is_empty) {
                        sleep(POLL_PAUSE.min(wanted)).await;
                    }
                }
                return Ok(outcome);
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
            Served::Elsewhere(outcome) => self.reply_to.send(outcome),
            Served::HandedBack => self.reply_to.reject_forwarded(if self.request.is_retry {
                PeerReply::Lost
            } else {
                PeerReply::NotServed
            }),
            Served::Nobody => {}
        }
    }

    /// Ends a request that this node served or refused.
    fn answer(self: Box<Self>, outcome: Outcome) {
        let (request, placement) = (&self.request, self.endpoint.placement);
        let outcome = match outcome {
            Err(Refusal::NotHere(last_resort)) => *last_resort,
            // A previous leader may have proposed the write, and a later leader may commit it.
            Err(refusal) if request.is_retry && refusal.is_definite() => {
                Err(Refusal::Unknown(refusal.to_string()))
            }
            outcome => outcome,
        };
        if let Placement::Write(WriteKind::Messages) = placement {
            (self.router.stats()).count_send(outcome.as_ref(), request.arrived.elapsed());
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

fn no_leader() -> Refusal {
    Refusal::NoQuorum("no leader was elected in time".to_string())
}

/// What a write is told that went to the leader and got no answer.
fn unanswered(leader: NodeId, why: &str) -> Refusal {
    let why = format!("node {} did not answer: {why}", NodeName(leader));
    // I-3: the leader may have taken it.
    if sabotage::on(Sabotage::UnansweredRefused) {
        Refusal::NotLeader { leader: None }
    } else {
        Refusal::Unknown(why)
    }
}
