//! Handlers that store messages.

mod priority;
mod reply;
mod send;
mod send_back;
mod send_rules;
mod state;

pub(crate) use self::state::Produce;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Produce>]] =
    &[reply::ENDPOINTS, send::ENDPOINTS, send_back::ENDPOINTS];
