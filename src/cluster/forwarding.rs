//! Calls to other nodes: forwarded client requests, commands for the leader, and time queries.
//!
//! This module shares the calls of a peer link between writes, reads and long polls. It also
//! holds the monotonic read index, which `router::reads` explains.

mod cancel;
pub(super) mod validate;
pub(super) mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_raft::{CALL_BYTES_MAX, CALLS_PER_LINK, CallError, Group, NodeId, NodeName, View};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use self::cancel::{CancelOnDrop, Cancellations};
use self::wire::{BatchedWrite, Forwarded, PeerAnswer, PeerRequest};
use super::clock::PeerTime;
use super::request::{PeerReply, Request};
use super::stats::downtime::Ledger;
use crate::api::{Cause, Outcome, Principal, Refusal};
use crate::limits::{Limits, Permit};
use crate::store::Command;

/// A waiting write counts as at least this many bytes, and a waiting read counts once more for each
/// multiple.
const REQUEST_BYTES: usize = 4 * 1024;
/// The maximum number of concurrent calls for other reads. Further reads wait at this node.
const READS_MAX: usize = CALLS_PER_LINK / 4;
/// The maximum number of forwarded long polls, and the maximum size of each in bytes. Together the
/// long polls use at most half of a peer link's calls and a quarter of its bytes, which leaves
/// capacity for writes.
const LONG_POLLS_MAX: usize = CALLS_PER_LINK / 2;
const LONG_POLL_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The grace period in which a former leader may still respond to forwarded requests.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(200);
/// A peer that has been disconnected for this long is skipped when all nodes are queried.
const UNREACHABLE_AFTER: Duration = Duration::from_millis(300);
/// The part of a call's timeout that is reserved for the response to travel back.
pub(super) const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

pub(super) struct Forwarding {
    group: Group,
    limits: Arc<Limits>,
    reads: Semaphore,
    long_polls: Arc<Semaphore>,
    pub cancellations: Cancellations,
    /// The highest applied index that a peer reported with a read response for a client of this
    /// node. Later local reads must reflect at least this index.
    monotonic_read_index: AtomicU64,
}

impl Forwarding {
    pub fn new(group: Group, limits: Arc<Limits>) -> Forwarding {
        Forwarding {
            group,
            limits,
            reads: Semaphore::new(READS_MAX),
            long_polls: Arc::new(Semaphore::new(LONG_POLLS_MAX)),
            cancellations: Cancellations::default(),
            monotonic_read_index: AtomicU64::new(0),
        }
    }

    /// Counts a request that is forwarded or waits for a leader against its owner's share.
    pub fn admit(&self, request: &Request) -> Result<Permit, Refusal> {
        let bytes = request.memory_bytes();
        let (quota, amount) = if request.body.kind().is_write() {
            (&self.limits.write_queue, bytes.max(REQUEST_BYTES))
        } else {
            (&self.limits.queued_reads, 1 + bytes / REQUEST_BYTES)
        };
        Ok(quota.acquire(request.caller.owner(), amount as u64)?)
    }

    /// Returns a permit for a long poll at the leader, unless the request is too large or the limit
    /// is reached.
    pub fn admit_long_poll(&self, request: &Request) -> Option<OwnedSemaphorePermit> {
        let fits = request.wire_bytes <= LONG_POLL_REQUEST_BYTES_MAX;
        fits.then(|| self.long_polls.clone().try_acquire_owned().ok())
            .flatten()
    }

    /// Forwards a read to `node`. Returns the outcome and the node's applied index, or `None` if
    /// the node cannot serve the request and has changed nothing. Dropping the future cancels a
    /// long poll at `node`.
    ///
    /// # Errors
    ///
    /// Returns [`CallError::NotSent`] if the request did not leave this node, and
    /// [`CallError::NoAnswer`] if its effect is unknown.
    pub async fn ask(
        &self,
        node: NodeId,
        request: &Request,
        give_up: Instant,
    ) -> Result<Option<(Outcome, u64)>, CallError> {
        let has_own_share =
            give_up > request.deadline || request.caller.principal == Principal::Node;
        let _turn = if has_own_share {
            None
        } else {
            timeout_at(give_up, self.reads.acquire()).await.ok()
        };
        let left = time_left(give_up)?;
        let is_long_poll = !request.long_poll().is_zero();
        let long_poll = is_long_poll.then(|| self.cancellations.next_number());
        let forwarded = Forwarded {
            long_poll,
            ..routing_state(request, left)
        };
        let call = PeerRequest::Forward(&request.body, forwarded).encode();
        if let Err(too_large) = check_size(&call) {
            return Ok(Some((Err(too_large), self.monotonic_read_index())));
        }
        let guard = long_poll.map(|number| CancelOnDrop::new(&self.group, node, number));
        let answer = self.group.call(node, call, left).await;
        if let Some(guard) = guard {
            guard.disarm();
        }
        match PeerAnswer::decode(answer?) {
            Ok(PeerAnswer::Served { applied, outcome }) => Ok(Some((outcome, applied))),
            Ok(_) => Ok(None),
            Err(why) => Err(CallError::NoAnswer(why.to_string())),
        }
    }

