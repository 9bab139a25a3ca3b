//! Encoding of log entries: messages, deliveries and commands.

pub(super) mod audit;
pub mod codec;
pub mod command;
pub mod describe;
pub mod entry;
pub mod expiry;
pub(super) mod pending;
pub mod pop;
pub mod rejection;
pub(super) mod unit;
pub(super) mod write_id;

pub use self::unit::proposed_ms;
