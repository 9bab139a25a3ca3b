//! Validation of topic and group names, reserved names, and the names of retry and dead-letter
//! topics.

/// Maximum length of a topic name, in characters.
pub const TOPIC_CHARS_MAX: usize = 127;
/// Maximum length in characters of the name of a retry or dead-letter topic.
pub const RETRY_TOPIC_CHARS_MAX: usize = 255;
/// Maximum length in characters of a group name. With the retry prefix, the name is still a valid
/// topic name.
pub const GROUP_CHARS_MAX: usize = 120;
/// Maximum number of read or write queues of a topic.
pub const QUEUES_MAX: i32 = 16 * 1024;

/// The region that the broker reports in responses and message properties.
pub const REGION: &str = "DefaultRegion";

const RETRY_PREFIX: &str = "%RETRY%";
const DLQ_PREFIX: &str = "%DLQ%";
const LMQ_PREFIX: &str = "%LMQ%";
/// Separates the group from the topic in the name of a POP retry topic. No valid name contains it.
const POP_RETRY_SEPARATOR: char = '+';

/// The template from which automatically created topics inherit their settings.
pub const AUTO_CREATE_TOPIC: &str = "TBW102";
/// The default topic of RocketMQ's benchmark tools.
pub const BENCHMARK_TOPIC: &str = "BenchmarkTest";
/// RocketMQ's topic for broker self-tests.
pub const SELF_TEST_TOPIC: &str = "SELF_TEST_TOPIC";
/// RocketMQ's topic for events about corrected consumer offsets.
pub const OFFSET_MOVED_TOPIC: &str = "OFFSET_MOVED_EVENT";
/// The system topic of delayed messages. Queue `n` holds delay level `n + 1`.
pub const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
/// The system topic of timer messages, which has one queue.
pub const TIMER_TOPIC: &str = "rmq_sys_wheel_timer";
/// The topic that receives pending messages whose destination topic was deleted.
pub const DELETED_BEFORE_DELIVERY: &str = "rmq_sys_TOPIC_DELETED_BEFORE_DELIVERY";
/// Separates the broker name from the node name in the name of a write front: `broker-a-front-n0`.
pub const FRONT: &str = "-front-";
/// The default topic of message traces.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
/// The system topic of half messages.
pub const TRANSACTION_HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
/// RocketMQ's topic of transaction outcomes. The name is reserved, but the topic is not used.
pub const TRANSACTION_OP_TOPIC: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
/// The topic that receives half messages whose transactions were never resolved.
pub const TRANSACTION_GIVEN_UP_TOPIC: &str = "TRANS_CHECK_MAX_TIME_TOPIC";
/// The system group whose dead letters are the abandoned transactions.
pub const TRANSACTION_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// The dead-letter topic of [`TRANSACTION_GROUP`].
pub const TRANSACTION_DLQ_TOPIC: &str = "%DLQ%CID_RMQ_SYS_TRANS";
/// RocketMQ's consumer group for tools. No offsets are committed for it.
pub const TOOLS_GROUP: &str = "TOOLS_CONSUMER";

/// Topics to which clients may not send.
const NOT_SENDABLE: [&str; 8] = [
    TIMER_TOPIC,
    SCHEDULE_TOPIC,
    DELETED_BEFORE_DELIVERY,
    TRANSACTION_HALF_TOPIC,
    TRANSACTION_OP_TOPIC,
    TRANSACTION_GIVEN_UP_TOPIC,
    SELF_TEST_TOPIC,
    OFFSET_MOVED_TOPIC,
];

/// System topics whose names do not depend on the configuration.
const SYSTEM: [&str; 9] = [
    AUTO_CREATE_TOPIC,
    SCHEDULE_TOPIC,
    BENCHMARK_TOPIC,
    TRANSACTION_HALF_TOPIC,
    TRANSACTION_OP_TOPIC,
    TRANSACTION_GIVEN_UP_TOPIC,
    TRACE_TOPIC,
    SELF_TEST_TOPIC,
    OFFSET_MOVED_TOPIC,
];
const SYSTEM_PREFIX: &str = "rmq_sys_";

