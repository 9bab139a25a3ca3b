//! The queue of a message with a priority. Pure functions without state or I/O.
//!
//! The queues of a priority topic are its levels, as in RocketMQ's `SendMessageProcessor`.
//! `pop::priority` delivers the highest level first.

use quorumlog_api::{Cause, Failure};
use quorumlog_protocol::message::{BatchItem, Properties, property};
use quorumlog_protocol::names;
use quorumlog_store::TopicConfig;

use crate::handlers::context::attributes::is_priority;
use crate::handlers::context::errors::truncate_for_remark;

/// Returns the queue that the value of a message's priority property selects, if any.
///
/// # Errors
///
/// Fails if the priority is invalid, or would have no effect in `topic`.
pub(super) fn level(priority: Option<&str>, topic: &TopicConfig) -> Result<Option<i32>, Failure> {
    // A consumer keeps all properties when it sends a failed message to its retry topic.
    let Some(text) = priority.filter(|_| names::group_of(&topic.name).is_none()) else {
        return Ok(None);
    };
    let name = property::PRIORITY;
    if !is_priority(&topic.attributes) {
        return Err(Cause::WrongMessageType.refusal(format!(
            "topic {} is not a priority topic: remove the priority ({name}), or give the topic \
             the attribute message.type=PRIORITY",
            topic.name
        )));
    }
    let Ok(priority @ 0..) = text.parse::<i32>() else {
        let text = truncate_for_remark(text);
        let remark = format!("the priority ({name}) must be a number from 0 on, but is {text:?}");
        return Err(Cause::IllegalMessage.refusal(remark));
    };
    // An import or an earlier release can have created more write queues than read queues.
    let levels = match topic.read_queues {
        0 => topic.write_queues,
        read_queues => topic.write_queues.min(read_queues),
    };
    Ok(Some(priority.min(levels as i32 - 1)))
}

/// Like [`level`], for all messages of a batch. A batch is stored in one queue, so they must agree.
pub(super) fn level_of_batch(
    items: &[BatchItem<'_>],
    topic: &TopicConfig,
) -> Result<Option<i32>, Failure> {
    let of =
        |item: &BatchItem<'_>| level(Properties(item.properties).value(property::PRIORITY), topic);
    let mut levels = items.iter().map(of).collect::<Result<Vec<_>, _>>()?;
    levels.dedup();
    match levels[..] {
        [common] => Ok(common),
        _ => Err(Cause::IllegalMessage.refusal(
            "the messages of a batch must have the same priority: send one batch for each priority",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_urgent_message_gets_a_queue_that_consumers_read() {
        let topic = TopicConfig {
            read_queues: 2,
            attributes: "+message.type=PRIORITY".into(),
            ..TopicConfig::plain("t", 4, 6)
        };
        assert_eq!(level(Some("3"), &topic), Ok(Some(1)));
    }

    #[test]
    fn a_priority_selects_a_queue_only_in_a_priority_topic() {
        const RANKED: &str = "+message.type=PRIORITY";
        for (name, attributes, priority, expected) in [
            ("t", RANKED, None, Ok(None)),
            ("t", RANKED, Some("0"), Ok(Some(0))),
            ("t", RANKED, Some("2"), Ok(Some(2))),
            ("t", RANKED, Some("2147483647"), Ok(Some(3))),
            ("t", RANKED, Some("-1"), Err(Cause::IllegalMessage)),
            ("t", RANKED, Some("high"), Err(Cause::IllegalMessage)),
            ("t", "", Some("1"), Err(Cause::WrongMessageType)),
            (
                "t",
                "+message.type=MIXED",
                Some("1"),
                Err(Cause::WrongMessageType),
            ),
            ("%RETRY%g", "", Some("1"), Ok(None)),
            ("%DLQ%g", "", Some("1"), Ok(None)),
        ] {
            let topic = TopicConfig {
                attributes: attributes.into(),
                ..TopicConfig::plain(name, 4, 6)
            };
            let found = level(priority, &topic).map_err(|refusal| refusal.cause().unwrap());
            assert_eq!(found, expected, "{name} {attributes} {priority:?}");
        }
    }
}
