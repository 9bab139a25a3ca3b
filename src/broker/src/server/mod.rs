//! Transports and listeners. This is the only module that accepts client connections.
//!
//! The resources of every connection are bounded. Reading pauses while a connection has a backlog
//! of replies. A connection is closed if it is idle for 120 s or does not complete a frame in that
//! time. It is also closed, with a log message, if it sends an invalid frame, holds too much
//! memory, or would use a reserved file descriptor.

mod audit;
pub(crate) mod gateway;
pub mod grpc;
mod handshake;
pub mod listener;

pub mod name_server;
mod probe;
mod proxy;
pub mod remoting;
pub(crate) mod web;
pub(crate) mod witness;
