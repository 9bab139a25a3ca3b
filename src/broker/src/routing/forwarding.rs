//! Calls to other nodes: forwarded reads, passes of the write stream, and time queries.
//!
//! This module shares the calls of a peer link between writes, reads and long polls. It also
//! holds the monotonic read index, which `router::reads` explains.

pub(super) mod validate;
pub(super) mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorumlog_api::{Cause, ClientRequest, Failure, LogPoint, Outcome, Principal, REPLY_WITHIN};
use quorumlog_limits::{Limits, LogRateLimit, Permit};
use quorumlog_raft::thresholds::UNREACHABLE_AFTER;
use quorumlog_raft::{CALLS_PER_LINK, CallError, Group, NodeId, NodeName, View, is_remote};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use self::wire::{Forwarded, OpenPass, OpenedPass, PeerAnswer, PeerRequest};
use super::clock::PeerTime;
use super::poll_calls::PollCalls;
use super::request::{RESPONSE_MARGIN, Request};
use super::stats::downtime::Ledger;
use super::stream::{AttemptResult, Stall};

/// A waiting write counts as at least this many bytes.
const WRITE_BYTES_MIN: usize = 4 * 1024;
/// The maximum number of concurrent calls for other reads. Further reads wait at this node.
const READS_MAX: usize = CALLS_PER_LINK / 4;
/// The part of [`READS_MAX`] that parked long polls may use. One message can wake thousands of
/// polls, and other reads must not queue behind them.
const POLL_CALLS_MAX: usize = READS_MAX * 3 / 4;
/// The maximum number of long polls that wait at the leader, and the maximum size of each in bytes.
/// Together they use at most half of a peer link's calls and a quarter of its bytes, which leaves
/// capacity for writes. Further long polls are parked at this node.
const LONG_POLLS_MAX: usize = CALLS_PER_LINK / 2;
const LONG_POLL_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The grace period in which a former leader may still respond to forwarded reads.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(200);

pub(super) struct Forwarding {
    group: Group,
    limits: Arc<Limits>,
    reads: Semaphore,
    long_polls: Arc<Semaphore>,
    /// The permits for the calls of parked long polls.
    pub(super) poll_calls: PollCalls,
    /// Limits the warnings about delayed long polls.
    pub delayed_polls: LogRateLimit,
    /// The highest applied index that a peer reported with a read response for a client of this
    /// node. Later local reads must reflect at least this index.
    monotonic_read_index: AtomicU64,
    /// The latest point of the log that a leader has reported with the results of writes.
    pub leader_point: Mutex<LogPoint>,
    /// The id of the next read that this node forwards to the leader.
    pub next_request: AtomicU64,
}

impl Forwarding {
    pub fn new(group: Group, limits: Arc<Limits>) -> Forwarding {
        Forwarding {
            next_request: group.incarnation().into(),
            group,
            limits,
            reads: Semaphore::new(READS_MAX),
            long_polls: Arc::new(Semaphore::new(LONG_POLLS_MAX)),
            poll_calls: PollCalls::new(POLL_CALLS_MAX),
            delayed_polls: LogRateLimit::new(),
            monotonic_read_index: AtomicU64::new(0),
            leader_point: Mutex::default(),
        }
    }

    /// Counts a request that is forwarded or waits for a leader against its owner's share.
    pub fn admit(&self, request: &Request) -> Result<Permit, Failure> {
        let (quota, amount) = if request.body.kind().is_write() {
            let bytes = request.memory_bytes().max(WRITE_BYTES_MIN);
            (&self.limits.write_queue, bytes as u64)
        } else {
            (&self.limits.queued_reads, request.read_weight())
        };
        Ok(quota.acquire(request.caller.owner(), amount)?)
    }

    /// Returns a permit for a long poll at the leader, unless the request is too large or the limit
    /// is reached.
    pub fn admit_long_poll(&self, request: &Request) -> Option<OwnedSemaphorePermit> {
        let fits = request.wire_bytes <= LONG_POLL_REQUEST_BYTES_MAX;
        fits.then(|| self.long_polls.clone().try_acquire_owned().ok())
            .flatten()
    }

    /// Forwards a read to `node`. Returns the outcome and the node's applied index, or `None` if
    /// the node cannot serve the request and has changed nothing. Dropping the future cancels the
    /// read at `node`.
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
        let forwarded = Forwarded {
            caller: request.caller,
            id: request.forwarded_id,
            budget_ms: wire::budget_ms(give_up, Instant::now()),
        };
        let call = match PeerRequest::Forward(&request.body, forwarded).encode_checked() {
            Ok(call) => call,
            Err(too_large) => return Ok(Some((Err(too_large), self.monotonic_read_index()))),
        };
        // A poll that may not wait at `node` still has its remaining time for a slow link.
        let end_of_poll = request.deadline + request.long_poll();
        let spare = end_of_poll.duration_since(give_up.max(request.deadline));
        match self.call(node, call, left + spare).await? {
            PeerAnswer::Served { applied, outcome } => Ok(Some((outcome, applied))),
            _ => Ok(None),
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
        tokio::select! {
            biased;
            answer = self.ask(leader, request, give_up) => answer,
            () = self.replaced(leader) => {
                Err(CallError::NoAnswer("another node has become the leader".to_string()))
            }
        }
    }

