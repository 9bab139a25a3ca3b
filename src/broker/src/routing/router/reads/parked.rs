//! Long polls that wait at a follower, because a peer link has too few calls for all of them, or
//! because their response needs a reservation of memory. A pop with a filter always waits here.
//!
//! 1. The follower forwards the poll without a wait. Any response but an empty one ends the poll.
//! 2. The follower waits until it has applied the state that the empty response reflects.
//! 3. The poll is *parked* until the follower's state has something for it, or until it expires.
//!    Step 1 follows in both cases, unless the filter is outdated or the consumer group was
//!    deleted. The poll then ends with the earlier empty response. If the follower has not applied
//!    the deletion yet, the leader refuses the poll.
//!
//! The leader produces every response, including the last empty one. The follower's state only
//! decides when to ask, so a stale state can delay a message but cannot change a response. A
//! follower that lags asks at a fixed interval instead.
//!
//! A parked poll holds nothing at the leader, so a leader change does not wake it.

use std::time::Duration;

use quorumlog_api::{ClientRequest, ClientResponse, Outcome};
use quorumlog_limits::Permit;
use quorumlog_protocol::names::is_system_group;
use quorumlog_raft::{NodeId, Refusal};
use tokio::time::{Instant, sleep_until};

use super::{PendingRead, revoked};
use crate::routing::Routing;
use crate::routing::poll_calls::{Occasion, PollCallPermit};
use crate::routing::request::Request;
use crate::routing::router::state::{PollClaim, Router};

/// The interval at which a follower that lags repeats a poll.
const LAGGING_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two wakeups of a poll. This node's state can show messages that the
/// leader is granting to another pop, and the poll would spin until that pop is committed.
const WAKE_INTERVAL: Duration = Duration::from_millis(5);
/// The estimated further memory of a poll while it is parked, in bytes: two more futures, and a
/// copy of the request.
const PARKED_BYTES: u64 = 3 * 1024;
/// A longer wait for a call is logged.
const SLOW_TURN: Duration = Duration::from_secs(1);

const LAGGING: &str = "this node is behind or has no leader; check `quorumlog status`";
const CONGESTED: &str = "too many polls need a call to the leader; check the leader's load and \
                         the network path to it";

impl<N: Send + Sync> PendingRead<N> {
    /// Serves a long poll with calls that do not wait at `leader`. The first response is expected
    /// to have `bytes`. Returns `None` if another step must follow.
    pub(super) async fn serve_parked(
        &mut self,
        leader: NodeId,
        mut bytes: usize,
    ) -> Option<Outcome> {
        let _memory = self.admit_parked()?;
        let router = self.router.clone();
        let until = self.request.arrived + self.request.long_poll();
        let mut claim = None;
        let mut is_woken = false;
        let mut next_wake = self.request.arrived;
        loop {
            // The future is boxed to keep a parked poll small.
            let outcome =
                Box::pin(self.ask_with_permit(leader, bytes, is_woken, &mut claim)).await?;
            let empty = match outcome {
                Ok(response) if response.is_empty() && Instant::now() < until => response,
                outcome => return Some(outcome),
            };
            self.renew_id();
            let request = &self.request;
            let index = router.routing.forwarding.monotonic_read_index();
            (is_woken, claim) = tokio::select! {
                biased;
                refusal = revoked(&router, self.endpoint, request, &mut self.user_changes) => {
                    return Some(Err(refusal));
                }
                () = request.filter_changes() => return Some(Ok(empty)),
                () = sleep_until(until) => (false, None),
                next = park(&router, request, &empty, claim, next_wake) => (true, next),
            };
            if is_group_deleted(&router.routing, request, index) {
                return Some(Ok(empty));
            }
            next_wake = Instant::now() + WAKE_INTERVAL;
            bytes = Box::pin(self.expected_bytes()).await;
        }
    }

