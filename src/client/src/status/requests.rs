//! The requests for status reports. RocketMQ answers them with its runtime info.

use quorumlog_protocol::codes::request::GET_BROKER_RUNTIME_INFO;

use super::reports::{FIELD, GroupReport, NodeReport};
use crate::{Call, RawRequest};

/// Requests the report of one node. The report from a RocketMQ broker has an empty name.
pub fn node_report() -> Call<NodeReport> {
    Call::json(RawRequest::new(GET_BROKER_RUNTIME_INFO).with(FIELD, "node"))
}

/// Requests the health of a group, with the reports of all members that the node reaches.
pub fn group_report() -> Call<GroupReport> {
    Call::json(RawRequest::new(GET_BROKER_RUNTIME_INFO).with(FIELD, "group"))
}