    /// Like [`Forwarding::ask`], but fails soon after another node becomes the leader. The
    /// connection to a powered-off leader times out only seconds after the election.
    pub async fn ask_leader(
        &self,
        leader: NodeId,
        request: &Request,
        give_up: Instant,
    ) -> Result<Option<(Outcome, u64)>, CallError> {
        self.unless_replaced(leader, self.ask(leader, request, give_up))
            .await
    }

    /// Forwards writes to `leader` in one call, and returns the result of each. The call ends at the
    /// earliest deadline, or soon after another node becomes the leader. Calls reach the leader in
    /// the order in which they were first polled.
    ///
    /// # Errors
    ///
    /// Like [`Forwarding::ask`]. An error applies to all writes.
    pub async fn ask_batch(
        &self,
        leader: NodeId,
        requests: &[&Request],
    ) -> Result<Vec<PeerReply>, CallError> {
        let deadlines = requests.iter().map(|request| request.deadline);
        let give_up = deadlines.min().expect("a batch has at least one write");
        let left = time_left(give_up)?;
        let writes = requests.iter().map(|request| {
            let own = left + (request.deadline - give_up);
            BatchedWrite::new(&request.body, routing_state(request, own))
        });
        let call = PeerRequest::Batch(writes.collect()).encode();
        if let Err(too_large) = check_size(&call) {
            return Ok(vec![PeerReply::Served(Err(too_large)); requests.len()]);
        }
        let call = self.group.call(leader, call, left);
        let answer = self.unless_replaced(leader, call).await?;
        match PeerAnswer::decode(answer) {
            Ok(PeerAnswer::Batch(replies)) if replies.len() == requests.len() => Ok(replies),
            Ok(PeerAnswer::NotServed) => Ok(vec![PeerReply::NotServed; requests.len()]),
            Ok(_) => Err(CallError::NoAnswer(
                "the response does not match the batch".into(),
            )),
            Err(why) => Err(CallError::NoAnswer(why.to_string())),
        }
    }

    /// Waits for a call to `leader`, but fails soon after another node becomes the leader.
    async fn unless_replaced<T>(
        &self,
        leader: NodeId,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        tokio::select! {
            biased;
            answer = call => answer,
            () = self.replaced(leader) => {
                Err(CallError::NoAnswer("another node has become the leader".to_string()))
            }
        }
    }

    async fn replaced(&self, leader: NodeId) {
        let mut view = self.group.view();
        let other = |view: &View| view.leader.is_some_and(|now| now != leader);
        loop {
            if view.wait_for(other).await.is_err() {
                std::future::pending::<()>().await;
            }
            // After a leadership transfer, the old leader still completes the requests that it
            // accepted. This node's view may also have been stale.
            sleep(FORMER_LEADER_GRACE).await;
            if other(&view.borrow()) {
                return;
            }
        }
    }

    /// Sends a request to all reachable peers in parallel, and returns the outcomes that arrive
    /// before `give_up`.
    pub async fn ask_others(&self, request: &Request, give_up: Instant) -> Vec<Outcome> {
        // The node's own requests bypass the limits, so client overload cannot make peers look
        // down.
        let permit = (request.caller.principal != Principal::Node).then(|| self.admit(request));
        let Ok(_permit) = permit.transpose() else {
            return Vec::new();
        };
        // Skip unreachable peers, or every query would wait for the full timeout.
        let unreachable = self.group.unreachable_peers(UNREACHABLE_AFTER);
        let peers = self.group.others().into_iter();
        let peers = peers.filter(|node| !unreachable.contains(node));
        let calls = peers.map(|node| self.ask(node, request, give_up));
        let replies = join_all(calls).await.into_iter();
        replies.filter_map(|reply| Some(reply.ok()??.0)).collect()
    }

