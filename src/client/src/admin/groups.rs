//! Consumer groups and connected clients.

use bytes::Bytes;
use quorumlog_protocol::codes::{request as code, response};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::decoding::{field, table, unless};
use crate::rocketmq::tables::{GroupTable, RequestModeTable};
use crate::{Call, RawRequest};

/// Requests a group's `SubscriptionGroupConfig`, and brings the node up to date. An unknown group
/// has the defaults, unless consumers may not create groups.
pub fn group(name: &str) -> Call<Option<Value>> {
    let request = RawRequest::new(code::GET_SUBSCRIPTIONGROUP_CONFIG).with("group", name);
    Call::new(request, |reply| {
        unless(response::SUBSCRIPTION_GROUP_NOT_EXIST, reply, table)
    })
}

/// Requests all consumer groups. A follower's table may be stale.
pub fn groups() -> Call<GroupTable> {
    Call::new(
        RawRequest::new(code::GET_ALL_SUBSCRIPTIONGROUP_CONFIG),
        table,
    )
}

/// Creates a group from a `SubscriptionGroupConfig`, or replaces its settings.
pub fn put_group(settings: &Value) -> Call<()> {
    let request = RawRequest::new(code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    Call::plain(request.with_body(settings.to_string()))
}

/// Deletes the offsets of a group in one topic.
pub fn delete_offsets(group: &str, topic: &str) -> Call<()> {
    let request = RawRequest::new(code::DELETE_OFFSETS).with("group", group);
    Call::plain(request.with("topic", topic))
}

/// Deletes a group with its offsets.
pub fn delete_group(name: &str) -> Call<()> {
    let request = RawRequest::new(code::DELETE_SUBSCRIPTIONGROUP).with("groupName", name);
    Call::plain(request.with("cleanOffset", true))
}

/// Requests the choices between pull and POP. RocketMQ 4 may never respond.
pub fn request_modes() -> Call<RequestModeTable> {
    Call::new(RawRequest::new(code::GET_ALL_MESSAGE_REQUEST_MODE), table)
}

/// Chooses between pull and POP, with a `SetMessageRequestModeRequestBody`.
pub fn set_request_mode(choice: &Value) -> Call<()> {
    Call::plain(RawRequest::new(code::SET_MESSAGE_REQUEST_MODE).with_body(choice.to_string()))
}

/// Requests the fields `T` of a group's `ConsumerConnection`, if a consumer is connected.
pub fn consumers<T: DeserializeOwned>(group: &str) -> Call<Option<T>> {
    let request = RawRequest::new(code::GET_CONSUMER_CONNECTION_LIST).with("consumerGroup", group);
    Call::new(request, |reply| {
        unless(response::CONSUMER_NOT_ONLINE, reply, table)
    })
}

/// Requests the connected producers by group, as `T`.
pub fn producers<T: DeserializeOwned>() -> Call<T> {
    Call::new(RawRequest::new(code::GET_ALL_PRODUCER_INFO), |reply| {
        field(reply, "data")
    })
}

/// Requests a client's `ConsumerRunningInfo`. The body is empty if the client has not responded.
pub fn running_info(group: &str, client: &str) -> Call<Bytes> {
    let request = RawRequest::new(code::GET_CONSUMER_RUNNING_INFO)
        .with("consumerGroup", group)
        .with("clientId", client)
        .with("jstackEnable", false);
    Call::new(request, |reply| Ok(reply.body))
}