/// Groups that exist without having been created.
const SYSTEM_GROUPS: [&str; 8] = [
    TOOLS_GROUP,
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PULL",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
    TRANSACTION_GROUP,
];

/// Maximum number of characters of an invalid name that a remark quotes.
const QUOTED_CHARS_MAX: usize = 512;

/// An invalid topic or group name. The messages match RocketMQ's, and the client gets
/// `INVALID_PARAMETER`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty or only white space.
    #[error("The specified {kind} is blank.")]
    Blank {
        /// The kind of name: `"topic"` or `"group"`.
        kind: &'static str,
    },
    #[error(
        "The specified {kind}: {name}, contains illegal characters, allowing only \
         ^[%|a-zA-Z0-9_-]+$"
    )]
    /// The name contains a character that is not allowed.
    Characters {
        /// The kind of name: `"topic"` or `"group"`.
        kind: &'static str,
        /// The start of the invalid name.
        name: String,
    },
    /// The name is too long.
    #[error("The specified {kind}: {name}, is longer than {kind} max length: {chars_max}")]
    TooLong {
        /// The kind of name: `"topic"` or `"group"`.
        kind: &'static str,
        /// The start of the invalid name.
        name: String,
        /// The maximum length of the name, in characters.
        chars_max: usize,
    },
}

/// Validates a topic name.
///
/// # Errors
///
/// Fails if the name is blank, too long, or has a character outside `[%|a-zA-Z0-9_-]`.
pub fn check_topic(topic: &str) -> Result<(), NameError> {
    let chars_max = if is_retry_topic(topic) || is_dlq_topic(topic) {
        RETRY_TOPIC_CHARS_MAX
    } else {
        TOPIC_CHARS_MAX
    };
    check("topic", topic, chars_max)
}

/// Validates the name of a consumer or producer group.
///
/// # Errors
///
/// Fails if the name is blank, too long, or has a character outside `[%|a-zA-Z0-9_-]`.
pub fn check_group(group: &str) -> Result<(), NameError> {
    check("group", group, GROUP_CHARS_MAX)
}

fn check(kind: &'static str, name: &str, chars_max: usize) -> Result<(), NameError> {
    if name.trim().is_empty() {
        return Err(NameError::Blank { kind });
    }
    let quoted = || name.chars().take(QUOTED_CHARS_MAX).collect();
    let allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'%' | b'|' | b'_' | b'-');
    if !name.bytes().all(allowed) {
        return Err(NameError::Characters {
            kind,
            name: quoted(),
        });
    }
    if name.len() > chars_max {
        return Err(NameError::TooLong {
            kind,
            name: quoted(),
            chars_max,
        });
    }
    Ok(())
}

/// Returns the name of a group's retry topic.
pub fn retry_topic(group: &str) -> String {
    format!("{RETRY_PREFIX}{group}")
}

/// Returns the name of the topic that holds the POP retries of one group and topic. The form is
/// that of RocketMQ's `KeyBuilder.buildPopRetryTopicV2`.
pub fn pop_retry_topic(group: &str, topic: &str) -> String {
    format!("{RETRY_PREFIX}{group}{POP_RETRY_SEPARATOR}{topic}")
}

/// Returns the topic whose retries `topic` holds, if `topic` is a POP retry topic.
pub fn pop_retry_origin(topic: &str) -> Option<&str> {
    retry_owner(topic)?.1
}

/// Returns the group of a retry topic and, for a POP retry topic, the topic whose retries it holds.
pub fn retry_owner(topic: &str) -> Option<(&str, Option<&str>)> {
    let names = topic.strip_prefix(RETRY_PREFIX)?;
    Some(match names.split_once(POP_RETRY_SEPARATOR) {
        Some((group, origin)) => (group, Some(origin)),
        None => (names, None),
    })
}

