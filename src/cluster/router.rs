//! Routes each request to a node that may serve it, runs its handler, and returns the outcome.
//!
//! A request is forwarded at most one hop. A node that cannot serve a forwarded request returns it
//! to the sender, which looks for the leader again. Writes join the node's write stream: `sender`
//! sends them, and `writes` is the leader's side. `reads` serves all other requests. The router is
//! generic over the handlers' node type, so it does not depend on the broker.

mod decision;
mod pass;
mod pauses;
pub(crate) mod peer_slot;
mod peers;
mod reads;
mod sender;
mod shape;
mod state;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::tasks::Tasks;
use tokio::time::Instant;

use self::pauses::Pauses;
use self::reads::ReplyTo;
use self::sender::Sender;
pub use self::state::Router;
use super::Cluster;
use super::endpoint::{Audience, Endpoints};
use super::proposer::Proposing;
use super::request::Request;
use crate::api::{Refusal, RequestKind, Responder};
use crate::limits::SEND_WAIT_MAX;

impl<N: Send + Sync> Router<N> {
    /// Creates a router, and adds its background work to `tasks`.
    pub(crate) fn start(
        node: Arc<N>,
        cluster: Cluster,
        endpoints: Endpoints<N>,
        observe: fn(&N, &Request),
        tasks: &Tasks,
    ) -> Arc<Router<N>> {
        let router = Arc::new(Router {
            proposing: Arc::new(Proposing::new(node.clone(), cluster.proposer.clone())),
            node,
            cluster,
            endpoints,
            observe,
            passes: Mutex::default(),
            rests_until: Mutex::new(Instant::now()),
            pauses: Arc::new(Pauses::new()),
        });
        tasks.spawn("pause detection", router.pauses.clone().run());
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
        if endpoint.kind == RequestKind::Send && request.arrived.elapsed() >= SEND_WAIT_MAX {
            return responder.respond(Err(Refusal::Busy(format!(
                "the write queue is full: the send has waited {SEND_WAIT_MAX:?} for earlier sends; \
                 keep fewer sends in flight"
            ))));
        }
        request.deadline = request.arrived + endpoint.time_limit;
        if matches!(endpoint.audience, Audience::Admin(_)) {
            match self.admin_deadline(request.arrived, endpoint.time_limit) {
                Ok(deadline) => request.deadline = deadline,
                Err(refusal) => return responder.respond(Err(refusal)),
            }
        }
        request.outcome_bytes = endpoint.outcome_bytes;
        if endpoint.kind == RequestKind::Send || endpoint.kind.is_poll() {
            let last_client = &self.stats().last_client;
            last_client.record(request.caller.address, request.arrived);
        }
        (self.observe)(&self.node, &request);
        // A request that waits must not keep the transport's whole receive buffer alive.
        request.body.detach();
        if endpoint.is_write() {
            self.cluster.submit(request, responder);
        } else {
            self.start_read(endpoint, request, ReplyTo::Client(responder), user_changes);
        }
    }

    /// Returns the deadline of an admin request, or refuses one with under a quarter of its time.
    ///
    /// The time includes a pause of this node that the request may have spent in its socket. A tool
    /// may have timed out meanwhile, and its deletion must spare a topic that was created since.
    fn admin_deadline(&self, read: Instant, time_limit: Duration) -> Result<Instant, Refusal> {
        if sabotage::on(Sabotage::PauseNotCounted) {
            return Ok(read + time_limit);
        }
        let age = read.elapsed().max(self.pauses.recent());
        if age > time_limit * 3 / 4 {
            return Err(Refusal::Busy(format!(
                "this node was paused, and the request may be {age:.1?} old; if you still want \
                 its effect, send it again"
            )));
        }
        Ok(Instant::now() + (time_limit - age))
    }
}
