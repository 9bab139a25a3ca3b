//! The peer wire protocol: framing, payload encoding, handshake and the prioritized frame writer.

pub(crate) mod codec;
pub(crate) mod frame;
pub(crate) mod group_name;
pub(crate) mod handshake;
pub(crate) mod peer_status;
pub(crate) mod writer;

#[cfg(test)]
mod tests;
