//! Outgoing peer connections: reconnecting links, pipelined replication, and the leader's record of
//! each replica's lease grant and match index.

pub(crate) mod activity;
pub(crate) mod append_stream;
pub(crate) mod catch_up;
pub(crate) mod conn;
mod fair_share;
pub(crate) mod lease_grant;
pub(crate) mod link;
pub(crate) mod links;
pub(crate) mod matched;
pub(crate) mod network;
mod pace;
mod window;
