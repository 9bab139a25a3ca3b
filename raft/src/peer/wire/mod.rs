//! Wire format of peer connections.

pub(crate) mod codec;
pub(crate) mod frame;
pub(crate) mod handshake;
pub(crate) mod peer_status;
pub(crate) mod writer;
