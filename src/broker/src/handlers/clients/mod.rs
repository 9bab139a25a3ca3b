//! Connected producers and consumers: heartbeats, group membership and subscriptions.

mod conflicts;
pub(super) mod consumer_list;
pub(super) mod heartbeat;
mod lag;
pub(super) mod membership;
mod notifications;
pub(super) mod registry;
mod state;
pub(super) mod subscription;

use std::sync::Arc;

use quorumlog_runtime::tasks::Tasks;

pub(crate) use self::state::Clients;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Clients>]] = &[
    consumer_list::ENDPOINTS,
    heartbeat::ENDPOINTS,
    membership::ENDPOINTS,
];

pub(super) fn start_tasks(node: Arc<Clients>, tasks: &Tasks) {
    tasks.spawn("share members", membership::run(node.clone()));
    tasks.spawn("expire clients", heartbeat::expire_clients(node.clone()));
    tasks.spawn("revoke clients", heartbeat::remove_revoked_clients(node));
}
