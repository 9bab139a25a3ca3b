//! Handlers for the admin requests of mqadmin and the dashboard.

mod client_calls;
mod connections;
mod consume_stats;
mod controller;
mod deletions;
pub(super) mod groups;
pub(super) mod ha;
mod node_commands;
mod query_message;
pub(super) mod rates;
mod reset;
mod settings;
mod state;
mod topics;
mod transactions;
mod unapplied_users;
mod users;

use quorumlog_runtime::tasks::Tasks;

pub(crate) use self::controller::controller_metadata;
pub(crate) use self::state::Admin;
use super::context::Proposing;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Admin>]] = &[
    client_calls::ENDPOINTS,
    connections::ENDPOINTS,
    consume_stats::ENDPOINTS,
    controller::ENDPOINTS,
    deletions::ENDPOINTS,
    groups::ENDPOINTS,
    groups::dead_letters::ENDPOINTS,
    ha::ENDPOINTS,
    node_commands::ENDPOINTS,
    query_message::ENDPOINTS,
    rates::ENDPOINTS,
    reset::ENDPOINTS,
    settings::ENDPOINTS,
    topics::ENDPOINTS,
    transactions::ENDPOINTS,
    users::ENDPOINTS,
];

pub(super) fn start_tasks(node: Proposing<Admin>, tasks: &Tasks) {
    tasks.spawn_finite("create initial users", users::initialize(node));
}
