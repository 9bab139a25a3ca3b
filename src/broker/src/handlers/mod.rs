//! Request handlers and background tasks of the broker.
//!
//! Each folder except `context` is a feature, with its own state, endpoints and tasks.
//!
//! Each file holds a family of related handlers and their rows of the endpoint table. A handler
//! validates a request and returns a response or a write. The `routing` module chooses the node
//! that runs the handler and replicates the write. The `server` module owns the sockets.

mod admin;
mod clients;
pub(crate) mod context;
pub(crate) mod naming;
mod node;
pub(crate) mod pending;
pub(crate) mod placement;
mod pop;
mod produce;
mod pull;
mod retention;
pub mod status;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorumlog_api::{ClientRequest, ClientResponse, RequestKind};
use quorumlog_config::Config;
use quorumlog_raft::Group;
use quorumlog_runtime::tasks::Tasks;
use quorumlog_store::Store;
use tokio::time::sleep;

pub(crate) use self::admin::controller_metadata;
pub(crate) use self::admin::groups::requested_group;
pub(crate) use self::admin::ha::{IDENTIFY, exchange};
use self::context::Context;
use self::context::long_poll::LongPolls;
pub(crate) use self::context::system_properties::{check_reserve, missing_feature};
use self::naming::NameServer;
pub use self::node::Node;
use crate::routing::endpoint::{Endpoint, Endpoints};
use crate::routing::request::Request;
use crate::routing::router::{Observers, PollClaim, Router};
use crate::routing::{Routing, availability, timekeeping};

/// Returns the table of all endpoints that a node serves.
pub(crate) fn endpoints() -> Endpoints<Node> {
    static BROKER: LazyLock<Vec<Endpoint<Node>>> = LazyLock::new(|| {
        let features = [
            lift(clients::ENDPOINTS, |node| &node.clients),
            lift(naming::ENDPOINTS, |node| &node.naming),
            lift(pending::ENDPOINTS, |node| &node.pending),
            lift(produce::ENDPOINTS, |node| &node.produce),
            lift(pull::ENDPOINTS, |node| &node.pull),
            lift(pop::ENDPOINTS, |node| &node.pop),
            lift(admin::ENDPOINTS, |node| &node.admin),
            lift(status::ENDPOINTS, |node| &node.status),
            lift(placement::ENDPOINTS, |node| &node.placement),
        ];
        features.into_iter().flatten().collect()
    });
    static NAME_SERVER: LazyLock<Vec<Endpoint<Node>>> = LazyLock::new(|| {
        let tables = [naming::common_endpoints(), naming::LOCAL_GROUP_ENDPOINTS];
        lift(&tables, |node| &node.naming)
    });
    Endpoints::new(&[&BROKER], &[&NAME_SERVER])
}

fn lift<F: Send + Sync>(
    tables: &[&'static [Endpoint<F>]],
    feature: fn(&Node) -> &Arc<F>,
) -> Vec<Endpoint<Node>> {
    let rows = tables.iter().copied().flatten();
    rows.map(|row| row.lift(feature)).collect()
}

/// Removes everything that was registered over a connection that has closed.
pub(crate) fn connection_closed(node: &Node, connection_id: u64) {
    clients::heartbeat::unregister_connection(&node.clients, connection_id);
    pull::lost_pulls::connection_closed(&node.pull, connection_id);
    node.naming.registry().connection_closed(connection_id);
}

/// The pause of a parked poll whose group has different filters. Its queue can have a message that
/// waits for another member, so the poll would keep asking the leader.
const CONFLICT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Implements [`Observers::parked`].
fn watch_parked<'a>(
    node: &'a Node,
    request: &Request,
    empty: &ClientResponse,
) -> BoxFuture<'a, PollClaim<'a>> {
    let has_conflict = filtered_source(request).is_some_and(|(group, topic)| {
        node.clients
            .registry()
            .registered(group, topic)
            .has_conflict
    });
    let request = request.clone();
    let watch: BoxFuture<'a, _> = match empty {
        ClientResponse::Pull(empty) if request.body.kind() == RequestKind::Pull => {
            Box::pin(pull::parked::watch(&node.pull, request, empty.next))
        }
        _ => Box::pin(pop::watch_parked(&node.pop, request)),
    };
    if !has_conflict {
        return watch;
    }
    Box::pin(async {
        sleep(CONFLICT_POLL_INTERVAL).await;
        watch.await
    })
}

/// Returns the group and the topic of a poll that can move past messages.
fn filtered_source(request: &Request) -> Option<(&str, &str)> {
    match &request.body {
        ClientRequest::Pull(pull) => Some((&pull.group, &pull.topic)),
        ClientRequest::Pop(pop) if !clients::subscription::selects_all(&pop.expression) => {
            Some((&pop.source.group, &pop.source.topic))
        }
        _ => None,
    }
}

/// Creates the broker on a running Raft group and adds its background tasks to `tasks`.
/// The caller must then put the router into the group's peer slot and open the listeners.
pub(crate) fn start(
    config: Config,
    group: Group,
    store: Store,
    long_polls: Arc<LongPolls>,
    tasks: &Tasks,
) -> Arc<Router<Node>> {
    let view = group.view();
    store.count_while(move || {
        let view = view.borrow();
        view.ready && view.leader == Some(view.node)
    });
    let routing = Routing::new(&config, group, store, tasks);
    tasks.spawn("keep time", timekeeping::run(routing.clone()));
    let downtime = availability::run(routing.clone(), config.dir.clone());
    tasks.spawn_finite("measure downtime", downtime);
    let context = Arc::new(Context::new(config, routing.clone(), long_polls));
    let traffic = context.traffic.clone();
    let served_bytes = move || traffic.served_total().bytes;
    routing.group.count_served_bytes(Box::new(served_bytes));
    let router = Router::start(
        Arc::new(Node::new(context)),
        routing,
        endpoints(),
        Observers {
            admitted: |node, request| {
                clients::membership::identify(&node.clients, request);
                pull::first_offset::before_first_commit(&node.pull, request);
                pull::read::commit_offset(&node.pull, request);
                pull::lost_pulls::observe(&node.pull, request);
            },
            relayed: |node, request, outcome, applied| {
                naming::relay_route(&node.naming, request, outcome, applied)
            },
            parked: watch_parked,
            filter_change: |node, request| {
                let (group, topic) = filtered_source(request)?;
                Some(node.clients.registry().filter_change(group, topic))
            },
            unmoved: |node, request| match request.body.kind() {
                RequestKind::Pull => pull::read::unmoved(&node.pull, request),
                _ => pop::unmoved(&node.pop, request),
            },
            response_bytes: |node, request| match request.body.kind() {
                RequestKind::Pull => Box::pin(pull::read::expected_bytes(&node.pull, request)),
                RequestKind::Pop => Box::pin(pop::expected_bytes(&node.pop, request)),
                _ => Box::pin(async { None }),
            },
        },
        tasks,
    );
    let node = router.proposing();
    clients::start_tasks(node.clients.clone(), tasks);
    naming::start_tasks(node.naming.clone(), tasks);
    pending::start_tasks(node.with(&node.pending), tasks);
    retention::start_tasks(node.with(&node.retention), tasks);
    pop::start_tasks(node.with(&node.pop), tasks);
    admin::start_tasks(node.with(&node.admin), tasks);
    status::start_tasks(node.status.clone(), tasks);
    placement::start_tasks(node.with(&node.placement), tasks);
    router
}
