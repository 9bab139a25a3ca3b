//! Admin requests that create, update, delete and list subscription groups.
//!
//! A group that a consumer creates implicitly has the default settings.

pub(super) mod dead_letters;
mod resend_rules;

use std::collections::BTreeMap;

use quorumlog_api::{Cause, ClientResponse, Failure, Outcome, RequestKind};
use quorumlog_protocol::attributes::Scope;
use quorumlog_protocol::body::groups::{GroupSettings, group_table};
use quorumlog_protocol::body::{from_json, json};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::names;
use quorumlog_protocol::names::QUEUES_MAX;
use quorumlog_protocol::pop::{RequestMode, SetRequestMode};
use quorumlog_raft::WriteKind;
use quorumlog_store::{Command, SubscriptionGroupConfig, WriteOutcome};
use serde_json::json;

use super::Admin;
use super::topics::requested_page;
use crate::handlers::context::attributes::{check_deletion, check_value};
use crate::handlers::context::errors::truncate_for_remark;
use crate::handlers::retention::{expiry, protection};
use crate::routing::endpoint::{Audience, Endpoint, Prepared, admin, done, needs};
use crate::routing::request::Request;
use crate::routing::write::Write;

/// Maximum size in bytes of a consumer group's settings as JSON. Every pull copies them.
const SETTINGS_BYTES_MAX: usize = 4 * 1024;
const DEFAULT_RETRY_POLICY: &str = r#"{"type":"CUSTOMIZED"}"#;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(SET_MESSAGE_REQUEST_MODE => write set_request_mode, Admin(set_request_mode)),
    // These three requests can release a group, which must work on a full disk.
    Endpoint::write(
        RequestKind::Admin(code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP),
        WriteKind::Reclaim,
        Audience::Admin(needs::put_group),
        &update,
        &updated,
    ),
    Endpoint::write(
        RequestKind::Admin(code::DELETE_SUBSCRIPTIONGROUP),
        WriteKind::Reclaim,
        Audience::Admin(needs::delete_group),
        &delete,
        &done,
    ),
    Endpoint::write(
        RequestKind::Admin(code::DELETE_OFFSETS),
        WriteKind::Reclaim,
        Audience::Admin(needs::reset_offsets),
        &delete_offsets,
        &done,
    ),
    admin!(GET_ALL_SUBSCRIPTIONGROUP_CONFIG => read all_groups, Observer(list_groups), StaleRead)
        .expensive(),
    admin!(GET_ALL_MESSAGE_REQUEST_MODE => read all_request_modes,
        Observer(list_topics_and_groups), FreshOrLastKnown)
    .expensive(),
    admin!(QUERY_TOPICS_BY_CONSUMER => read topics_of_group,
        Observer(read_group), FreshOrLastKnown)
    .expensive(),
    admin!(GET_SUBSCRIPTIONGROUP_CONFIG => read one_group, Client(read_group), FreshRead),
];

fn invalid(why: impl ToString) -> Failure {
    (response::INVALID_PARAMETER, why.to_string()).into()
}

fn update(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    if request.frame().body.is_empty() {
        return Ok(Reply::new(response::SUCCESS).into());
    }
    let asked = GroupSettings::parse(&request.frame().body)
        .map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    let before = asked
        .group_name
        .as_ref()
        .and_then(|name| node.store.group(name));
    let attributes = before.map(|group| group.attributes).unwrap_or_default();
    let changes = asked.attributes.clone().unwrap_or_default();
    let group = requested_group(asked, attributes)?;
    // An earlier update may be queued, so apply merges the attributes.
    let command = Command::PutGroup(SubscriptionGroupConfig {
        attributes: changes,
        ..group.clone()
    });
    let write = node.creation(request, command)?;
    protection::admit(&node.retention, &group.name, Some(&group), write).map(Prepared::Write)
}

fn updated(node: &Admin, request: &Request, _: WriteOutcome) -> Outcome {
    let asked = GroupSettings::parse(&request.frame().body).ok();
    if let Some(group) = asked.and_then(|asked| asked.group_name) {
        protection::confirm(&node.retention, &group)?;
    }
    Ok(ClientResponse::Done)
}

