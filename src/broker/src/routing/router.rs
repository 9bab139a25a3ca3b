//! Routes each request to a node that may serve it, runs its handler, and returns the outcome.
//!
//! A request is forwarded at most one hop. A node that cannot serve a forwarded request returns it
//! to the sender, which looks for the leader again. Writes join the node's write stream: `sender`
//! sends them, and `writes` is the leader's side. `reads` serves all other requests. The router is
//! generic over the handlers' node type, so it does not depend on the broker.

mod decision;
mod pass;
pub(crate) mod pauses;
pub(crate) mod peer_slot;
mod peers;
mod reads;
mod sender;
mod shape;
mod state;
mod writes;

use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_api::{Failure, RequestKind, Responder};
use quorumlog_limits::SEND_WAIT_MAX;
use quorumlog_runtime::tasks::Tasks;

use self::reads::ReplyTo;
use self::sender::Sender;
pub use self::state::Router;
pub(crate) use self::state::{Observers, PollClaim};
use super::Routing;
use super::endpoint::Endpoints;
use super::proposer::Proposing;
use super::request::Request;

impl<N: Send + Sync> Router<N> {
    /// Creates a router, and adds its background work to `tasks`.
    pub(crate) fn start(
        node: Arc<N>,
        routing: Routing,
        endpoints: Endpoints<N>,
        observers: Observers<N>,
        tasks: &Tasks,
    ) -> Arc<Router<N>> {
        let router = Arc::new(Router {
            proposing: Arc::new(Proposing::new(node.clone(), routing.proposer.clone())),
            node,
            routing,
            endpoints,
            observers,
            passes: Mutex::default(),
            committing_offset: Mutex::default(),
            delayed_until: Mutex::new(tokio::time::Instant::now()),
        });
        tasks.spawn("write stream", Sender::run(router.clone()));
        router
    }

    /// Starts processing the request of a local client, without blocking. Requests start in call
    /// order, which preserves the order of a connection's writes.
    pub(crate) fn handle(self: &Arc<Self>, mut request: Request, responder: Box<dyn Responder>) {
        let user_changes = self.user_changes(&request);
        let endpoint = match self.endpoints.admit(&request, self.authorizer()) {
            Ok(endpoint) => endpoint,
            Err(refusal) => return responder.respond(Err(refusal)),
        };
        if endpoint.kind == RequestKind::Send && request.age() >= SEND_WAIT_MAX {
            return responder.respond(Err(Failure::Busy(format!(
                "the write queue is full: the send has waited {SEND_WAIT_MAX:?} for earlier sends; \
                 keep fewer sends in flight"
            ))));
        }
        request.deadline = match pauses::deadline(self.routing.group.pauses(), &request, endpoint) {
            Ok(deadline) => deadline,
            Err(refusal) => return responder.respond(Err(refusal)),
        };
        request.outcome_bytes = endpoint.outcome_bytes;
        if endpoint.kind == RequestKind::Send || endpoint.kind.is_poll() {
            let last_client = &self.stats().last_client;
            last_client.record(request.caller.address, request.arrived);
        }
        (self.observers.admitted)(&self.node, &mut request);
        // A request that waits must not keep the transport's whole receive buffer alive.
        request.body.detach();
        if endpoint.is_write() {
            self.routing.submit(request, responder);
        } else {
            self.start_read(endpoint, request, ReplyTo::Client(responder), user_changes);
        }
    }
}
