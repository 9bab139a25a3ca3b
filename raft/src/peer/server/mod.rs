//! Incoming peer connections.

pub(crate) mod inbound;
pub(crate) mod listener;
pub(crate) mod session;