    /// Counts the memory of a parked poll. Beyond its owner's share, the poll loses its wait.
    fn admit_parked(&mut self) -> Option<Permit> {
        let polls = &self.router.routing.limits.long_polls;
        match polls.acquire(self.request.caller.owner(), PARKED_BYTES) {
            Ok(permit) => Some(permit),
            Err(exceeded) => {
                self.request.resume(Instant::now());
                self.request.end_long_poll();
                self.poll_permit = Some(Err(exceeded));
                None
            }
        }
    }

    /// Forwards the poll once, within the share of the calls that parked polls may use.
    async fn ask_with_permit(
        &mut self,
        leader: NodeId,
        bytes: usize,
        is_woken: bool,
        claim: &mut PollClaim<'_>,
    ) -> Option<Outcome> {
        let memory = match self.reserve(bytes, claim).await {
            Ok(memory) => memory,
            Err(refusal) => return Some(Err(refusal)),
        };
        let occasion = match is_woken || bytes > 0 {
            true => Occasion::Woken,
            false => Occasion::Routine,
        };
        let router = self.router.clone();
        let give_up = self.request.deadline + self.request.long_poll();
        let permit = tokio::select! {
            biased;
            permit = acquire_call(&router.routing, occasion) => permit,
            () = sleep_until(give_up) => None,
        };
        self.request.resume(Instant::now());
        if permit.is_none() {
            self.record_failure(leader, "the long poll timed out before it was forwarded");
            return None;
        }
        let is_same_leader = matches!(
            router.gate(self.endpoint.placement(), &self.request),
            Err(Refusal::NotLeader { leader: Some(now) }) if now == leader
        );
        if !is_same_leader {
            return None;
        }
        // The future is boxed, because thousands of polls can wait for a permit.
        let outcome = Box::pin(self.ask_leader(leader, Duration::ZERO, memory)).await;
        // A large response can time out on a slow link. The next call gets the rest of the poll.
        self.request.resume(Instant::now());
        outcome
    }
}

/// Waits until a call is free.
async fn acquire_call(routing: &Routing, occasion: Occasion) -> Option<PollCallPermit<'_>> {
    let begun = Instant::now();
    let permit = routing.forwarding.poll_calls.acquire(occasion).await?;
    if begun.elapsed() >= SLOW_TURN {
        warn_of_delay(routing, CONGESTED);
    }
    Some(permit)
}

/// Waits until the leader should be asked again. `claim` belongs to the call that returned `empty`.
async fn park<'a, N: 'static>(
    router: &'a Router<N>,
    request: &Request,
    empty: &ClientResponse,
    claim: PollClaim<'a>,
    next_wake: Instant,
) -> PollClaim<'a> {
    let routing = &router.routing;
    let asked = Instant::now();
    let index = routing.forwarding.monotonic_read_index();
    let has_caught_up = tokio::select! {
        biased;
        () = routing.lags() => false,
        is_applied = routing.group.wait_applied(index, LAGGING_INTERVAL) => is_applied,
    };
    // With an earlier release, messages that are already taken would wake one pop after another.
    drop(claim);
    if has_caught_up {
        if Instant::now() < next_wake {
            sleep_until(next_wake).await;
        }
        tokio::select! {
            biased;
            next = (router.observers.parked)(&router.node, request, empty) => return next,
            () = routing.lags() => {}
        }
    }
    warn_of_delay(routing, LAGGING);
    sleep_until(asked + LAGGING_INTERVAL).await;
    None
}

/// Returns whether the group of a poll was deleted after a response that reflects the log up to
/// `index`.
fn is_group_deleted(routing: &Routing, request: &Request, index: u64) -> bool {
    let group = match &request.body {
        ClientRequest::Pull(pull) => &pull.group,
        ClientRequest::Pop(pop) => &pop.source.group,
        ClientRequest::Notification(notification) => &notification.0.group,
        _ => return false,
    };
    // An earlier state may lack a group that the poll itself has created.
    routing.group.applied_index() >= index
        && !is_system_group(group)
        && routing.store.group(group).is_none()
}

fn warn_of_delay(routing: &Routing, reason: &str) {
    if let Some(suppressed) = routing.forwarding.delayed_polls.allow() {
        tracing::warn!(suppressed, "long polls are delayed: {reason}");
    }
}
