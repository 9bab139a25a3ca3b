//! Incoming peer connections: the listener, and the dispatch of requests to the local node.

mod copies;
pub(crate) mod inbound;
pub(crate) mod listener;
pub(crate) mod session;
