//! State and helpers that all handlers share: the context, long polls and disk reads.

pub(crate) mod attributes;
pub(super) mod disk_reads;
pub(super) mod errors;
mod headroom;
pub(super) mod key_search;
pub(crate) mod long_poll;
pub(super) mod memory;
mod node;
pub(super) mod queue_limit;
mod queue_read;
pub(super) mod schedule;
pub(super) mod support;
pub(super) mod system_properties;
pub(crate) mod topic_settings;
pub(crate) mod traffic;

pub use self::node::Context;
pub(super) use self::node::{Feature, impl_feature};
pub(super) use self::queue_read::{QueueRead, Unserved};
pub(super) use crate::routing::proposer::Proposing;
