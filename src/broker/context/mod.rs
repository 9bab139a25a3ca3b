//! State and helpers that all handlers share: the node, its clients, long polls and disk reads.

pub(super) mod attributes;
pub(super) mod disk_reads;
pub(super) mod errors;
pub(crate) mod long_poll;
pub mod node;
pub(super) mod system_properties;
pub(super) mod topic_settings;
pub(crate) mod traffic;
