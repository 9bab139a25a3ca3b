//! Parses stored topic attributes, and validates changes as RocketMQ's `AttributeUtil` does.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_api::{Cause, Failure, MessageType};
use quorumlog_protocol::attributes::{
    self, CLEANUP_POLICY, MESSAGE_TYPE, PRIORITY, QUEUE_TYPE, Scope,
};

use super::errors::truncate_for_remark;

/// Topic attributes that can be set only when the topic is created, with their defaults.
const FIXED: [(&str, &str); 2] = [(QUEUE_TYPE, "SimpleCQ"), (CLEANUP_POLICY, "DELETE")];

/// Parses a topic's stored attributes, which are comma-separated `+key=value` pairs.
pub(crate) fn read(kept: &str) -> BTreeMap<&str, &str> {
    attributes::stored_pairs(kept).collect()
}

/// Returns the message types that a topic with the stored attributes `kept` accepts. A topic
/// without a type accepts all, and a priority topic accepts none of them.
pub(crate) fn message_types(kept: &str) -> Vec<MessageType> {
    let wanted = read(kept).get(MESSAGE_TYPE).copied();
    let wanted = wanted.filter(|name| !matches!(*name, "MIXED" | "UNSPECIFIED"));
    let is_accepted = |kind: &MessageType| wanted.is_none_or(|name| name == kind.name());
    MessageType::ALL.into_iter().filter(is_accepted).collect()
}

/// Returns whether the stored attributes `kept` are those of a priority topic.
pub(crate) fn is_priority(kept: &str) -> bool {
    read(kept).get(MESSAGE_TYPE) == Some(&PRIORITY)
}

/// Checks the requested `+key=value` and `-key` changes. `before` holds the stored attributes if
/// the topic exists.
///
/// Unlike in RocketMQ, a change that is already in effect is valid. Tools repeat a change at each
/// node of a group, and these nodes share one table.
///
/// # Errors
///
/// Returns [`Cause::Malformed`] if a change is malformed, repeated or not allowed.
pub(crate) fn check_changes(before: Option<&str>, requested: &str) -> Result<(), Failure> {
    let malformed = |why: String| Err(Cause::Malformed.refusal(why));
    let (kept, mut named) = (read(before.unwrap_or_default()), BTreeSet::new());
    for part in requested
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        let added = part.strip_prefix('+').and_then(|rest| rest.split_once('='));
        let key = match (added, part.strip_prefix('-')) {
            (Some((key, value)), _) => {
                check_value(Scope::Topic, key, value, kept.get(key).copied())?;
                key
            }
            (None, Some(key)) => {
                check_deletion(Scope::Topic, key, kept.contains_key(key))?;
                key
            }
            (None, None) => {
                return malformed(format!("attribute {part:?} is neither +key=value nor -key"));
            }
        };
        if !named.insert(key) {
            return malformed(format!("attribute {key} is specified twice"));
        }
        let changes = |(fixed, default): &(&str, &str)| {
            *fixed == key
                && added.map(|(_, value)| value) != Some(*kept.get(key).unwrap_or(default))
        };
        if before.is_some() && FIXED.iter().any(changes) {
            return malformed(format!(
                "attempt to update an unchangeable attribute. key: {key}"
            ));
        }
    }
    Ok(())
}

/// Checks a requested value, unless it is the `stored` one. A tool that repeats all attributes must
/// not fail on a value that version 1.0.0 has accepted.
pub(crate) fn check_value(
    scope: Scope,
    key: &str,
    value: &str,
    stored: Option<&str>,
) -> Result<(), Failure> {
    match attributes::check(scope, key, value) {
        Err(why) if stored != Some(value) => {
            let [key, value] = [key, value].map(truncate_for_remark);
            Err(Cause::Malformed.refusal(format!("the attribute {key}={value} {why}")))
        }
        _ => Ok(()),
    }
}

/// Checks the deletion of a key. A key that RocketMQ knows may be absent, because tools repeat the
/// deletion at each node. Any other absent key is probably misspelt.
pub(crate) fn check_deletion(scope: Scope, key: &str, is_stored: bool) -> Result<(), Failure> {
    if is_stored || attributes::is_known(scope, key) {
        return Ok(());
    }
    let key = truncate_for_remark(key);
    Err(Cause::Malformed.refusal(format!("attempt to delete a nonexistent key: {key}")))
}

#[cfg(test)]
mod tests {
    use quorumlog_store::format::command::merge_topic_attributes;

    use super::*;

    fn changed(before: Option<&str>, requested: &str) -> Result<String, String> {
        check_changes(before, requested).map_err(|refusal| refusal.to_string())?;
        Ok(merge_topic_attributes(
            before.unwrap_or_default(),
            requested,
        ))
    }

    #[test]
    fn attributes_change_by_rocketmqs_rules() {
        const BATCH: &str = "+queue.type=BatchCQ";
        const FIFO: &str = "+message.type=FIFO";
        const LITE: &str = "+lite.topic.expiration=9";
        for (before, requested, expected) in [
            (None, BATCH, Ok(BATCH)),
            (Some(FIFO), "", Ok(FIFO)),
            (
                Some(FIFO),
                "-message.type,+reserve.time=-1",
                Ok("+reserve.time=-1"),
            ),
            (None, "+message.type=X", Err("is not one of")),
            (None, LITE, Err("is not supported")),
            (Some(LITE), LITE, Ok(LITE)),
            (
                Some(LITE),
                FIFO,
                Ok("+lite.topic.expiration=9,+message.type=FIFO"),
            ),
            (
                Some(LITE),
                "+lite.topic.expiration=1",
                Err("is not supported"),
            ),
            (Some(LITE), "-lite.topic.expiration", Ok("")),
            (None, "+reserve.time=-1,-reserve.time", Err("twice")),
            (Some(""), "-message.type", Ok("")),
            (Some(""), "-mesage.type", Err("nonexistent")),
            (Some(BATCH), BATCH, Ok(BATCH)),
            (Some(""), BATCH, Err("unchangeable")),
            (Some(BATCH), "-queue.type", Err("unchangeable")),
            (Some(BATCH), "+queue.type=SimpleCQ", Err("unchangeable")),
        ] {
            match (changed(before, requested), expected) {
                (Ok(kept), Ok(expected)) => assert_eq!(kept, expected),
                (Err(why), Err(expected)) => assert!(why.contains(expected), "{why}"),
                other => panic!("{requested}: {other:?}"),
            }
        }
    }
}