fn delete(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let ext = &request.frame().header.ext;
    let name = ext.required("groupName")?.to_string();
    names::check_group(&name).map_err(invalid)?;
    // RocketMQ 4 calls this field `removeOffset`.
    let with_offsets = ext
        .bool("cleanOffset")?
        .or(ext.bool("removeOffset")?)
        .unwrap_or(false);
    let command = Command::DeleteGroup {
        name: name.clone(),
        // Without its offset, all retained abandoned transactions would become dead letters again.
        with_offsets: with_offsets && name != names::TRANSACTION_GROUP,
    };
    protection::admit(&node.retention, &name, None, command.into()).map(Prepared::Write)
}

fn delete_offsets(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let ext = &request.frame().header.ext;
    let (group, topic) = (ext.required("group")?, ext.required("topic")?);
    names::check_group(group).map_err(invalid)?;
    names::check_topic(topic).map_err(invalid)?;
    expiry::require_level(node, "the deletion of offsets in one topic")?;
    // Without its offset, a group would read all of these messages again.
    if group == names::TRANSACTION_GROUP || names::is_retry_topic(topic) {
        return Err(invalid(format!(
            "the broker needs the offsets of {group} in {topic}. Reset them instead"
        )));
    }
    if node.store.keeps_unread(group, topic) {
        return Err(invalid(format!(
            "{group} is protected in {topic}. Remove the topic from its keep.unread first"
        )));
    }
    let (group, topic) = (group.into(), topic.into());
    Ok(Command::DeleteOffsets { group, topic }.into())
}

fn one_group(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let name = request.frame().header.ext.required("group");
    let name = name.map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    let group = node.group_or_new(name)?;
    Ok(Reply::new(response::SUCCESS).with_body(json(&settings(group))))
}

/// Lists the topics in which a group has offsets.
fn topics_of_group(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let group = request.frame().header.ext.required("group")?;
    let topics = node.store.topics_of(group);
    let body = json!({"brokerAddr": node.address().to_string(), "topicList": topics});
    Ok(Reply::new(response::SUCCESS).with_body(body.to_string()))
}

fn all_groups(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let all: Vec<_> = node.store.groups().into_iter().map(settings).collect();
    let (known, most) = requested_page(request, "groupSeq", "maxGroupNum", all.len())?;
    let reply = Reply::new(response::SUCCESS).with("totalGroupNum", all.len());
    Ok(reply.with_body(group_table(&all, known, most)))
}

/// Validates the requested settings, and returns the resulting configuration. An omitted setting is
/// reset to its default, except that the group's existing `attributes` are kept.
pub(crate) fn requested_group(
    asked: GroupSettings,
    mut attributes: BTreeMap<String, String>,
) -> Result<SubscriptionGroupConfig, Failure> {
    let name = asked.group_name.unwrap_or_default();
    names::check_group(&name).map_err(invalid)?;
    change_attributes(&mut attributes, &asked.attributes.unwrap_or_default())?;
    let defaults = SubscriptionGroupConfig::new(&name);
    let broker_id = in_range("brokerId", asked.broker_id, u32::MAX)?;
    let when_slow = asked.which_broker_when_consume_slowly;
    let when_slow = in_range("whichBrokerWhenConsumeSlowly", when_slow, u32::MAX)?;
    let retry_queues = in_range("retryQueueNums", asked.retry_queue_nums, QUEUES_MAX as u32)?;
    let notify_changes = asked.notify_consumer_ids_changed_enable;
    let group = SubscriptionGroupConfig {
        name,
        consume_enable: asked.consume_enable.unwrap_or(defaults.consume_enable),
        broadcast_enable: asked
            .consume_broadcast_enable
            .unwrap_or(defaults.broadcast_enable),
        retry_queues: retry_queues.unwrap_or(defaults.retry_queues),
        retry_max_times: asked.retry_max_times.unwrap_or(defaults.retry_max_times),
        notify_changes: notify_changes.unwrap_or(defaults.notify_changes),
        broker_id: broker_id.map_or(defaults.broker_id, u64::from),
        broker_id_when_slow: when_slow.map_or(defaults.broker_id_when_slow, u64::from),
        consume_from_min: asked
            .consume_from_min_enable
            .unwrap_or(defaults.consume_from_min),
        orderly: asked.consume_message_orderly.unwrap_or(defaults.orderly),
        timeout_minutes: asked
            .consume_timeout_minute
            .unwrap_or(defaults.timeout_minutes),
        sys_flag: asked.group_sys_flag.unwrap_or(defaults.sys_flag),
        retry_policy: asked.group_retry_policy.map(|policy| policy.to_string()),
        attributes,
    };
    match json(&group).len() {
        ..=SETTINGS_BYTES_MAX => Ok(group),
        bytes => Err(invalid(format!(
            "a group's settings may have at most {SETTINGS_BYTES_MAX} bytes, but have {bytes}: \
             shorten attributes or groupRetryPolicy"
        ))),
    }
}

