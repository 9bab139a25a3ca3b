//! The state that the read path and the write path share.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorumlog_api::{ClientResponse, Failure, Outcome};
use quorumlog_raft::NodeId;
use quorumlog_runtime::poll_once;
use quorumlog_runtime::tasks::detach;
use tokio::sync::SetOnce;

use super::pass::Pass;
use crate::routing::Routing;
use crate::routing::endpoint::authorizer::Authorizer;
use crate::routing::endpoint::{Endpoint, Endpoints};
use crate::routing::proposer::{Proposer, Proposing};
use crate::routing::request::Request;
use crate::routing::stats::Stats;

/// A guard that keeps the messages which woke one parked long poll from waking its competitors.
pub(crate) type PollClaim<'a> = Option<Box<dyn Send + 'a>>;
type WatchPoll<N> = for<'a> fn(&'a N, &Request, &ClientResponse) -> BoxFuture<'a, PollClaim<'a>>;

/// The functions through which the broker sees requests whose handlers run on other nodes.
pub(crate) struct Observers<N> {
    /// Called with each admitted request of a local client, before the request is routed.
    pub admitted: fn(&N, &mut Request),
    /// Called with a peer's outcome of a lookup, and with the applied index of that peer. Returns
    /// the outcome for the client.
    pub relayed: fn(&N, &Request, Outcome, u64) -> Outcome,
    /// Called with a parked long poll and the leader's empty response to it. Resolves when this
    /// node's state indicates that the leader would respond differently.
    pub parked: WatchPoll<N>,
    /// Called with a long poll. Returns a signal that is set when its filter is outdated.
    pub filter_change: fn(&N, &Request) -> Option<Arc<SetOnce<()>>>,
    /// Returns the outcome of such a poll, which has moved past no message.
    pub unmoved: fn(&N, &Request) -> Outcome,
    /// Estimates the bytes of records in the leader's response to a pull or a pop, from this node's
    /// state.
    pub response_bytes: for<'a> fn(&'a N, &'a Request) -> BoxFuture<'a, Option<usize>>,
}

/// The entry point for all requests to one node.
pub struct Router<N: 'static> {
    /// The context that is passed to handlers.
    pub node: Arc<N>,
    /// The context of the handlers that propose their own commands.
    pub(super) proposing: Arc<Proposing<N>>,
    pub(super) routing: Routing,
    pub(super) endpoints: Endpoints<N>,
    pub(super) observers: Observers<N>,
    /// The latest pass that each peer has opened at this node.
    pub(super) passes: Mutex<BTreeMap<NodeId, Arc<tokio::sync::Mutex<Pass>>>>,
    /// The time at which the handlers of large writes are back within their share of the time.
    pub(super) delayed_until: Mutex<tokio::time::Instant>,
    /// A lock that is held from the validation of an offset commit until the commit is queued.
    pub(super) committing_offset: Mutex<()>,
}

impl<N: Send + Sync> Router<N> {
    /// Returns the proposer, which bypasses the write stream.
    pub fn proposer(&self) -> &Proposer {
        &self.routing.proposer
    }

    /// Returns the context for background tasks that propose.
    pub(crate) fn proposing(&self) -> Arc<Proposing<N>> {
        self.proposing.clone()
    }

    /// Returns the send statistics of this node.
    pub(crate) fn stats(&self) -> &Arc<Stats> {
        &self.routing.stats
    }

    /// Returns the access control of this node.
    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.routing.authorizer
    }

    /// Returns the endpoint table.
    pub(crate) fn endpoints(&self) -> &Endpoints<N> {
        &self.endpoints
    }

    /// Returns the endpoint of a request that has been admitted or validated.
    pub(super) fn endpoint_of(&self, request: &Request) -> &'static Endpoint<N> {
        let listener = request.caller.listener;
        let kind = request.body.kind();
        let endpoint = self.endpoints.find(listener, kind);
        endpoint.expect("an admitted request has an endpoint")
    }

    /// Names the cause of a failed login.
    pub(crate) fn explain_login(&self, refusal: Failure) -> Failure {
        self.routing.explain_missing_state(refusal)
    }

    pub(super) fn no_leader(&self) -> Failure {
        if self.routing.group.is_blocked_by_witness() {
            return Failure::NoQuorum(Failure::WitnessFull.to_string());
        }
        let title = self.routing.names.leader_title();
        Failure::NoQuorum(format!("no {title} became available in time"))
    }
}

/// Runs `work` until it first waits, and spawns the rest. Spawning alone would reorder requests,
/// because Tokio runs the most recently spawned task first.
#[expect(clippy::disallowed_methods, reason = "ends with one request")]
pub(super) fn begin(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    if poll_once(&mut work).is_pending() {
        detach(work);
    }
}
