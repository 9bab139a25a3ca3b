//! Health reports and runtime information.

pub(crate) mod address;
mod assessment;
mod backlog;
mod backup;
pub(crate) mod divergence;
mod generations;
pub mod remedy;
mod replica_lag;
pub mod report;
mod runtime_info;
mod runtime_keys;
mod slow_nodes;
mod state;
mod versions;
pub(crate) mod warnings;
pub(crate) mod witness;

use std::sync::Arc;

use quorumlog_runtime::tasks::Tasks;

pub use self::state::Reporting;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Reporting>]] =
    &[report::ENDPOINTS, runtime_info::ENDPOINTS];

pub(super) fn start_tasks(node: Arc<Reporting>, tasks: &Tasks) {
    tasks.spawn_finite("record forks", divergence::run(node.clone()));
    let poll = backlog::poll(node.routing.clone(), node.witness_spaces.clone());
    tasks.spawn_finite("poll the witnesses", poll);
    backup::start(&node, tasks);
    let watcher = node.clone();
    let watch = async move { watcher.address_watch.run(&watcher).await };
    tasks.spawn_finite("probe the group address", watch);
    tasks.spawn("check versions", versions::watch(node.clone()));
    tasks.spawn("sample rates", runtime_keys::run(node));
}
