//! Admin requests that create, update, purge, delete and list topics.
//!
//! System topics cannot be changed by request. Automatic creation on the first send is in `send`.

use quorumlog_api::{Cause, Failure, RequestKind};
use quorumlog_config::Config;
use quorumlog_protocol::body::{TopicSettings, from_json, json, topic_list, topic_table};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::names;
use quorumlog_protocol::names::QUEUES_MAX;
use quorumlog_protocol::request::CreateTopic;
use quorumlog_raft::WriteKind;
use quorumlog_runtime::crc::crc32c;
use quorumlog_store::format::command::merge_topic_attributes;
use quorumlog_store::{Command, TopicConfig};
use serde::Deserialize;

use super::Admin;
use crate::handlers::context::attributes;
use crate::handlers::context::topic_settings::settings;
use crate::handlers::retention::deletion::delete_expired;
use crate::handlers::retention::expiry::{admit_limits, require_level};
use crate::handlers::retention::offsets::start_new_queues;
use crate::routing::endpoint::{Audience, Endpoint, Prepared, admin, done, needs};
use crate::routing::request::Request;

/// All permission bits: read 4, write 2, inherit 1.
const PERM_BITS: u32 = 7;
/// Maximum size in bytes of a topic's attributes. Every lookup of the topic copies them.
const ATTRIBUTES_BYTES_MAX: usize = 4 * 1024;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    Endpoint::read_then_write(
        RequestKind::Admin(code::DELETE_EXPIRED_COMMITLOG),
        WriteKind::Reclaim,
        Audience::Admin(needs::update_cluster),
        &|node, _| Box::pin(delete_expired(&node.retention)),
        &done,
    ),
    admin!(UPDATE_AND_CREATE_TOPIC => write create, Admin(create_topic)),
    Endpoint::write(
        RequestKind::Admin(code::DELETE_TOPIC_IN_BROKER),
        WriteKind::Reclaim,
        Audience::Admin(needs::delete_topic),
        &delete,
        &done,
    ),
    Endpoint::write(
        RequestKind::Admin(code::PURGE_TOPIC),
        WriteKind::Reclaim,
        Audience::Admin(needs::delete_topic),
        &purge,
        &done,
    ),
    admin!(UPDATE_AND_CREATE_TOPIC_LIST => write create_all, Admin(create_topics)),
    admin!(CLEAN_EXPIRED_CONSUMEQUEUE => read clean, Admin(update_cluster), ThisNode),
    admin!(CLEAN_UNUSED_TOPIC => read clean, Admin(update_cluster), ThisNode),
    admin!(GET_SYSTEM_TOPIC_LIST_FROM_BROKER => read system_topics,
        Observer(list_topics), StaleRead)
    .expensive(),
    admin!(GET_ALL_TOPIC_CONFIG => read all_topics, Observer(list_topics), StaleRead).expensive(),
    admin!(GET_TOPIC_CONFIG => read one_topic, Client(use_topic), FreshOrLastKnown),
];

/// Does nothing: a queue is deleted with its topic, and a queue index with its messages.
fn clean(_: &Admin, _: &Request) -> Result<Reply, Failure> {
    Ok(Reply::new(response::SUCCESS))
}

fn create(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let asked = CreateTopic::read(&request.frame().header.ext)
        .map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    let topic = requested_topic(&asked, node.store.topic(asked.topic), &node.config)?;
    admit_limits(&node.retention, &topic)?;
    let command = Command::PutTopic(topic.clone());
    #[cfg(feature = "testing")]
    let command = match labels_topics(node) {
        true => Command::PutLabeledTopic(topic.clone(), "admin".into()),
        false => command,
    };
    let write = node.creation(request, command)?;
    start_new_queues(&node.retention, request, &[topic], write).map(Prepared::Write)
}

