//! Incoming peer connections.

mod address_filter;
pub(crate) mod inbound;
pub(crate) mod listener;
pub(crate) mod session;
