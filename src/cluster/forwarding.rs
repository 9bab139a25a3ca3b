//! Asking other nodes: a client's request passed on as it came, and commands for whoever leads. Bounds how much is under way,
//! and remembers how new a state this node's clients were shown that way.

pub(super) mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_raft::{CALL_BYTES_MAX, CALLS_PER_LINK, CallError, Group, NodeId, NodeName, View};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use self::wire::{Forwarded, PeerAnswer, PeerRequest};
use super::clock::PeerTime;
use super::request::Request;
use crate::api::{Cause, Outcome, Principal, Refusal};
use crate::store::Command;

/// Requests that one node has passed on at a time, or holds until there is a leader, and their bytes.
const FORWARDED_MAX: usize = 10_000;
const FORWARDED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Requests of this node's clients that are held at the leader, and the longest frame of one: half of what a link carries
/// at a time, and a quarter of its bytes, so that writes always find room.
const HELD_MAX: usize = CALLS_PER_LINK / 2;
const HELD_FRAME_BYTES_MAX: usize = 16 * 1024;
/// How long a node that leads no more has for its last answers.
const LAST_ANSWERS: Duration = Duration::from_millis(200);
/// A node without a connection for this long is not asked for its part of an answer.
const SILENT_AFTER: Duration = Duration::from_millis(300);
/// Kept for the way back: the other node must have answered this long before the one who asks gives up.
pub(super) const WAY_BACK: Duration = Duration::from_millis(100);

pub(super) struct Forwarding {
    group: Group,
    requests: AtomicUsize,
    bytes: AtomicUsize,
    held: Arc<Semaphore>,
    /// The highest applied index behind a read that another node answered for a client of this one. What is read here
    /// afterwards must include it.
    monotonic_read_index: AtomicU64,
}

