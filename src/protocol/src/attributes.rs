//! The attributes of topics and consumer groups, after RocketMQ's `TopicAttributes` and
//! `SubscriptionGroupAttributes`.
//!
//! A broker refuses a new value that asks for a missing feature. Version 1.0.0 stored such values,
//! so the state can still have them. They have no effect, and tools show them as such.

use std::fmt;

use crate::names;

/// The topic attribute that selects the type of the topic's messages.
pub const MESSAGE_TYPE: &str = "message.type";
/// The topic attribute that selects the kind of RocketMQ's consume queues.
pub const QUEUE_TYPE: &str = "queue.type";
/// The topic attribute that chooses between deletion and compaction.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// The topic attribute with the retention time in hours, or -1. RocketMQ has it for tiered storage.
pub const RESERVE_TIME: &str = "reserve.time";
/// The topic attribute with the size limit in bytes, or -1. RocketMQ does not have it.
pub const RESERVE_BYTES: &str = "reserve.bytes";
/// The topic attribute that is `false` if unread messages expire. RocketMQ does not have it.
pub const RESERVE_UNREAD: &str = "reserve.unread";
/// The topic attribute with the lifetime of an idle lite topic, in minutes.
pub const LITE_EXPIRATION: &str = "lite.topic.expiration";
/// The group attribute with the percentage of pops that follow the priorities.
pub const PRIORITY_FACTOR: &str = "priority.factor";
/// The group attribute with the topics whose unread messages no limit deletes, separated by `;`.
/// RocketMQ does not have it.
pub const KEEP_UNREAD: &str = "keep.unread";
/// The group attribute with the topics whose unread messages expire, separated by `;`, or
/// [`ALL_TOPICS`]. RocketMQ does not have it.
pub const RELEASE_UNREAD: &str = "release.unread";
/// The group attribute that chooses whether members with different filters `wait` for each other,
/// or [skip](SKIP) each other's messages. RocketMQ does not have it, and always skips.
pub const FILTER_CONFLICT: &str = "filter.conflict";
/// The value of [`FILTER_CONFLICT`] that gives RocketMQ's behavior.
pub const SKIP: &str = "skip";
/// The value of [`RELEASE_UNREAD`] that names every topic.
pub const ALL_TOPICS: &str = "*";
/// The value of [`MESSAGE_TYPE`] for a topic whose queue ids are priorities.
pub const PRIORITY: &str = "PRIORITY";

const MESSAGE_TYPES: &[&str] = &[
    "UNSPECIFIED",
    "NORMAL",
    "FIFO",
    "DELAY",
    "TRANSACTION",
    PRIORITY,
    "MIXED",
];
const NO_LITE_TOPICS: &str = "there are no lite topics";
/// The smallest size limit of a topic.
const RESERVE_BYTES_MIN: u64 = 1 << 20;

/// The retention of one topic. It has an effect from format level 2 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicLimits {
    /// The retention time, if it replaces `fileReservedTime`.
    pub hours: Option<u32>,
    /// The largest total record length in one broker group.
    pub bytes: Option<u64>,
    /// Whether expired messages are deleted although a reader has not read them.
    pub deletes_unread: bool,
}

impl TopicLimits {
    /// The attributes that set the limits.
    pub const KEYS: [&str; 3] = [RESERVE_TIME, RESERVE_BYTES, RESERVE_UNREAD];

    /// Reads the stored attributes of a topic. An invalid value sets no limit.
    pub fn of(stored: &str) -> TopicLimits {
        stored_pairs(stored).fold(TopicLimits::default(), |limits, (key, value)| {
            limits.with(key, value)
        })
    }

    /// Returns whether an attribute sets a limit.
    pub fn is_set_by(key: &str, value: &str) -> bool {
        TopicLimits::default().with(key, value) != TopicLimits::default()
    }

