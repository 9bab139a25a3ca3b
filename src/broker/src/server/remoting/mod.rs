//! Connections that use RocketMQ's remoting protocol.

pub(super) mod activity;
pub(crate) mod client;
pub(super) mod connection;
mod decode;
mod dispatch;
mod encode;
mod send_back;

pub(super) mod read;
pub(super) mod write;

pub use self::decode::decode;
#[cfg(test)]
pub(crate) use self::decode::kind_of;
pub(super) use self::dispatch::claim;
pub use self::dispatch::{Arrival, FrameOrigin, dispatch};
pub(crate) use self::encode::Encoder;
#[cfg(test)]
pub(crate) use self::encode::response_code;