/// Returns whether the group has the test level, at which a topic gets a label.
#[cfg(feature = "testing")]
fn labels_topics(node: &Admin) -> bool {
    use quorumlog_runtime::sabotage::{self, Sabotage};
    let level = match sabotage::on(Sabotage::CommandBeforeLevel) {
        true => node.routing.group.level_max(),
        false => node.store.format_level(),
    };
    level >= quorumlog_raft::Level::TEST
}

/// Creates or updates all topics of a list atomically.
fn create_all(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct List {
        topic_config_list: Vec<TopicSettings>,
    }
    let list: List = from_json("a list of topics", &request.frame().body)?;
    let topics = list.topic_config_list.iter().map(|topic| {
        let attributes = topic.attributes.iter().map(|(key, value)| {
            if value.is_empty() {
                key.clone()
            } else {
                format!("{key}={value}")
            }
        });
        let asked = CreateTopic {
            topic: &topic.topic_name,
            read_queue_nums: topic.read_queue_nums as i32,
            write_queue_nums: topic.write_queue_nums as i32,
            perm: topic.perm as i32,
            topic_sys_flag: topic.topic_sys_flag,
            order: topic.order,
            multi_tag: false,
            attributes: &Vec::from_iter(attributes).join(","),
        };
        requested_topic(&asked, node.store.topic(asked.topic), &node.config)
    });
    let topics: Vec<_> = topics.collect::<Result<_, _>>()?;
    for topic in &topics {
        admit_limits(&node.retention, topic)?;
    }
    let write = node.creation(request, Command::PutTopics(topics.clone()))?;
    start_new_queues(&node.retention, request, &topics, write).map(Prepared::Write)
}

fn system_topics(node: &Admin, _: &Request) -> Result<Reply, Failure> {
    let mut names = node.store.topic_names();
    names.retain(|name| is_system_topic(name, &node.config));
    Ok(Reply::new(response::SUCCESS).with_body(topic_list(&names)))
}

fn delete(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let name = request.frame().header.ext.text("topic").unwrap_or_default();
    deletable(name, &node.config)?;
    let name = name.to_string();
    Ok(Command::DeleteTopic { name }.into())
}

fn purge(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let name = request.frame().header.ext.text("topic").unwrap_or_default();
    deletable(name, &node.config)?;
    require_level(node, "a purge")?;
    let absent = || {
        (
            response::TOPIC_NOT_EXIST,
            format!("topic {name} does not exist"),
        )
    };
    Ok(node.store.plan_purge(name).ok_or_else(absent)?.into())
}

/// Returns one topic's configuration. RocketMQ's proxy reads the topic's message type from it.
fn one_topic(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let name = request.frame().header.ext.required("topic");
    let name = name.map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    let topic = node.store.topic(name).ok_or_else(|| {
        let remark = format!("No topic in this broker. topic: {name}");
        (response::TOPIC_NOT_EXIST, remark)
    })?;
    Ok(Reply::new(response::SUCCESS).with_body(json(&settings(&topic))))
}

/// Returns a page of topic configurations. `topicSeq` is the number of topics to skip.
fn all_topics(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let topics = node.store.topics();
    let (known, most) = requested_page(request, "topicSeq", "maxTopicNum", topics.len())?;
    // A client restarts from the first page if the version changes between two pages.
    let version = crc32c(&json(&topics));
    let page: Vec<_> = topics.iter().skip(known).take(most).map(settings).collect();
    let body = topic_table(&page, version.into(), 0);
    let reply = Reply::new(response::SUCCESS).with("totalTopicNum", topics.len());
    Ok(reply.with_body(body))
}

/// Reads the paging fields of a request, and returns the number of rows to skip and the page size.
/// `known` and `most` are the names of the two fields.
pub(crate) fn requested_page(
    request: &Request,
    known: &'static str,
    most: &'static str,
    total: usize,
) -> Result<(usize, usize), Failure> {
    let count = |field| {
        let asked = request.frame().header.ext.i32(field);
        let asked = asked.map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
        Ok::<_, Failure>(asked.and_then(|count| usize::try_from(count).ok()))
    };
    let (known, most) = (count(known)?.unwrap_or(0), count(most)?.unwrap_or(total));
    // Java's admin client, 5.3.4 to 5.5.1, does not ask for a last page with one row.
    Ok((known, most + usize::from(known + most + 1 == total)))
}

