//! The destination and the properties of a resent dead letter. Pure functions without state or I/O.
//!
//! The copy goes to a retry topic, because other groups also read the original topic. Not every
//! consumer reads a retry topic, so a resend needs evidence that the group does.

use quorumlog_protocol::body::{ConsumeType, ConsumerData, MessageModel};
use quorumlog_protocol::message::{Properties, property, push_property};
use quorumlog_protocol::names;
use quorumlog_store::state::popped::groups::Consumption;

use crate::handlers::context::system_properties::reserved_value;

/// The reason why a dead letter cannot be resent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the consumer group does not exist. Start its consumers first")]
    NoGroup,
    #[error("the message does not record its original topic. Purge it, or select other messages")]
    NoOrigin,
    #[error("the topic of the transaction was deleted. Create it again, or purge the message")]
    NoTopic,
    #[error(
        "the group consumes in order, and a resent message arrives after later messages. Add \
         --out-of-order if the application tolerates that"
    )]
    Orderly,
    #[error(
        "no consumer of the group is known to read the retries of this topic. Start its push or \
         POP consumers first. Lite pull and broadcasting consumers read no retries, and must \
         subscribe to the dead-letter topic instead"
    )]
    NoReader,
    #[error(
        "the running consumers do not subscribe to this topic, and may discard its messages. \
         Subscribe to it, or select other messages with --topic"
    )]
    NotSubscribed,
    #[error("{0} cannot be read. Give that topic a queue and the read permission")]
    Unreadable(String),
}

/// The evidence of the way in which a group consumes one topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Readers {
    /// `None` if the group has never popped the topic.
    pub consumption: Option<Consumption>,
    /// The result of [`subscribes_to_retries`], or `None` if no consumer is connected.
    pub subscribes: Option<bool>,
    /// Whether the group has an offset in `%RETRY%group`.
    pub has_retry_offset: bool,
}

/// Returns whether connected consumers read `%RETRY%group`, or `None` if that is not known yet.
pub(super) fn subscribes_to_retries(consumers: &ConsumerData) -> Option<bool> {
    if consumers.message_model == MessageModel::Broadcasting {
        return Some(false);
    }
    // A pull consumer with assigned queues never has a subscription.
    let all = &consumers.subscriptions;
    let is_known = !all.is_empty() || consumers.consume_type == ConsumeType::Actively;
    let retry = names::retry_topic(&consumers.group);
    is_known.then(|| all.iter().any(|wanted| wanted.topic == retry))
}

/// Returns whether connected consumers are known to have no subscription to `origin`. A client with
/// one handler for each topic commits such a retry without delivering it.
pub(super) fn lacks_subscription(consumers: &ConsumerData, origin: &str) -> bool {
    // An orderly consumer records the origin without its namespace.
    let is_origin = |topic: &str| {
        topic == origin
            || topic
                .split_once('%')
                .is_some_and(|(_, name)| name == origin)
    };
    let all = &consumers.subscriptions;
    !all.is_empty() && !all.iter().any(|wanted| is_origin(&wanted.topic))
}

/// Returns the topic from which `group` received a dead letter with these properties.
///
/// An imported dead letter can name the POP retry topic instead, because RocketMQ's
/// `PopReviveService` does not record the origin of a retry.
pub(super) fn origin_of<'a>(group: &str, properties: Properties<'a>) -> Option<&'a str> {
    let topic = reserved_value(properties, property::RETRY_TOPIC)?;
    match topic.strip_prefix(&names::retry_topic(group)) {
        Some(rest) => rest.strip_prefix(['_', '+']),
        None => Some(topic),
    }
}

/// Returns the retry topic in which `group` receives a message of the topic `origin`, if any.
pub(super) fn retry_topic(group: &str, origin: &str, readers: Readers) -> Option<String> {
    let has_pulled_retries = match readers.consumption {
        Some(Consumption::Pop) => return Some(names::pop_retry_topic(group, origin)),
        Some(Consumption::Pull) => false,
        Some(Consumption::PullWithRetries) => true,
        None => readers.has_retry_offset,
    };
    let pulls_retries = readers.subscribes.unwrap_or(has_pulled_retries);
    pulls_retries.then(|| names::retry_topic(group))
}

/// Returns the properties of a dead letter without those that describe its failed deliveries.
pub(super) fn fresh_properties(old: Properties<'_>, origin: &str) -> Vec<u8> {
    const REMOVED: [&str; 8] = [
        property::DELAY,
        property::DLQ_ORIGIN_TOPIC,
        property::DLQ_ORIGIN_MESSAGE_ID,
        property::FIRST_POP_TIME,
        property::POP_CK,
        "CONSUME_START_TIME",
        "MAX_RECONSUME_TIMES",
        "RECONSUME_TIME",
    ];
    let mut properties = Vec::with_capacity(old.0.len());
    for (name, value) in old.iter().filter(|(name, _)| !REMOVED.contains(name)) {
        let is_origin = name == property::RETRY_TOPIC;
        push_property(
            &mut properties,
            name,
            if is_origin { origin } else { value },
        );
    }
    properties
}

#[cfg(test)]
mod tests {
    use quorumlog_protocol::body::Subscription;

    use super::Consumption::{Pop, Pull, PullWithRetries};
    use super::*;

    #[test]
    fn a_dead_letter_goes_only_to_a_topic_that_the_group_reads() {
        let (popped, pulled) = (Some("%RETRY%g+t"), Some("%RETRY%g"));
        for (consumption, subscribes, has_retry_offset, expected) in [
            (Some(Pop), None, false, popped),
            (Some(Pop), Some(false), true, popped),
            (Some(Pull), None, true, None),
            (Some(Pull), Some(true), false, pulled),
            (Some(PullWithRetries), None, false, pulled),
            (Some(PullWithRetries), Some(false), true, None),
            (None, Some(true), false, pulled),
            (None, None, true, pulled),
            (None, Some(false), true, None),
            (None, None, false, None),
        ] {
            let readers = Readers {
                consumption,
                subscribes,
                has_retry_offset,
            };
            let topic = retry_topic("g", "t", readers);
            assert_eq!(topic.as_deref(), expected, "{readers:?}");
        }
    }

    #[test]
    fn lite_pull_and_broadcasting_consumers_read_no_retries() {
        use ConsumeType::{Actively, Passively};
        use MessageModel::{Broadcasting, Clustering};
        for (consume_type, message_model, topics, expected) in [
            (Passively, Clustering, "t %RETRY%g", Some(true)),
            (Passively, Clustering, "", None),
            (Passively, Broadcasting, "t %RETRY%g", Some(false)),
            (Actively, Clustering, "t", Some(false)),
            (Actively, Clustering, "", Some(false)),
        ] {
            let subscription = |topic: &str| Subscription {
                topic: topic.into(),
                ..Subscription::default()
            };
            let consumers = ConsumerData {
                group: "g".into(),
                consume_type,
                message_model,
                subscriptions: topics.split_whitespace().map(subscription).collect(),
                ..ConsumerData::default()
            };
            assert_eq!(subscribes_to_retries(&consumers), expected, "{consumers:?}");
        }
    }
}
