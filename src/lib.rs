//! quorumlog: a message broker whose commit log is a Raft log, speaking the RocketMQ remoting protocol.
//!
//! Each module may import those below it in this list, and no others:
//!
//! ```text
//! node        assembles and runs a node: startup, role, registration, shutdown
//! server      the listeners: sockets, limits, the name server's port
//! broker      what each request does: one file a family, each with its routes
//! cluster     which node serves a request, and how a write gets its outcome
//! store       what committed entries mean: topics, groups, queues, offsets, checkpoints
//! client      the remoting client that nodes and the CLI use
//! config      the operator's keys, checked, as one typed value
//! protocol    RocketMQ's bytes and codes, no I/O
//! (raft)      the replicated log, a crate of its own
//! ```

pub mod api;
pub mod broker;
pub mod client;
pub mod cluster;
pub mod config;
pub mod node;
pub mod protocol;
pub mod server;
pub mod store;