/// Returns whether a topic is a system topic, which requests may not create, update or delete.
fn is_system_topic(topic: &str, config: &Config) -> bool {
    names::is_system_topic(topic)
        || topic == config.cluster
        || topic == config.broker_name
        || topic == names::reply_topic(&config.cluster)
}

/// Validates a request to create or update a topic, and returns the content of its command.
fn requested_topic(
    asked: &CreateTopic<'_>,
    before: Option<TopicConfig>,
    config: &Config,
) -> Result<TopicConfig, Failure> {
    let invalid = |remark: String| Cause::InvalidParameter.refusal(remark);
    names::check_topic(asked.topic).map_err(|problem| invalid(problem.to_string()))?;
    if is_system_topic(asked.topic, config) {
        return Err(invalid(names::system_topic_remark(asked.topic)));
    }
    let queues = |name: &str, asked: i32| match u32::try_from(asked) {
        Ok(queues) if asked <= QUEUES_MAX => Ok(queues),
        _ => Err(invalid(format!(
            "{name} must be from 0 to {QUEUES_MAX}, but is {asked}"
        ))),
    };
    let perm = u32::try_from(asked.perm)
        .ok()
        .filter(|perm| perm & !PERM_BITS == 0)
        .ok_or_else(|| {
            invalid(format!(
                "perm must be a sum of 4 (read), 2 (write) and 1 (inherit), but is {}",
                asked.perm
            ))
        })?;
    let stored = before.as_ref().map_or("", |topic| &topic.attributes);
    let is_priority = attributes::is_priority(&merge_topic_attributes(stored, asked.attributes));
    // A topic without read queues delivers nothing, which is the purpose of that setting.
    let hides_levels = (1..asked.write_queue_nums).contains(&asked.read_queue_nums);
    // An earlier release can have created that shape. Its other settings must remain changeable.
    let keeps_shape = before.as_ref().is_some_and(|topic| {
        attributes::is_priority(stored)
            && i64::from(topic.read_queues) == i64::from(asked.read_queue_nums)
            && i64::from(topic.write_queues) == i64::from(asked.write_queue_nums)
    });
    if is_priority && hides_levels && !keeps_shape {
        return Err(invalid(format!(
            "a priority topic with {} write queues needs as many read queues, or its most urgent \
             levels are not delivered: raise readQueueNums, or lower writeQueueNums",
            asked.write_queue_nums
        )));
    }
    Ok(TopicConfig {
        name: asked.topic.to_string(),
        read_queues: queues("readQueueNums", asked.read_queue_nums)?,
        write_queues: queues("writeQueueNums", asked.write_queue_nums)?,
        perm,
        sys_flag: asked.topic_sys_flag,
        order: asked.order,
        attributes: attribute_changes(before, asked.attributes)?,
    })
}

fn attribute_changes(before: Option<TopicConfig>, attributes: &str) -> Result<String, Failure> {
    if attributes.len() > ATTRIBUTES_BYTES_MAX {
        let remark = format!(
            "attributes may have at most {ATTRIBUTES_BYTES_MAX} bytes, but have {}",
            attributes.len()
        );
        return Err(Cause::InvalidParameter.refusal(remark));
    }
    let before = before.map(|topic| topic.attributes);
    attributes::check_changes(before.as_deref(), attributes)?;
    Ok(attributes.to_string())
}

pub(super) fn deletable(topic: &str, config: &Config) -> Result<(), Failure> {
    // No topic can have an invalid name, and an oversized name should not be written to the log.
    names::check_topic(topic)
        .map_err(|problem| (response::INVALID_PARAMETER, problem.to_string()))?;
    if is_system_topic(topic, config) {
        let remark = names::system_topic_remark(topic);
        return Err(Cause::InvalidParameter.refusal(remark));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
