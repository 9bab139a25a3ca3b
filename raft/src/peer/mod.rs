//! Connections between the nodes of a group.
//!
//! One lasting TCP connection per direction: the node that asks dials, answers come back on the same
//! connection. Frames are checked, requests are matched by id, and nothing waits without a bound.
//!
//! `frame` bytes, `codec` payloads, `handshake` who is there, `writer` lanes; `conn`, `link`, `links`, `append_stream`
//! and `network` ask, `listener` and `session` answer through `inbound`;
//! `peer_status` what a node says of itself, `lease_grant` and `matched` what its answers are worth to its leader.

mod append_stream;
mod catch_up;
mod codec;
mod conn;
mod frame;
mod handshake;
mod inbound;
mod lease_grant;
mod link;
mod links;
mod listener;
mod matched;
mod network;
mod peer_status;
mod session;
mod writer;

pub(crate) use catch_up::CatchUp;
pub(crate) use codec::SnapshotPart;
pub(crate) use conn::RequestError;
pub use frame::CALL_BYTES_MAX;
pub(crate) use handshake::Identity;
pub(crate) use inbound::Inbound;
pub(crate) use lease_grant::LeaseGrant;
pub use link::CALLS_PER_LINK;
pub(crate) use link::Link;
pub(crate) use links::Links;
pub(crate) use listener::serve;
pub(crate) use network::{LaterEpoch, Network};
pub(crate) use peer_status::{ConfigChecksum, PeerStatus};

#[cfg(test)]
mod tests;
