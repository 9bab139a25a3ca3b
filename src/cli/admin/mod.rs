//! Small commands for people: topics, consumer groups, and messages sent and read by hand.

mod broker;
pub(super) mod group;
mod output;
pub(super) mod query;
pub(super) mod read;
pub(super) mod send;
pub(super) mod status;
pub(super) mod topic;
pub(super) mod voter;
mod when;
