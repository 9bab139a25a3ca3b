//! What each request does: one file a family, each with its routes, over the node that handlers get.
//!
//! A handler decides and answers. Which node it runs on, and how a write gets its outcome, is `cluster`'s; sockets are the
//! server's.

mod assignment;
mod attributes;
pub mod clients;
mod connections;
mod consumer_list;
mod controller;
mod delay;
mod delivery;
mod disk_reads;
mod errors;
mod groups;
pub mod health;
mod heartbeat;
pub mod held_pulls;
mod housekeeping;
pub mod lag;
mod locks;
mod lookups;
mod memory;
pub mod naming;
pub mod node;
mod offset_commits;
mod offsets;
mod pop;
mod pop_acks;
mod pop_rules;
mod pop_turns;
mod progress;
mod pull;
mod pull_rules;
mod rates;
mod relay;
mod replicas;
pub mod report;
mod reset;
mod retention;
mod runtime;
mod runtime_keys;
mod send;
mod send_back;
mod send_rules;
pub mod settings;
mod subscription;
mod timers;
mod topic_settings;
mod topics;
pub mod traffic;
mod transactions;

use std::sync::Arc;

use quorumlog_raft::Group;

pub use self::heartbeat::connection_closed;
use self::held_pulls::HeldPulls;
use self::node::Node;
use crate::cluster::route::Routes;
use crate::cluster::router::Router;
use crate::cluster::{Cluster, joining};
use crate::config::Config;
use crate::store::Store;

/// All requests that are answered.
pub fn routes() -> Routes<Node> {
    let broker = [
        send::ROUTES,
        pull::ROUTES,
        offsets::ROUTES,
        heartbeat::ROUTES,
        consumer_list::ROUTES,
        relay::ROUTES,
        reset::ROUTES,
        locks::ROUTES,
        send_back::ROUTES,
        transactions::ROUTES,
        timers::ROUTES,
        retention::ROUTES,
        assignment::ROUTES,
        pop::ROUTES,
        pop_acks::ROUTES,
        topics::ROUTES,
        groups::ROUTES,
        lookups::ROUTES,
        connections::ROUTES,
        progress::ROUTES,
        rates::ROUTES,
        settings::ROUTES,
        replicas::ROUTES,
        controller::ROUTES,
        runtime::ROUTES,
    ];
    Routes::new(&broker, &[naming::ROUTES, settings::NAME_SERVER_ROUTES])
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
    tokio::spawn(housekeeping::run(node.clone()));
    tokio::spawn(runtime_keys::run(node.clone()));
    tokio::spawn(delay::run(node.clone()));
    tokio::spawn(retention::run(node.clone()));
    tokio::spawn(timers::run(node.clone()));
    tokio::spawn(transactions::run(node.clone()));
    tokio::spawn(heartbeat::expire_clients(node.clone()));
    Router::new(node, cluster, routes(), write_hold)
}