/// Returns the name under which remoting clients see a POP retry topic: `%RETRY%group_topic`, the
/// only form that all 5.x clients understand. It has the same length as the stored name.
pub fn pop_retry_alias(topic: &str) -> String {
    topic.replace(POP_RETRY_SEPARATOR, "_")
}

/// Returns the POP retry topic that `alias` denotes for `group`, if any. An alias is ambiguous
/// without its group.
pub fn resolve_pop_retry_alias(group: &str, alias: &str) -> Option<String> {
    let rest = alias.strip_prefix(RETRY_PREFIX)?.strip_prefix(group)?;
    Some(pop_retry_topic(group, rest.strip_prefix('_')?))
}

/// Returns the name of a group's dead-letter topic.
pub fn dlq_topic(group: &str) -> String {
    format!("{DLQ_PREFIX}{group}")
}

/// Returns the group of a dead-letter topic, or `None` for any other topic.
pub fn dlq_owner(topic: &str) -> Option<&str> {
    topic.strip_prefix(DLQ_PREFIX)
}

/// Returns the name of a cluster's topic for reply messages.
pub fn reply_topic(cluster: &str) -> String {
    format!("{cluster}_REPLY_TOPIC")
}

/// Returns whether `topic` is a group's retry topic.
pub fn is_retry_topic(topic: &str) -> bool {
    topic.starts_with(RETRY_PREFIX)
}

/// Returns whether `topic` is a group's dead-letter topic.
pub fn is_dlq_topic(topic: &str) -> bool {
    topic.starts_with(DLQ_PREFIX)
}

/// Returns whether `topic` holds pending messages: delayed, timer or half messages.
pub fn is_pending_topic(topic: &str) -> bool {
    matches!(topic, SCHEDULE_TOPIC | TIMER_TOPIC | TRANSACTION_HALF_TOPIC)
}

/// Returns whether `topic` is a system topic that stores messages which were sent to other topics.
pub fn holds_other_topics(topic: &str) -> bool {
    is_pending_topic(topic)
        || [
            TRANSACTION_GIVEN_UP_TOPIC,
            TRANSACTION_DLQ_TOPIC,
            DELETED_BEFORE_DELIVERY,
        ]
        .contains(&topic)
}

/// Returns the group that a retry or dead-letter topic belongs to.
pub fn group_of(topic: &str) -> Option<&str> {
    topic
        .strip_prefix(RETRY_PREFIX)
        .or_else(|| topic.strip_prefix(DLQ_PREFIX))
}

/// Returns the remark of a request for a topic that does not exist.
pub fn missing_topic_remark(topic: &str) -> String {
    match topic.starts_with(LMQ_PREFIX) {
        true => format!("topic[{topic}] not exist: light message queues (LMQ) are not supported"),
        false => format!("topic[{topic}] not exist, apply first please!"),
    }
}

/// Returns whether sends to `topic` are rejected with `NO_PERMISSION`.
pub fn is_not_sendable(topic: &str) -> bool {
    NOT_SENDABLE.contains(&topic) || topic == TRANSACTION_DLQ_TOPIC
}

/// Returns RocketMQ's remark for a send to a forbidden topic.
pub fn forbidden_remark(topic: &str) -> String {
    format!("Sending message to topic[{topic}] is forbidden.")
}

/// Returns whether `topic` has a reserved name. This omits the system topics whose names depend on
/// the configuration: those named after the cluster and the broker, and the reply topic.
pub fn is_system_topic(topic: &str) -> bool {
    has_system_prefix(topic) || SYSTEM.contains(&topic)
}

/// Returns whether `topic` starts with `rmq_sys_`. Only the broker creates such topics.
pub fn has_system_prefix(topic: &str) -> bool {
    topic.starts_with(SYSTEM_PREFIX)
}

/// Returns RocketMQ's remark for an attempt to create or delete a system topic.
pub fn system_topic_remark(topic: &str) -> String {
    format!("The topic[{topic}] is conflict with system topic.")
}

