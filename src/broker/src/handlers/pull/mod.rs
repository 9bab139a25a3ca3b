//! Pull consumption: reads, consumer offsets, queue locks and queue assignment.

mod assignment;
mod commits;
pub(super) mod first_offset;
mod locks;
pub(super) mod lost_pulls;
mod offset_commits;
mod offsets;
pub(super) mod parked;
pub(super) mod read;
mod read_replica;
mod reconnections;
pub(super) mod rules;
mod state;
mod tentative_starts;

pub(crate) use self::state::Pulls;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Pulls>]] = &[
    assignment::ENDPOINTS,
    commits::ENDPOINTS,
    locks::ENDPOINTS,
    offsets::ENDPOINTS,
    read::ENDPOINTS,
];
