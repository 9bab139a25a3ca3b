//! POP consumption: receiving, acknowledgements, renewal and retries.
//!
//! `retries` decides whether an unacknowledged message is retried or becomes a dead letter.

mod acks;
mod claims;
mod first_offsets;
mod leftovers;
mod priority;
mod receive;
mod renewal;
mod retries;
mod rounds;
mod rules;
mod state;

use quorumlog_runtime::tasks::Tasks;

pub(crate) use self::receive::size::expected_bytes;
pub(crate) use self::receive::{unmoved, watch_parked};
pub(crate) use self::state::Pops;
use super::context::Proposing;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Pops>]] = &[
    acks::ENDPOINTS,
    receive::ENDPOINTS,
    renewal::ENDPOINTS,
    retries::ENDPOINTS,
];

pub(super) fn start_tasks(node: Proposing<Pops>, tasks: &Tasks) {
    retries::SCHEDULE.start(node.clone(), tasks);
    leftovers::SCHEDULE.start(node.clone(), tasks);
    tasks.spawn("release failed holders", renewal::run(node));
}
