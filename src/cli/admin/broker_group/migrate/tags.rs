//! Skips the last messages of a queue if a consumer group does not subscribe to their tags.
//!
//! RocketMQ's `DefaultLitePullConsumer` commits only the offset after its last matching message.
//! A closed queue gets no further message, so that offset would never reach the end of the queue.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;

use crate::CliError;
use crate::admin::broker::Broker;
use crate::admin::read::NO_GROUP;
use quorumlog::client::Pull;
use quorumlog::protocol::codes::response;

/// Advances the `offsets` of a connected group over messages in `queues` that the group's tags
/// exclude. It passes no matching message, and commits no offset.
pub(super) fn skip_unsubscribed(
    broker: &Broker,
    topic: &str,
    group: &str,
    offsets: &mut BTreeMap<i32, i64>,
    queues: &BTreeMap<i32, Range<i64>>,
) -> Result<(), CliError> {
    let consumers = broker.consumer_connections(group)?;
    let Some(tags) = subscribed_tags(&consumers, topic) else {
        return Ok(());
    };
    for (id, queue) in queues {
        let mut pull = Pull {
            group: NO_GROUP.to_string(),
            topic: topic.to_string(),
            queue_id: *id,
            offset: offsets.get(id).copied().unwrap_or(0).max(queue.start),
        };
        while pull.offset < queue.end {
            let pulled = broker.execute(async |node| node.pull_tags(&pull, tags).await)?;
            let has_no_match = matches!(
                pulled.code,
                response::PULL_RETRY_IMMEDIATELY | response::PULL_NOT_FOUND
            );
            if !has_no_match || pulled.next_offset <= pull.offset {
                break;
            }
            pull.offset = pulled.next_offset;
        }
        offsets.insert(*id, pull.offset);
    }
    Ok(())
}

/// Returns a group's tag filter for `topic`, given its response to `GET_CONSUMER_CONNECTION_LIST`.
fn subscribed_tags<'a>(consumers: &'a Value, topic: &str) -> Option<&'a str> {
    let subscription = &consumers["subscriptionTable"][topic];
    let tags = subscription["subString"].as_str()?;
    let is_filter = subscription["expressionType"] == "TAG" && !matches!(tags.trim(), "" | "*");
    is_filter.then_some(tags)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_tag_filter_of_a_connected_group_skips_messages() {
        let consumers = json!({"subscriptionTable": {
            "tags": {"expressionType": "TAG", "subString": "A || B"},
            "all": {"expressionType": "TAG", "subString": "*"},
            "sql": {"expressionType": "SQL92", "subString": "a > 1"},
        }});
        assert_eq!(subscribed_tags(&consumers, "tags"), Some("A || B"));
        for topic in ["all", "sql", "other"] {
            assert_eq!(subscribed_tags(&consumers, topic), None, "{topic}");
        }
        assert_eq!(subscribed_tags(&Value::Null, "tags"), None);
    }
}
