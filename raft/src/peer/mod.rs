//! Connections between the nodes of a group.
//!
//! Each pair of nodes has one persistent TCP connection per direction: the requesting node dials,
//! and responses return on the same connection. Frames are checksummed, responses are matched to
//! requests by id, and every wait has a timeout. A spare connection beside it carries only the
//! heartbeats that would otherwise wait behind entries.
//!
//! - `wire`: frames, payload encoding, the handshake, and the prioritized frame writer.
//! - `client`: outgoing links, pipelined replication, and openraft's network traits.
//! - `server`: the listener and the dispatch of incoming requests.
//! - `roll_call`: the query for the identity of the node at an address.
//! - `fencing_call`: the call that stops a node of an earlier generation.

mod address_filter;
mod client;
mod fencing_call;
mod roll_call;
mod server;
mod wire;

pub(crate) use self::client::activity::Activity;
pub(crate) use self::client::catch_up::CatchUp;
pub(crate) use self::client::conn::RequestError;
pub(crate) use self::client::lease_grant::LeaseGrant;
pub use self::client::link::CALLS_PER_LINK;
pub(crate) use self::client::link::Link;
pub(crate) use self::client::links::Links;
pub(crate) use self::client::network::Network;
pub use self::fencing_call::OldMember;
pub(crate) use self::fencing_call::fencing_call;
pub use self::roll_call::{NoAnswer, RollCallAnswer, roll_call, roll_call_with_log_id};
pub(crate) use self::server::inbound::{Inbound, InboundError, Response, Responses};
pub(crate) use self::server::listener::serve;
pub(crate) use self::wire::codec::SnapshotPart;
pub use self::wire::frame::CALL_BYTES_MAX;
pub(crate) use self::wire::group_name::GroupName;
pub(crate) use self::wire::handshake::Identity;
pub(crate) use self::wire::peer_status::{ConfigChecksum, Contacts, PeerStatus, Report, Slowness};

#[cfg(test)]
mod tests;
