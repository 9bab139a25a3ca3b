//! Sending and consuming, as clients observe them.

mod bad_input;
mod client_calls;
mod delay;
mod group_settings;
mod groups;
mod grpc;
mod limits;
mod lookups;
mod message_types;
mod messages;
mod pop;
pub mod retention;
mod retry;
mod routes;
pub mod semantics;
