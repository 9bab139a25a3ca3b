//! Admission rules for RocketMQ's system properties (`MessageConst`). `docs/reference/protocol.md`
//! lists all of them.
//!
//! A record holds at most [`PROPERTIES_BYTES_MAX`] bytes of properties, and a message gains
//! properties when it is checked, popped, retried or dead-lettered. A send is therefore accepted
//! only if its properties still fit with every property of [`RESERVED`] at its maximum length.
//! Setting such a property uses up space that was already counted. Every later copy of an accepted
//! message thus passes the same check, including a copy that a consumer sends to its retry topic.

use quorumlog_api::{Cause, Failure};
use quorumlog_protocol::message::{PROPERTIES_BYTES_MAX, Properties, TOPIC_BYTES_MAX, property};
use quorumlog_protocol::names::{GROUP_CHARS_MAX, REGION, TOPIC_CHARS_MAX};

/// `sysFlag` bit: the body is a batch that is stored as one record (`INNER_BATCH_FLAG`).
const SYS_FLAG_INNER_BATCH: i32 = 1 << 7;

/// Maximum lengths of property values, in bytes.
const INT_BYTES: usize = "-2147483648".len();
const LONG_BYTES: usize = "-9223372036854775808".len();
const BOOLEAN_BYTES: usize = "false".len();
const ID_BYTES: usize = 64;
/// A receipt consists of seven numbers and the broker name.
const RECEIPT_BYTES: usize = 7 * (LONG_BYTES + 1) + TOPIC_CHARS_MAX;

/// The properties that the broker or a consumer can set on a stored message, with the maximum
/// length of each value.
const RESERVED: &[(&str, usize)] = &[
    (property::UNIQ_KEY, ID_BYTES),
    (property::MSG_REGION, REGION.len()),
    (property::CLUSTER, TOPIC_CHARS_MAX),
    (property::TRACE_ON, BOOLEAN_BYTES),
    (property::WAIT, BOOLEAN_BYTES),
    (property::DELAY, INT_BYTES),
    (property::DELAY_START_MS, LONG_BYTES),
    (property::REAL_TOPIC, TOPIC_BYTES_MAX),
    (property::REAL_QID, INT_BYTES),
    (property::RETRY_TOPIC, TOPIC_BYTES_MAX),
    (property::ORIGIN_MESSAGE_ID, ID_BYTES),
    (property::DLQ_ORIGIN_TOPIC, TOPIC_BYTES_MAX),
    (property::DLQ_ORIGIN_MESSAGE_ID, ID_BYTES),
    (property::TRANSACTION_CHECK_TIMES, INT_BYTES),
    (property::POP_CK, RECEIPT_BYTES),
    (property::MAX_OFFSET, LONG_BYTES),
    ("MIN_OFFSET", LONG_BYTES),
    (property::FIRST_POP_TIME, LONG_BYTES),
    ("ORIGIN_GROUP", GROUP_CHARS_MAX),
    ("CONSUME_START_TIME", LONG_BYTES),
    ("RECONSUME_TIME", INT_BYTES),
    ("MAX_RECONSUME_TIMES", INT_BYTES),
];

/// The space that a message without any property of [`RESERVED`] must leave free, in bytes.
const RESERVED_BYTES: usize = {
    let (mut sum, mut at) = (0, 0);
    while at < RESERVED.len() {
        sum += encoded_len(RESERVED[at].0, RESERVED[at].1);
        at += 1;
    }
    sum
};

/// Returns the length of a property with its two separators.
const fn encoded_len(name: &str, value_bytes: usize) -> usize {
    name.len() + value_bytes + 2
}

/// Returns the missing feature that a property requests, or `None` if the property is accepted.
pub(crate) fn missing_feature(name: &str) -> Option<&'static str> {
    match name {
        "__LITE_TOPIC" => Some("lite topics"),
        "INNER_MULTI_DISPATCH" => Some("light message queues (LMQ)"),
        "INNER_NUM" => Some("inner batches"),
        _ => None,
    }
}

/// Rejects a message that requests a missing feature, through its `sysFlag` or through the property
/// named `unsupported`. Storing the message would silently ignore the request.
pub(crate) fn check_supported(unsupported: Option<&str>, sys_flag: i32) -> Result<(), Failure> {
    let remark = match unsupported.and_then(|name| Some((name, missing_feature(name)?))) {
        Some((name, feature)) => format!("{feature} are not supported: remove the property {name}"),
        None if sys_flag & SYS_FLAG_INNER_BATCH != 0 => {
            "inner batches are not supported: clear bit 128 of sysFlag".to_string()
        }
        None => return Ok(()),
    };
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Checks that the properties to store leave room for those that the message can gain later.
pub(crate) fn check_reserve(properties: &[u8]) -> Result<(), Failure> {
    if properties.len() + RESERVED_BYTES < PROPERTIES_BYTES_MAX {
        return Ok(());
    }
    let unused = |&(name, max): &(&str, usize)| match Properties(properties).value(name) {
        Some(value) => max.saturating_sub(value.len()),
        None => encoded_len(name, max),
    };
    // A copy gains the final separator if the client omitted it.
    let separator = usize::from(!properties.ends_with(b"\x02"));
    let reserve = RESERVED.iter().map(unused).sum::<usize>() + separator;
    if properties.len() + reserve <= PROPERTIES_BYTES_MAX {
        return Ok(());
    }
    let remark = format!(
        "the message is illegal: msg properties length limit {PROPERTIES_BYTES_MAX}B, but they \
         have {}B and retries need {reserve}B more: move data from the properties to the body",
        properties.len()
    );
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Returns the value of a reserved property, or `None` if it is absent or longer than its reserved
/// space. Only such a value may be copied into another reserved property of the same length.
pub(crate) fn reserved_value<'a>(properties: Properties<'a>, name: &str) -> Option<&'a str> {
    let (_, max) = RESERVED.iter().find(|(reserved, _)| *reserved == name)?;
    properties.value(name).filter(|value| value.len() <= *max)
}