    /// Offers a request to one reachable peer at a time, so that it is executed at most once.
    /// Returns the outcome from the first peer that serves it.
    pub async fn ask_sequentially(&self, request: &Request) -> Result<Option<Outcome>, Refusal> {
        let _permit = self.admit(request)?;
        let unreachable = self.group.unreachable_peers(UNREACHABLE_AFTER);
        for node in self
            .group
            .others()
            .into_iter()
            .filter(|node| !unreachable.contains(node))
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

    /// Waits until the reachable peers have applied the log up to `index`, for at most `within`.
    pub async fn wait_applied(&self, index: u64, within: Duration) {
        let unreachable = self.group.unreachable_peers(UNREACHABLE_AFTER);
        let peers = self.group.others().into_iter();
        let peers = peers.filter(|node| !unreachable.contains(node));
        let call = PeerRequest::WaitApplied(index).encode();
        join_all(peers.map(|node| self.group.call(node, call.clone(), within))).await;
    }

    /// Queries the clocks of a peer. Returns `None` if there is no valid response within `within`.
    pub async fn ask_time(&self, node: NodeId, within: Duration) -> Option<PeerTime> {
        let call = PeerRequest::Time.encode();
        let answer = self.group.call(node, call, within).await.ok()?;
        match PeerAnswer::decode(answer) {
            Ok(PeerAnswer::Time(time)) => Some(time),
            _ => None,
        }
    }

    /// Queries a peer's record of the group's outages. Returns `None` if the peer has no record,
    /// or if there is no valid response within `within`.
    pub async fn ask_downtime(&self, node: NodeId, within: Duration) -> Option<Ledger> {
        let call = PeerRequest::Downtime.encode();
        let answer = self.group.call(node, call, within).await.ok()?;
        match PeerAnswer::decode(answer) {
            Ok(PeerAnswer::Downtime(ledger)) => ledger,
            _ => None,
        }
    }

    /// Asks the leader to propose a command. Returns a log index at or after the command's entry.
    pub async fn write(
        &self,
        leader: NodeId,
        command: &Command,
        deadline: Instant,
    ) -> Result<u64, Refusal> {
        let call = PeerRequest::Write(command).encode();
        check_size(&call)?;
        let left = deadline.saturating_duration_since(Instant::now());
        let call = self.group.call(leader, call, left);
        let answer = self.unless_replaced(leader, call).await;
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

    /// Raises the monotonic read index. Must be called before a client receives a peer's response
    /// that reflects the log up to `applied`.
    pub fn raise_monotonic_read_index(&self, applied: u64) {
        self.monotonic_read_index
            .fetch_max(applied, Ordering::AcqRel);
    }

    /// Drops the guarantee that later reads reflect the responses forwarded so far.
    pub fn reset_monotonic_read_index(&self) {
        self.monotonic_read_index.store(0, Ordering::Release);
    }

    /// Returns the log index that this node must have applied before it serves a local read.
    pub fn monotonic_read_index(&self) -> u64 {
        self.monotonic_read_index.load(Ordering::Acquire)
    }

    pub fn has_reached_monotonic_read_index(&self) -> bool {
        self.group.applied_index() >= self.monotonic_read_index()
    }
}

/// Returns the time until `give_up`, unless a response could not arrive by then.
fn time_left(give_up: Instant) -> Result<Duration, CallError> {
    let left = give_up.saturating_duration_since(Instant::now());
    if left <= RESPONSE_MARGIN {
        let why = "the request timed out before it was forwarded";
        return Err(CallError::NotSent(why.to_string()));
    }
    Ok(left)
}

/// Returns the routing state of a request whose response is due after `left`.
fn routing_state(request: &Request, left: Duration) -> Forwarded {
    Forwarded {
        long_poll: None,
        caller: request.caller,
        id: request.id,
        is_retry: request.is_retry,
        was_delayed: request.was_delayed,
        budget_ms: (left - RESPONSE_MARGIN).as_millis() as u32,
    }
}

/// Refuses a request that is larger than the peer link accepts.
fn check_size(call: &[u8]) -> Result<(), Refusal> {
    let (bytes, limit) = (call.len() as u64, CALL_BYTES_MAX as u64);
    if bytes > limit {
        return Err(Refusal::TooLarge { bytes, limit });
    }
    Ok(())
}
