//! Test input for a node's ports: a valid request for every code, malformed requests, and
//! handshakes of the peer port.

mod catalog;
pub mod malformed;
pub mod peer_handshake;
mod raw;

pub use catalog::Subject;
pub use raw::{Reaction, frame_bytes, poke};
