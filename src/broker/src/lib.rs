//! A node that speaks RocketMQ's protocols and uses a Raft log as its commit log.
//!
//! A module imports only the modules below it:
//!
//! ```text
//! node       assembles and runs a node: startup, role, registration, shutdown
//! import     reads RocketMQ's store files and metadata, and writes a new data directory
//! server     transports and listeners: remoting, gRPC and the web page
//! handlers   request handlers and background tasks
//! routing    request routing, forwarding, proposing and the acknowledgement policy
//! ```
//!
//! [`node::RunningNode`] is the entry point. `docs/internals/architecture.md` lists the other crates.

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod handlers;
pub mod import;
pub mod node;
mod routing;
pub mod server;
