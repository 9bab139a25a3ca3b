//! State and helpers that all handlers share: the node, its clients, long polls and disk reads.

pub(super) mod attributes;
pub(crate) mod brokers;
pub(crate) mod clients;
pub(super) mod disk_reads;
pub(super) mod errors;
pub(crate) mod lag;
pub(crate) mod long_poll;
pub mod node;
pub(super) mod pop_claims;
pub(crate) mod pull_offsets;
pub(super) mod read_replica;
pub(super) mod subscription;
pub(super) mod system_properties;
pub(super) mod topic_settings;
pub(crate) mod traffic;
