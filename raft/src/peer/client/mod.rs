//! Outgoing peer connections.

pub(crate) mod append_stream;
pub(crate) mod catch_up;
pub(crate) mod conn;
pub(crate) mod lease_grant;
pub(crate) mod link;
pub(crate) mod links;
pub(crate) mod matched;
pub(crate) mod network;