/// A place among the forwarded requests, given back when dropped.
pub(super) struct Permit {
    forwarding: Arc<Forwarding>,
    bytes: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.forwarding.requests.fetch_sub(1, Ordering::Relaxed);
        self.forwarding
            .bytes
            .fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Forwarding {
    pub fn new(group: Group) -> Forwarding {
        Forwarding {
            group,
            requests: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            held: Arc::new(Semaphore::new(HELD_MAX)),
            monotonic_read_index: AtomicU64::new(0),
        }
    }

    /// Makes room for one request more, or says why there is none.
    pub fn admit(self: &Arc<Self>, request: &Request) -> Result<Permit, Refusal> {
        let bytes = request.wire_bytes;
        let requests = self.requests.fetch_add(1, Ordering::Relaxed);
        let waiting = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        // Made first, so that a refusal gives back what was just counted.
        let permit = Permit {
            forwarding: self.clone(),
            bytes,
        };
        if requests < FORWARDED_MAX && waiting < FORWARDED_BYTES_MAX {
            return Ok(permit);
        }
        let why = "too many requests wait for the leader";
        Err(Refusal::Busy(why.to_string()))
    }

    /// A place for a request to be held at the leader, if one is free.
    pub fn hold(&self, request: &Request) -> Option<OwnedSemaphorePermit> {
        let fits = request.wire_bytes <= HELD_FRAME_BYTES_MAX;
        fits.then(|| self.held.clone().try_acquire_owned().ok())
            .flatten()
    }

    /// Passes the request to another node. The encoded reply, and the index that the node had applied when it replied;
    /// `Ok(None)`: it could not serve the request and has done nothing.
    pub async fn ask(
        &self,
        node: NodeId,
        request: &Request,
        give_up: Instant,
    ) -> Result<Option<(Outcome, u64)>, CallError> {
        let left = give_up.saturating_duration_since(Instant::now());
        if left <= WAY_BACK {
            return Err(CallError::NotSent("no time was left".to_string()));
        }
        let forwarded = Forwarded {
            caller: request.caller,
            id: request.id,
            is_retry: request.is_retry,
            was_delayed: request.was_delayed,
            budget_ms: (left - WAY_BACK).as_millis() as u32,
        };
        let asked = PeerRequest::Forward(&request.body, forwarded).encode();
        if let Err(too_large) = check_size(&asked) {
            return Ok(Some((Err(too_large), self.monotonic_read_index())));
        }
        match PeerAnswer::decode(self.group.call(node, asked, left).await?) {
            Ok(PeerAnswer::Served { applied, outcome }) => Ok(Some((outcome, applied))),
            Ok(PeerAnswer::Lost) => {
                let why = "it lost the leadership before the outcome was known";
                Err(CallError::NoAnswer(why.to_string()))
            }
            Ok(_) => Ok(None),
            Err(why) => Err(CallError::NoAnswer(why.to_string())),
        }
    }

    /// As [`Forwarding::ask`], but no longer than that node leads. A machine that is off does not say so: its link is given
    /// up seconds after the others have elected somebody else.
    pub async fn ask_leader(
        &self,
        leader: NodeId,
        request: &Request,
        give_up: Instant,
    ) -> Result<Option<(Outcome, u64)>, CallError> {
        tokio::select! {
            biased;
            answer = self.ask(leader, request, give_up) => answer,
            () = self.replaced(leader) => Err(replaced()),
        }
    }

    async fn replaced(&self, leader: NodeId) {
        let mut view = self.group.view();
        let other = |view: &View| view.leader.is_some_and(|now| now != leader);
        loop {
            if view.wait_for(other).await.is_err() {
                std::future::pending::<()>().await;
            }
            // One that handed over still answers what it has taken; and the view may have been late.
            sleep(LAST_ANSWERS).await;
            if other(&view.borrow()) {
                return;
            }
        }
    }

    /// What the other nodes reply to the same request, each by itself; nothing of those that do not until `give_up`.
    pub async fn ask_others(self: &Arc<Self>, request: &Request, give_up: Instant) -> Vec<Outcome> {
        // A node that clients overload must not take the others for gone.
        let permit = (request.caller.principal != Principal::Node).then(|| self.admit(request));
        let Ok(_ticket) = permit.transpose() else {
            return Vec::new();
        };
        // Whoever is waited for in vain would hold up every list.
        let silent = self.group.unreachable_peers(SILENT_AFTER);
        let asked = self.group.others().into_iter();
        let asked = asked.filter(|node| !silent.contains(node));
        let asked = asked.map(|node| self.ask(node, request, give_up));
        let replies = join_all(asked).await.into_iter();
        replies.filter_map(|reply| Some(reply.ok()??.0)).collect()
    }

    /// The reply of the first other node that serves the request. One at a time, so that it is carried out once.
    pub async fn ask_in_turn(
        self: &Arc<Self>,
        request: &Request,
    ) -> Result<Option<Outcome>, Refusal> {
        let _ticket = self.admit(request)?;
        let silent = self.group.unreachable_peers(SILENT_AFTER);
        for node in self
            .group
            .others()
            .into_iter()
            .filter(|node| !silent.contains(node))
        {
            match self.ask(node, request, request.deadline).await {
                Ok(Some((outcome, _))) => return Ok(Some(outcome)),
                Ok(None) | Err(CallError::NotSent(_)) => {}
                Err(CallError::NoAnswer(why)) => {
                    let remark = format!("node {} did not answer: {why}", NodeName(node));
                    return Err(Cause::Failed.refusal(remark));
                }
            }
        }
        Ok(None)
    }

    /// What time it is for another node.
    pub async fn ask_time(&self, node: NodeId, within: Duration) -> Option<PeerTime> {
        let asked = PeerRequest::Time.encode();
        let answer = self.group.call(node, asked, within).await.ok()?;
        match PeerAnswer::decode(answer) {
            Ok(PeerAnswer::Time(time)) => Some(time),
            _ => None,
        }
    }

    /// Has another node write a command into the log. The index of the last entry that it had applied then.
    pub async fn write(
        &self,
        leader: NodeId,
        command: &Command,
        deadline: Instant,
    ) -> Result<u64, Refusal> {
        let asked = PeerRequest::Write(command).encode();
        check_size(&asked)?;
        let left = deadline.saturating_duration_since(Instant::now());
        let answer = tokio::select! {
            biased;
            answer = self.group.call(leader, asked, left) => answer,
            () = self.replaced(leader) => Err(replaced()),
        };
        match answer.map(PeerAnswer::decode) {
            Ok(Ok(PeerAnswer::Written { applied })) => Ok(applied),
            Ok(Ok(_)) => Err(Refusal::NotLeader { leader: None }),
            Ok(Err(error)) => Err(Refusal::Unknown(error.to_string())),
            Err(CallError::NotSent(why)) => {
                Err(Refusal::NoQuorum(format!("{}: {why}", NodeName(leader))))
            }
            Err(CallError::NoAnswer(why)) => Err(Refusal::Unknown(why)),
        }
    }

    /// A client of this node gets a reply that shows the state up to `applied`.
    pub fn showed(&self, applied: u64) {
        self.monotonic_read_index
            .fetch_max(applied, Ordering::AcqRel);
    }

    /// What a read served here must include: a client that was shown the leader's state through this node is not shown an
    /// older one by it afterwards.
    pub fn monotonic_read_index(&self) -> u64 {
        self.monotonic_read_index.load(Ordering::Acquire)
    }

    pub fn has_reached_monotonic_read_index(&self) -> bool {
        self.group.applied_index() >= self.monotonic_read_index()
    }
}

fn replaced() -> CallError {
    CallError::NoAnswer("another node leads now".to_string())
}

/// Refuses a request that is larger than the peer link accepts.
fn check_size(call: &[u8]) -> Result<(), Refusal> {
    let (bytes, limit) = (call.len() as u64, CALL_BYTES_MAX as u64);
    if bytes > limit {
        return Err(Refusal::TooLarge { bytes, limit });
    }
    Ok(())
}