/// Returns whether `group` is a system group, which exists without having been created.
pub fn is_system_group(group: &str) -> bool {
    SYSTEM_GROUPS.contains(&group)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remark(topic: &str) -> String {
        check_topic(topic).unwrap_err().to_string()
    }

    #[test]
    fn name_errors_match_rocketmq() {
        assert_eq!(remark(""), "The specified topic is blank.");
        assert_eq!(remark(" \t"), "The specified topic is blank.");
        assert_eq!(
            remark("bad topic!"),
            "The specified topic: bad topic!, contains illegal characters, allowing only \
             ^[%|a-zA-Z0-9_-]+$"
        );
        let long = "t".repeat(128);
        assert_eq!(
            remark(&long),
            format!("The specified topic: {long}, is longer than topic max length: 127")
        );
        assert_eq!(
            check_group("bad group!").unwrap_err().to_string(),
            "The specified group: bad group!, contains illegal characters, allowing only \
             ^[%|a-zA-Z0-9_-]+$"
        );
        let long = "g".repeat(121);
        assert_eq!(
            check_group(&long).unwrap_err().to_string(),
            format!("The specified group: {long}, is longer than group max length: 120")
        );
    }

    #[test]
    fn the_longest_names_are_allowed() {
        assert_eq!(check_topic(&"t".repeat(127)), Ok(()));
        assert_eq!(check_group(&"g".repeat(120)), Ok(()));
        assert_eq!(check_topic(&retry_topic(&"g".repeat(248))), Ok(()));
        assert!(check_topic(&retry_topic(&"g".repeat(249))).is_err());
        assert_eq!(check_topic("%RETRY%a|b_c-D9"), Ok(()));
    }

    #[test]
    fn an_invalid_name_is_truncated_in_the_error() {
        let text = remark(&"ü".repeat(100_000));
        assert!(text.len() < 2000, "{}", text.len());
    }

    #[test]
    fn retry_and_dead_letter_topics_lead_back_to_their_group() {
        assert_eq!(retry_topic("g"), "%RETRY%g");
        assert_eq!(dlq_topic("g"), "%DLQ%g");
        assert_eq!(group_of("%RETRY%g"), Some("g"));
        assert_eq!(group_of("%DLQ%g"), Some("g"));
        assert_eq!(group_of("g"), None);
        assert!(is_retry_topic("%RETRY%g") && !is_retry_topic("%DLQ%g"));
        assert!(is_dlq_topic("%DLQ%g") && !is_dlq_topic("%RETRY%g"));
    }

    #[test]
    fn pop_retry_topics_with_the_same_alias_stay_distinct() {
        for (group, topic) in [("a_b", "c"), ("a", "b_c")] {
            let stored = pop_retry_topic(group, topic);
            assert_eq!(pop_retry_origin(&stored), Some(topic));
            assert_eq!(pop_retry_alias(&stored), "%RETRY%a_b_c");
            assert!(check_topic(&stored).is_err(), "clients cannot create it");
            assert_eq!(resolve_pop_retry_alias(group, "%RETRY%a_b_c"), Some(stored));
        }
        assert_eq!(pop_retry_origin("%RETRY%a"), None);
        assert_eq!(resolve_pop_retry_alias("a", "%RETRY%ab_c"), None);
        let longest = pop_retry_topic(&"g".repeat(GROUP_CHARS_MAX), &"t".repeat(TOPIC_CHARS_MAX));
        assert_eq!(longest.len(), RETRY_TOPIC_CHARS_MAX);
    }

    #[test]
    fn reserved_topics_are_known() {
        // As in RocketMQ, TBW102 is a system topic that accepts sends.
        assert!(is_system_topic("TBW102") && !is_not_sendable("TBW102"));
        for topic in NOT_SENDABLE {
            assert!(is_system_topic(topic), "{topic}");
        }
        assert!(is_system_topic("rmq_sys_anything"));
        assert!(!is_system_topic("orders") && !is_not_sendable("orders"));
        assert_eq!(
            forbidden_remark("SELF_TEST_TOPIC"),
            "Sending message to topic[SELF_TEST_TOPIC] is forbidden."
        );
    }
}
