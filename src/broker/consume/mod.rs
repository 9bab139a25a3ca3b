//! Handlers for consumers: pull, pop, offsets, locks, assignment and heartbeats.

pub(super) mod assignment;
pub(super) mod consumer_list;
pub(super) mod heartbeat;
pub(super) mod locks;
pub(super) mod membership;
mod notifications;
pub(super) mod offsets;
pub(super) mod pop;
pub(super) mod pop_acks;
pub(super) mod pop_rules;
pub(super) mod pull;
pub(super) mod pull_rules;
pub(super) mod renewal;
