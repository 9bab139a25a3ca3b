//! What each request does: one file a family, each with its routes, over the node that handlers get.
//!
//! A handler decides and answers. Which node it runs on, and how a write gets its outcome, is `cluster`'s; sockets are the
//! server's.

pub mod admin;
mod consume;
pub mod context;
pub mod naming;
mod produce;
mod scheduled;
pub mod status;

use std::sync::Arc;

use quorumlog_raft::Group;

pub use self::consume::heartbeat::connection_closed;
use self::context::long_poll::HeldPulls;
use self::context::node::Node;
use crate::cluster::endpoint::Routes;
use crate::cluster::router::Router;
use crate::cluster::{Cluster, joining};
use crate::config::Config;
use crate::store::Store;

/// All requests that are answered.
pub fn routes() -> Routes<Node> {
    let broker = [
        produce::send::ROUTES,
        consume::pull::ROUTES,
        consume::offsets::ROUTES,
        consume::heartbeat::ROUTES,
        consume::consumer_list::ROUTES,
        admin::client_calls::ROUTES,
        admin::reset::ROUTES,
        consume::locks::ROUTES,
        produce::send_back::ROUTES,
        scheduled::transactions::ROUTES,
        scheduled::timers::ROUTES,
        scheduled::retention::ROUTES,
        consume::assignment::ROUTES,
        consume::pop::ROUTES,
        consume::pop_acks::ROUTES,
        admin::topics::ROUTES,
        admin::groups::ROUTES,
        admin::query_message::ROUTES,
        admin::connections::ROUTES,
        admin::consume_stats::ROUTES,
        admin::rates::ROUTES,
        admin::settings::ROUTES,
        admin::ha::ROUTES,
        admin::controller::ROUTES,
        status::runtime_info::ROUTES,
    ];
    Routes::new(
        &broker,
        &[naming::ROUTES, admin::settings::NAME_SERVER_ROUTES],
    )
}

/// Makes the broker over a running group and starts its background tasks, on the current runtime. Set it in the group's
/// peer slot next, then open the listeners.
pub fn start(
    config: Config,
    group: Group,
    store: Store,
    held_pulls: Arc<HeldPulls>,
) -> Arc<Router<Node>> {
    let write_hold = config.write_hold;
    let view = group.view();
    store.count_while(move || {
        let view = view.borrow();
        view.ready && view.leader == Some(view.node)
    });
    let cluster = Cluster::new(&config, group, store);
    tokio::spawn(joining::run(cluster.clone()));
    let node = Arc::new(Node::new(config, cluster.clone(), held_pulls));
    tokio::spawn(naming::system_topics::run(node.clone()));
    tokio::spawn(status::runtime_keys::run(node.clone()));
    tokio::spawn(scheduled::delay::run(node.clone()));
    tokio::spawn(scheduled::retention::run(node.clone()));
    tokio::spawn(scheduled::timers::run(node.clone()));
    tokio::spawn(scheduled::transactions::run(node.clone()));
    tokio::spawn(consume::heartbeat::expire_clients(node.clone()));
    Router::new(node, cluster, routes(), write_hold)
}