    fn with(mut self, key: &str, value: &str) -> TopicLimits {
        match key {
            RESERVE_TIME => self.hours = value.parse().ok().filter(|hours| *hours > 0),
            RESERVE_BYTES => {
                self.bytes = value
                    .parse()
                    .ok()
                    .filter(|bytes| *bytes >= RESERVE_BYTES_MIN);
            }
            RESERVE_UNREAD => self.deletes_unread = value == "false",
            _ => {}
        }
        self
    }
}

/// Iterates over the stored attributes of a topic, which are comma-separated `+key=value` pairs.
pub fn stored_pairs(stored: &str) -> impl Iterator<Item = (&str, &str)> {
    let parts = stored.split(',');
    parts.filter_map(|part| part.strip_prefix('+')?.split_once('='))
}

/// The kind of object that has an attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// A topic.
    Topic,
    /// A consumer group.
    Group,
}

impl fmt::Display for Scope {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Scope::Topic => "topic",
            Scope::Group => "consumer group",
        })
    }
}

/// The reason why a value is refused. Its text follows `key=value`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AttributeError {
    /// RocketMQ does not know the key either.
    #[error("has an unsupported key: check its spelling")]
    UnknownKey,
    /// The value is not one of these.
    #[error("is not one of {}", .0.join(", "))]
    NotListed(&'static [&'static str]),
    /// The value is no percentage.
    #[error("is not a number from 0 to 100")]
    NoPercentage,
    /// The value is no limit of this description.
    #[error("is neither -1 nor {0}")]
    NoLimit(&'static str),
    /// The value is no list of topics that a consumer group can read.
    #[error("is not a list of topics that a group can consume, separated by ';'")]
    NoTopics,
    /// The value asks for a missing feature.
    #[error("is not supported, because {0}: remove the attribute")]
    Unsupported(&'static str),
}

/// Checks a new value of an attribute.
///
/// # Errors
///
/// Fails if the key or the value is invalid, or if the value asks for a missing feature.
pub fn check(scope: Scope, key: &str, value: &str) -> Result<(), AttributeError> {
    use AttributeError::{NoLimit, NoPercentage, NoTopics, NotListed, UnknownKey, Unsupported};
    let one_of = |values: &'static [&'static str]| match values.contains(&value) {
        true => Ok(()),
        false => Err(NotListed(values)),
    };
    let limit = |what| TopicLimits::is_set_by(key, value).ok_or(NoLimit(what));
    match (scope, key, value) {
        (Scope::Topic, MESSAGE_TYPE, "LITE") => Err(Unsupported(NO_LITE_TOPICS)),
        (Scope::Topic, MESSAGE_TYPE, _) => one_of(MESSAGE_TYPES),
        (Scope::Topic, QUEUE_TYPE, _) => one_of(&["SimpleCQ", "BatchCQ"]),
        (Scope::Topic, CLEANUP_POLICY, "COMPACTION") => Err(Unsupported("there is no compaction")),
        (Scope::Topic, CLEANUP_POLICY, _) => one_of(&["DELETE"]),
        // These values turn the features off.
        (Scope::Topic, RESERVE_TIME | RESERVE_BYTES, "-1")
        | (Scope::Topic, LITE_EXPIRATION, "-1" | "0") => Ok(()),
        (Scope::Topic, RESERVE_TIME, _) => limit("a number of hours from 1 on"),
        (Scope::Topic, RESERVE_BYTES, _) => limit("a number of bytes from 1048576 on"),
        (Scope::Topic, RESERVE_UNREAD, _) => one_of(&["true", "false"]),
        (Scope::Group, PRIORITY_FACTOR, _) => percentage(value).map(drop).ok_or(NoPercentage),
        (Scope::Group, FILTER_CONFLICT, _) => one_of(&["wait", SKIP]),
        (Scope::Group, RELEASE_UNREAD, ALL_TOPICS) => Ok(()),
        (Scope::Group, KEEP_UNREAD | RELEASE_UNREAD, _) => is_topic_list(value).ok_or(NoTopics),
        _ if key.starts_with("lite.") => Err(Unsupported(NO_LITE_TOPICS)),
        _ => Err(UnknownKey),
    }
}