fn change_attributes(
    attributes: &mut BTreeMap<String, String>,
    changes: &BTreeMap<String, String>,
) -> Result<(), Failure> {
    for (change, value) in changes {
        let shown = truncate_for_remark(change);
        match change.split_at_checked(1) {
            Some(("+", key)) if changes.contains_key(&["-", key].concat()) => {
                let why = format!("attribute {shown} is specified twice");
                return Err(Cause::Malformed.refusal(why));
            }
            Some(("+", key)) => {
                let stored = attributes.get(key).map(String::as_str);
                check_value(Scope::Group, key, value, stored)?;
                attributes.insert(key.to_string(), value.clone());
            }
            Some(("-", key)) => {
                check_deletion(Scope::Group, key, attributes.remove(key).is_some())?;
            }
            _ => {
                let why = format!("attribute {shown} must begin with + (set) or - (delete)");
                return Err(invalid(why));
            }
        }
    }
    Ok(())
}

fn in_range(name: &str, asked: Option<i64>, most: u32) -> Result<Option<u32>, Failure> {
    let checked = |asked: i64| {
        let fits = u32::try_from(asked).ok().filter(|asked| *asked <= most);
        fits.ok_or_else(|| invalid(format!("{name} must be from 0 to {most}, but is {asked}")))
    };
    asked.map(checked).transpose()
}

fn settings(group: SubscriptionGroupConfig) -> GroupSettings {
    let policy = group.retry_policy.as_deref();
    GroupSettings {
        attributes: Some(group.attributes),
        broker_id: group.broker_id.try_into().ok(),
        consume_broadcast_enable: Some(group.broadcast_enable),
        consume_enable: Some(group.consume_enable),
        consume_from_min_enable: Some(group.consume_from_min),
        consume_message_orderly: Some(group.orderly),
        consume_timeout_minute: Some(group.timeout_minutes),
        group_name: Some(group.name),
        group_retry_policy: policy.unwrap_or(DEFAULT_RETRY_POLICY).parse().ok(),
        group_sys_flag: Some(group.sys_flag),
        notify_consumer_ids_changed_enable: Some(group.notify_changes),
        retry_max_times: Some(group.retry_max_times),
        retry_queue_nums: Some(group.retry_queues.into()),
        which_broker_when_consume_slowly: group.broker_id_when_slow.try_into().ok(),
    }
}

/// Lists the request modes that were set explicitly, by topic and group.
fn all_request_modes(node: &Admin, _: &Request) -> Result<Reply, Failure> {
    let mut body = json!({"messageRequestModeMap": {}});
    for (topic, groups) in node.store.request_modes() {
        for (group, RequestMode { mode, share }) in groups {
            body["messageRequestModeMap"][&topic][&group] = json!({
                "consumerGroup": group, "mode": mode, "popShareQueueNum": share, "topic": topic,
            });
        }
    }
    Ok(Reply::new(response::SUCCESS).with_body(body.to_string()))
}

fn set_request_mode(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let SetRequestMode {
        topic,
        consumer_group: group,
        mode,
        pop_share_queue_num,
    } = from_json("a request mode", &request.frame().body)?;
    let mode = RequestMode {
        mode: mode.unwrap_or_default(),
        share: pop_share_queue_num.unwrap_or(0),
    };
    if names::is_retry_topic(&topic) {
        let remark = "retry topic is not allowed to set mode".to_string();
        return Err((response::NO_PERMISSION, remark).into());
    }
    if node.store.topic(&topic).is_none() {
        let remark = names::missing_topic_remark(truncate_for_remark(&topic));
        return Err((response::TOPIC_NOT_EXIST, remark).into());
    }
    let first = vec![Command::EnsureGroup(node.group_or_new(&group)?)];
    Ok(Prepared::Write(Write {
        guards: vec![Box::new(node.charge_creations(request, &first)?)],
        first,
        ..Command::SetRequestMode { group, topic, mode }.into()
    }))
}
