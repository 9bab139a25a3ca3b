//! A message broker that speaks RocketMQ's remoting protocol and uses a Raft log as its commit log.
//!
//! A module may import only the modules below it in this list. The architecture tests enforce this.
//!
//! ```text
//! node        assembles and runs a node: startup, role, registration, shutdown
//! migration   moves topics between running broker groups, through the remoting client
//! import      reads RocketMQ's store files and metadata, and writes a new data directory
//! server      transports and listeners: remoting and the web page
//! broker      request handlers and background tasks
//! cluster     request routing, forwarding, proposing and the acknowledgement policy
//! store       the replicated state machine: topics, groups, queues, offsets, checkpoints
//! client      the remoting client that nodes and the CLI use
//! tls         TLS for clients, and links that prove the cluster secret
//! config      configuration keys and their validation
//! limits      bounds and fair shares of the resources that clients can grow
//! api         transport-independent requests, responses and errors
//! access      users, policies and signatures, without I/O
//! protocol    RocketMQ's wire formats, without I/O
//! ```
//!
//! The replicated log is the crate `quorumlog-raft`. The CLI is part of the binary.

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod access;
pub mod api;
pub mod broker;
pub mod client;
pub mod cluster;
pub mod config;
pub mod import;
pub mod limits;
pub mod migration;
pub mod node;
pub mod protocol;
pub mod server;
pub mod store;
pub mod tls;