    /// Asks `leader` to open a pass of this node's write stream.
    pub async fn open_pass(
        &self,
        leader: NodeId,
        open: OpenPass,
    ) -> Result<Result<OpenedPass, Stall>, CallError> {
        let call = PeerRequest::OpenPass(open).encode();
        match self.call(leader, call, REPLY_WITHIN).await? {
            PeerAnswer::Pass(opened) => Ok(opened),
            _ => Err(CallError::NotSent(
                "the node is not ready to serve requests".into(),
            )),
        }
    }

    /// Sends `call`, the encoded batch of `attempts`, and returns the result of each attempt. The
    /// call ends at the earliest deadline. Calls reach the leader in the order in which they were
    /// first polled.
    ///
    /// # Errors
    ///
    /// Like [`Forwarding::ask`]. An error applies to all attempts.
    pub async fn ask_batch(
        &self,
        leader: NodeId,
        call: Bytes,
        attempts: &[Arc<Request>],
    ) -> Result<Vec<AttemptResult>, CallError> {
        let give_up = attempts.iter().map(|attempt| attempt.deadline).min();
        let left = give_up
            .expect("a batch has a write")
            .duration_since(Instant::now());
        match self.call(leader, call, left).await? {
            PeerAnswer::Batch(results, point) if results.len() == attempts.len() => {
                let mut known = self.leader_point.lock();
                *known = point.max(*known);
                Ok(results)
            }
            PeerAnswer::NotServed => Ok(vec![AttemptResult::Returned(None); attempts.len()]),
            _ => Err(CallError::NoAnswer(
                "the response does not match the batch".into(),
            )),
        }
    }

    async fn call(&self, to: NodeId, call: Bytes, time: Duration) -> Result<PeerAnswer, CallError> {
        let answer = PeerAnswer::decode(self.group.call(to, call, time).await?);
        answer.map_err(|why| CallError::NoAnswer(why.to_string()))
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

    /// Returns the peers to query. An unreachable peer would make every query wait for its timeout.
    pub fn reachable_peers(&self) -> impl Iterator<Item = NodeId> {
        let unreachable = self.group.unreachable_peers(UNREACHABLE_AFTER);
        let peers = self.group.others().into_iter();
        peers.filter(move |node| !unreachable.contains(node))
    }

    /// Sends a request to all reachable peers in parallel, and returns the outcomes that arrive
    /// before `give_up`, each with the applied index of its peer.
    pub async fn ask_others(&self, request: &Request, give_up: Instant) -> Vec<(Outcome, u64)> {
        // The node's own requests bypass the limits, so client overload cannot make peers look
        // down.
        let permit = (request.caller.principal != Principal::Node).then(|| self.admit(request));
        let Ok(_permit) = permit.transpose() else {
            return Vec::new();
        };
        let peers = self.reachable_peers();
        // The routes and the group address of the main site do not include remote replicas.
        let stays_local = matches!(
            request.body,
            ClientRequest::QueryRoute(_) | ClientRequest::Layout(_) | ClientRequest::Members(_)
        );
        let peers = peers.filter(|node| !(stays_local && is_remote(*node)));
        let calls = peers.map(|node| self.ask(node, request, give_up));
        let replies = join_all(calls).await.into_iter();
        replies.filter_map(|reply| reply.ok()?).collect()
    }

    /// Offers a request to one reachable peer at a time, so that it is executed at most once.
    /// Returns the outcome from the first peer that serves it.
    pub async fn ask_sequentially(&self, request: &Request) -> Result<Option<Outcome>, Failure> {
        let _permit = self.admit(request)?;
        for node in self.reachable_peers() {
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
    /// Remote replicas are not awaited.
    pub async fn wait_applied(&self, index: u64, within: Duration) {
        let peers = self.reachable_peers();
        let peers = peers.filter(|node| !is_remote(*node));
        let call = PeerRequest::WaitApplied(index).encode();
        join_all(peers.map(|node| self.group.call(node, call.clone(), within))).await;
    }

    /// Queries the clocks of a peer. Returns `None` if there is no valid response within `within`.
    pub async fn ask_time(&self, node: NodeId, within: Duration) -> Option<PeerTime> {
        let call = PeerRequest::Time.encode();
        match self.call(node, call, within).await.ok()? {
            PeerAnswer::Time(time) => Some(time),
            _ => None,
        }
    }

    /// Queries a peer's record of the group's outages. Returns `None` if the peer has no record,
    /// or if there is no valid response within `within`.
    pub async fn ask_downtime(&self, node: NodeId, within: Duration) -> Option<Ledger> {
        let call = PeerRequest::Downtime.encode();
        match self.call(node, call, within).await.ok()? {
            PeerAnswer::Downtime(ledger) => ledger,
            _ => None,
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
