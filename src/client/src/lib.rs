//! Asynchronous client for RocketMQ's remoting protocol, used by nodes and by the CLI.
//!
//! A [`Connector`] opens a [`Connection`], which sends one [`RawRequest`] at a time. Every network
//! operation, including name resolution, is asynchronous, and every connect and request has a
//! timeout. The client never retries a request: only the caller knows whether a retry is safe.
//!
//! A [`Call`] is a request with the type of its result. [`admin`] has the calls of the tools, and
//! [`status`] the reports of nodes. Both work with RocketMQ too, unless they say otherwise.
//!
//! The drills in `chaos/drills` have a separate client, so that their checks do not depend on the
//! broker's codec.

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod admin;
mod call;
mod calls;
mod connection;
mod error;
mod exchange;
mod groups;
pub mod rocketmq;
mod route;
mod send;
pub mod status;
pub mod tls;

pub use call::{Call, LastKnown};
pub use calls::{Pull, PullResult, QueryResult, StoredMessage, WITH_ABANDONED};
pub use connection::{Connection, Connector, resolves_to, split_addresses};
pub use error::ClientError;
pub use exchange::{RawRequest, RawResponse};
pub use groups::{BrokerGroup, LostGroup, groups_of, merge_groups};
pub use route::{BrokerData, ClusterInfo, QueueData, TopicRoute, decode_json};
pub use send::{NewMessage, SendError, SendReceipt};

#[cfg(test)]
mod tests;
