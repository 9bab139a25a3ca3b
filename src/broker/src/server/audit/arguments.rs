//! The arguments of an admin request in its audit line: the objects and their new values.
//!
//! A body is never quoted as it was sent. It is parsed like the handler parses it, so padding
//! cannot push a value out of the line, and an unknown field cannot put a secret into the line.

use std::fmt::Write;

use quorumlog_config::live::read_changes;
use quorumlog_protocol::access::password::ALLOW_WEAK;
use quorumlog_protocol::access::wire::{AclInfo, UserInfo};
use quorumlog_protocol::body::deletions::{GroupDeletions, TopicDeletions};
use quorumlog_protocol::body::groups::GroupSettings;
use quorumlog_protocol::body::{TopicSettings, from_json};
use quorumlog_protocol::codes::request as code;
use quorumlog_protocol::frame::Frame;
use quorumlog_protocol::pop::SetRequestMode;
use serde::{Deserialize, Serialize};

/// The header fields that name an object or a new value, and hold no secret.
#[rustfmt::skip]
const FIELDS: &[&str] = &[
    "topic", "readQueueNums", "writeQueueNums", "perm", "order", "topicSysFlag", "attributes",
    "group", "groupName", "consumerGroup", "cleanOffset", "removeOffset", "clientId",
    "timestamp", "isForce", "queueId", "offset", "offsets", "outOfOrder",
    "producerGroup", "outcome", "firstId", "endId", "msgId",
    "username", "subject", "policyType", "resource", ALLOW_WEAK,
    "clusterName", "brokerName", "brokerId", "node", "votes", "begins", "level",
    "brokerControllerIdsToClean", "isCleanLivingBroker",
    "namespace", "key",
];
const VALUE_BYTES_MAX: usize = 1024;
const JSON_BYTES_MAX: usize = 256 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TopicList {
    topic_config_list: Vec<TopicSettings>,
}

/// Describes the header of a request.
pub(super) fn of_header(frame: &Frame) -> String {
    let field = |name: &&'static str| Some((*name, frame.header.ext.text(name)?));
    pairs(FIELDS.iter().filter_map(field))
}

/// Describes the body of a request. Returns `None` if the body is invalid or has no effect.
pub(super) fn of_body(request_code: i32, body: &[u8]) -> Option<String> {
    match request_code {
        code::AUTH_CREATE_USER | code::AUTH_UPDATE_USER => user(from_json("a user", body).ok()?),
        code::AUTH_CREATE_ACL | code::AUTH_UPDATE_ACL => {
            let entries = from_json::<AclInfo>("an ACL", body).ok()?.entries().ok()?;
            json(&AclInfo::of("", &entries, "").policies)
        }
        // Only keys that can change at run time are valid, and none of them is a secret.
        code::UPDATE_BROKER_CONFIG => {
            let changes = read_changes(&String::from_utf8_lossy(body)).ok()?;
            Some(pairs(
                changes
                    .iter()
                    .map(|(key, value)| (key.as_str(), value.as_str())),
            ))
        }
        code::UPDATE_AND_CREATE_TOPIC_LIST => json(
            &from_json::<TopicList>("topics", body)
                .ok()?
                .topic_config_list,
        ),
        code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => json(&GroupSettings::parse(body).ok()?),
        code::DELETE_TOPIC_IN_BROKER_LIST => {
            json(&from_json::<TopicDeletions>("topics", body).ok()?)
        }
        code::DELETE_SUBSCRIPTION_GROUP_LIST => {
            json(&from_json::<GroupDeletions>("groups", body).ok()?)
        }
        code::SET_MESSAGE_REQUEST_MODE => json(&from_json::<SetRequestMode>("a mode", body).ok()?),
        _ => None,
    }
}

fn user(info: UserInfo) -> Option<String> {
    let fields = info.fields().ok()?;
    let word = |flag: Option<bool>, yes, no| Some(if flag? { yes } else { no });
    let settings = [
        ("userType", word(fields.is_super, "Super", "Normal")),
        ("userStatus", word(fields.is_enabled, "enable", "disable")),
        ("password", fields.password.map(|_| "(set)")),
    ];
    Some(pairs(
        settings
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?))),
    ))
}

/// Formats `name=value ` for each pair. A value that could pass for several pairs is quoted.
fn pairs<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut text = String::new();
    for (name, value) in pairs {
        let value = shortened(value, VALUE_BYTES_MAX);
        let _never_fails = if value
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'"')
        {
            write!(text, "{name}={value} ")
        } else {
            write!(text, "{name}={value:?} ")
        };
    }
    text
}

fn json(value: &impl Serialize) -> Option<String> {
    Some(shortened(
        &serde_json::to_string(value).ok()?,
        JSON_BYTES_MAX,
    ))
}

fn shortened(text: &str, bytes_max: usize) -> String {
    match text.split_at(text.floor_char_boundary(bytes_max)) {
        (all, "") => all.to_string(),
        (kept, rest) => format!("{kept}... ({} bytes omitted)", rest.len()),
    }
}