/// Returns whether this key exists here or in RocketMQ.
pub fn is_known(scope: Scope, key: &str) -> bool {
    check(scope, key, Default::default()) != Err(AttributeError::UnknownKey)
}

/// Parses a value of [`PRIORITY_FACTOR`].
pub fn percentage(value: &str) -> Option<u32> {
    value.parse().ok().filter(|percent| *percent <= 100)
}

/// Iterates over the topics in a value of [`KEEP_UNREAD`] or [`RELEASE_UNREAD`].
pub fn topic_list(value: &str) -> impl Iterator<Item = &str> {
    value.split(';').filter(|topic| !topic.is_empty())
}

/// No consumer commits an offset in a topic of pending messages, so it would hold the log for ever.
fn is_topic_list(value: &str) -> bool {
    let is_valid = |topic| names::check_topic(topic).is_ok() && !names::is_pending_topic(topic);
    topic_list(value).next().is_some() && topic_list(value).all(is_valid)
}

/// Returns whether a stored attribute has its documented effect. `BatchCQ` is accepted without an
/// effect, because clients that set it only expect faster batches. The [`TopicLimits`] also need
/// their format level.
pub fn has_effect(scope: Scope, key: &str, value: &str) -> bool {
    check(scope, key, value).is_ok() && (key, value) != (QUEUE_TYPE, "BatchCQ")
}

#[cfg(test)]
mod tests {
    use super::Scope::{Group, Topic};
    use super::*;

    #[test]
    fn a_value_works_or_is_refused_or_has_no_effect() {
        // The last column is whether the value has an effect, or a part of its refusal.
        for (scope, attribute, expected) in [
            (Topic, "message.type=FIFO", Ok(true)),
            (Topic, "message.type=X", Err("not one of")),
            (Topic, "message.type=LITE", Err("lite topics")),
            (Topic, "queue.type=SimpleCQ", Ok(true)),
            (Topic, "queue.type=BatchCQ", Ok(false)),
            (Topic, "cleanup.policy=DELETE", Ok(true)),
            (Topic, "cleanup.policy=COMPACTION", Err("compaction")),
            (Topic, "reserve.time=-1", Ok(true)),
            (Topic, "reserve.time=8760", Ok(true)),
            (Topic, "reserve.time=0", Err("hours")),
            (Topic, "reserve.bytes=1048576", Ok(true)),
            (Topic, "reserve.bytes=50", Err("bytes")),
            (Topic, "reserve.unread=no", Err("true, false")),
            (Topic, "lite.topic.expiration=0", Ok(true)),
            (Topic, "lite.topic.expiration=10", Err("lite topics")),
            (Group, "priority.factor=0", Ok(true)),
            (Group, "priority.factor=101", Err("from 0 to 100")),
            (Group, "keep.unread=a;%DLQ%b", Ok(true)),
            (Group, "keep.unread=a,b", Err("separated by ';'")),
            (Group, "release.unread=*", Ok(true)),
            (Group, "filter.conflict=skip", Ok(true)),
            (Group, "filter.conflict=true", Err("wait, skip")),
            (Group, "keep.unread=*", Err("list of topics")),
            (Group, "keep.unread=", Err("list of topics")),
            (Group, "keep.unread=SCHEDULE_TOPIC_XXXX", Err("can consume")),
            (Group, "lite.bind.topic=t", Err("lite topics")),
            (Group, "no.such.key=1", Err("unsupported key")),
            (Group, "message.type=FIFO", Err("unsupported key")),
        ] {
            let (key, value) = attribute.split_once('=').unwrap();
            match (check(scope, key, value), expected) {
                (Ok(()), Ok(_)) => {}
                (Err(why), Err(part)) => assert!(why.to_string().contains(part), "{why}"),
                other => panic!("{attribute}: {other:?}"),
            }
            assert_eq!(has_effect(scope, key, value), expected == Ok(true));
        }
    }
}
