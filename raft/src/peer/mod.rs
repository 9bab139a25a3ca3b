//! Connections between the nodes of a group.
//!
//! One lasting TCP connection per direction: the node that asks dials, answers come back on the same
//! connection. Frames are checked, requests are matched by id, and nothing waits without a bound.
//!
//! `frame` bytes, `codec` payloads, `handshake` who is there, `writer` lanes; `conn`, `link`, `links`, `append_stream`
//! and `network` ask, `listener` and `session` answer through `inbound`;
//! `peer_status` what a node says of itself, `lease_grant` and `matched` what its answers are worth to its leader.

mod client;
mod server;
mod wire;

pub(crate) use self::client::catch_up::CatchUp;
pub(crate) use self::client::conn::RequestError;
pub(crate) use self::client::lease_grant::LeaseGrant;
pub use self::client::link::CALLS_PER_LINK;
pub(crate) use self::client::link::Link;
pub(crate) use self::client::links::Links;
pub(crate) use self::client::network::{LaterEpoch, Network};
pub(crate) use self::server::inbound::Inbound;
pub(crate) use self::server::listener::serve;
pub(crate) use self::wire::codec::SnapshotPart;
pub use self::wire::frame::CALL_BYTES_MAX;
pub(crate) use self::wire::handshake::Identity;
pub(crate) use self::wire::peer_status::{ConfigChecksum, PeerStatus};

#[cfg(test)]
mod tests;
