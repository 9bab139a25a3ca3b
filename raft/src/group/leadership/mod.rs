//! This node's relation to the leader: contact, connectivity and transfers.
//!
//! Each node dials each peer, so a link can fail in one direction. Raft needs only the leader's
//! connections, and a follower forwards writes over its own. Leadership never moves because of a
//! missing link: a leader that commits is worth more than a leader that every follower can dial.

pub(crate) mod connectivity;
pub(crate) mod contact;
pub(crate) mod transfer;
