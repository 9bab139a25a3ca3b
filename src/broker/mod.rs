//! Request handlers and background tasks of the broker.
//!
//! Each file holds a family of related handlers and their rows of the endpoint table. A handler
//! validates a request and returns a response or a write. The `cluster` module chooses the node
//! that runs the handler and replicates the write. The `server` module owns the sockets.

mod admin;
mod clients;
pub mod context;
pub(crate) mod naming;
mod pending;
mod pop;
mod produce;
mod pull;
mod retention;
pub mod status;

use std::sync::Arc;

use quorumlog_raft::Group;

pub(crate) use self::admin::groups::requested_group;
pub(crate) use self::admin::ha::IDENTIFY;
pub(crate) use self::context::system_properties::{check_reserve, missing_feature};

use self::context::long_poll::LongPolls;
pub use self::context::node::Node;
use crate::cluster::endpoint::Endpoints;
use crate::cluster::router::Router;
use crate::cluster::{Cluster, availability, timekeeping};
use crate::config::Config;
use crate::store::Store;

/// Returns the table of all endpoints that a node serves.
pub(crate) fn endpoints() -> Endpoints<Node> {
    let broker = [
        produce::send::ENDPOINTS,
        produce::reply::ENDPOINTS,
        pull::read::ENDPOINTS,
        pull::offsets::ENDPOINTS,
        clients::heartbeat::ENDPOINTS,
        clients::membership::ENDPOINTS,
        clients::consumer_list::ENDPOINTS,
        admin::client_calls::ENDPOINTS,
        admin::reset::ENDPOINTS,
        pull::locks::ENDPOINTS,
        produce::send_back::ENDPOINTS,
        pending::transactions::ENDPOINTS,
        pending::timers::ENDPOINTS,
        status::report::ENDPOINTS,
        pull::assignment::ENDPOINTS,
        pop::receive::ENDPOINTS,
        pop::acks::ENDPOINTS,
        pop::renewal::ENDPOINTS,
        pop::retries::ENDPOINTS,
        naming::LAYOUT_ENDPOINTS,
        admin::topics::ENDPOINTS,
        admin::groups::ENDPOINTS,
        admin::transactions::ENDPOINTS,
        admin::query_message::ENDPOINTS,
        admin::connections::ENDPOINTS,
        admin::consume_stats::ENDPOINTS,
        admin::rates::ENDPOINTS,
        admin::settings::ENDPOINTS,
        admin::users::ENDPOINTS,
        admin::node_commands::ENDPOINTS,
        admin::ha::ENDPOINTS,
        admin::controller::ENDPOINTS,
        status::runtime_info::ENDPOINTS,
    ];
    let name_server = [naming::common_endpoints(), naming::LOCAL_GROUP_ENDPOINTS];
    Endpoints::new(&broker, &name_server)
}

/// Removes everything that was registered over a connection that has closed.
pub(crate) fn connection_closed(node: &Node, connection_id: u64) {
    clients::heartbeat::unregister_connection(node, connection_id);
    node.brokers.lock().connection_closed(connection_id);
}

/// Creates the broker on a running Raft group and spawns its background tasks on the current
/// runtime. The caller must then put the router into the group's peer slot and open the listeners.
pub(crate) fn start(
    config: Config,
    group: Group,
    store: Store,
    long_polls: Arc<LongPolls>,
) -> Arc<Router<Node>> {
    let view = group.view();
    store.count_while(move || {
        let view = view.borrow();
        view.ready && view.leader == Some(view.node)
    });
    let cluster = Cluster::new(&config, group, store);
    tokio::spawn(timekeeping::run(cluster.clone()));
    tokio::spawn(availability::run(cluster.clone(), config.dir.clone()));
    let node = Arc::new(Node::new(config, cluster.clone(), long_polls));
    let router = Router::start(node.clone(), cluster, endpoints(), |node, request| {
        clients::membership::identify(node, request);
        pull::read::commit_offset(node, request);
    });
    tokio::spawn(naming::system_topics::run(node.clone()));
    tokio::spawn(status::divergence::run(node.clone()));
    tokio::spawn(status::runtime_keys::run(node.clone()));
    tokio::spawn(pending::cancellation::run(router.proposing()));
    tokio::spawn(pending::delay::run(router.proposing()));
    tokio::spawn(retention::recount::run(node.clone()));
    tokio::spawn(retention::deletion::run(router.proposing()));
    tokio::spawn(pop::retries::run(router.proposing()));
    tokio::spawn(pending::timers::run(router.proposing()));
    tokio::spawn(pending::transaction_checks::run(router.proposing()));
    tokio::spawn(pop::renewal::run(router.proposing()));
    tokio::spawn(clients::heartbeat::expire_clients(node.clone()));
    tokio::spawn(clients::heartbeat::remove_revoked_clients(node.clone()));
    tokio::spawn(admin::users::initialize(router.proposing()));
    if node.config.group_address.is_some() {
        tokio::spawn(clients::membership::run(node.clone()));
    }
    if node.config.namesrv_port != 0 {
        let server = node.clone();
        tokio::spawn(async move { naming::expire_brokers(&*server).await });
    }
    router
}
