//! Encoding of log entries: messages, deliveries and commands.

pub(super) mod codec;
pub mod command;
pub mod describe;
pub mod entry;
pub(super) mod pending;
pub mod pop;
pub(super) mod send_id;
pub(super) mod unit;
