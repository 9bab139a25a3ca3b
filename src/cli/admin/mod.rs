//! Commands that administer a running cluster: topics, consumer groups, messages, status, voters,
//! broker groups and users.

pub(super) mod acl;
mod broker;
pub(super) mod broker_group;
mod cluster;
pub(super) mod dead_letter;
pub(super) mod group;
pub(super) mod leader;
pub(super) mod maintenance;
mod nodes;
pub(super) mod output;
pub(super) mod query;
pub(super) mod read;
pub(super) mod send;
pub(super) mod status;
pub(super) mod topic;
pub(super) mod transaction;
pub(super) mod upgrade;
pub(super) mod voter;