#[cfg(test)]
mod tests {
    use quorumlog_protocol::message::push_property;

    use super::*;

    /// The names in `MessageConst` of RocketMQ 5.5.0.
    const ALL: &str = "KEYS TAGS WAIT DELAY RETRY_TOPIC ORIGIN_GROUP REAL_TOPIC REAL_QID TRAN_MSG \
         PGROUP \
         MIN_OFFSET MAX_OFFSET BUYER_ID ORIGIN_MESSAGE_ID TRANSFER_FLAG CORRECTION_FLAG MQ2_FLAG \
         RECONSUME_TIME MSG_REGION TRACE_ON UNIQ_KEY TRANS_OFFSET EXTEND_UNIQ_INFO \
         MAX_RECONSUME_TIMES CONSUME_START_TIME _SYS_MSG_PRIORITY_ INNER_NUM INNER_BASE DUP_INFO \
         CHECK_IMMUNITY_TIME_IN_SECONDS TRAN_PREPARED_QUEUE_OFFSET __transactionId__ \
         TRANSACTION_CHECK_TIMES INSTANCE_ID CORRELATION_ID REPLY_TO_CLIENT TTL ARRIVE_TIME \
         PUSH_REPLY_TIME CLUSTER MSG_TYPE POP_CK POP_CK_OFFSET 1ST_POP_TIME __SHARDINGKEY \
         __LITE_TOPIC PROPERTY_FORWARD_QUEUE_ID REDIRECT INNER_MULTI_DISPATCH \
         INNER_MULTI_QUEUE_OFFSET TRACE_CONTEXT TIMER_DELAY_SEC TIMER_DELIVER_MS __BORNHOST \
         BORN_TIMESTAMP __RMQ.TRANSIENT.TOPIC_SYS_FLAG __RMQ.TRANSIENT.GROUP_SYS_FLAG \
         TIMER_ENQUEUE_MS TIMER_DEQUEUE_MS TIMER_ROLL_TIMES TIMER_OUT_MS TIMER_DEL_UNIQKEY \
         TIMER_DELAY_LEVEL TIMER_DELAY_MS TIMER_ROLL_LABEL __CRC32# DLQ_ORIGIN_TOPIC \
         DLQ_ORIGIN_MESSAGE_ID";

    #[test]
    fn every_system_property_is_documented_with_its_treatment() {
        let page = include_str!("../../../../../docs/reference/protocol.md");
        let (_, table) = page.split_once("### System properties").unwrap();
        let rows = table.lines().take_while(|line| !line.starts_with('#'));
        let rows: Vec<_> = rows.filter_map(|row| row.split_once(" | ")).collect();
        for name in ALL.split(' ') {
            let quoted = format!("`{name}`");
            let row = rows.iter().find(|(names, _)| names.contains(&quoted));
            let (_, treatment) = row.unwrap_or_else(|| panic!("{name} has no row"));
            let is_rejected = missing_feature(name).is_some();
            assert_eq!(treatment.starts_with("Rejected"), is_rejected, "{name}");
        }
    }

    fn padded(bytes: usize) -> Vec<u8> {
        let mut properties = Vec::new();
        push_property(&mut properties, "p", &"x".repeat(bytes - 3));
        properties
    }

    #[test]
    fn the_largest_accepted_message_can_gain_every_reserved_property() {
        let largest = PROPERTIES_BYTES_MAX - RESERVED_BYTES;
        assert!(
            largest >= 30_000,
            "docs/reference/protocol.md promises 30,000 bytes"
        );
        assert!(check_reserve(&padded(largest + 1)).is_err());
        assert!(check_reserve(&padded(largest + 1)[..largest]).is_err());
        let mut properties = padded(largest);
        for &(name, max) in RESERVED {
            assert_eq!(check_reserve(&properties), Ok(()), "before {name}");
            push_property(&mut properties, name, &"9".repeat(max));
        }
        assert_eq!(check_reserve(&properties), Ok(()));
        assert_eq!(properties.len(), PROPERTIES_BYTES_MAX);
    }

    #[test]
    fn an_oversized_reserved_property_does_not_use_the_space_of_the_others() {
        let mut properties = Vec::new();
        push_property(&mut properties, property::RETRY_TOPIC, &"t".repeat(32_000));
        assert!(check_reserve(&properties).is_err());
        let value = reserved_value(Properties(&properties), property::RETRY_TOPIC);
        assert_eq!(value, None);
    }
}
