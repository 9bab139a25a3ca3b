//! The header fields of admin requests.
//!
//! A field is an error if it cannot be parsed, or if it is missing and RocketMQ 5.5 fails without
//! it. Any other missing field takes RocketMQ's default. Fields that no handler uses are ignored.

use super::header::{Ext, FieldError};

/// The fields of `QUERY_MESSAGE`.
#[derive(Clone, Debug)]
pub struct QueryMessage<'a> {
    /// The topic to search. An empty name searches all topics, which is a quorumlog extension.
    pub topic: &'a str,
    /// The key to search for.
    pub key: &'a str,
    /// The maximum number of messages in the response.
    pub max_num: i32,
    /// The start of the store time range, in ms since the Unix epoch.
    pub begin_ms: i64,
    /// The end of the store time range, in ms since the Unix epoch.
    pub end_ms: i64,
    /// Whether `key` is a `UNIQ_KEY`.
    pub unique: bool,
    /// Whether `key` is a tag.
    pub tag: bool,
}

/// The fields of `UPDATE_AND_CREATE_TOPIC`.
#[derive(Clone, Debug)]
pub struct CreateTopic<'a> {
    /// The topic name. A missing field is read as empty, and the handler rejects it as blank.
    pub topic: &'a str,
    /// The number of queues that consumers read.
    pub read_queue_nums: i32,
    /// The number of queues that producers write to.
    pub write_queue_nums: i32,
    /// The permission bits of RocketMQ's `PermName`.
    pub perm: i32,
    /// The bits of RocketMQ's `TopicSysFlag`.
    pub topic_sys_flag: i32,
    /// Whether the topic is marked as ordered.
    pub order: bool,
    /// Whether `topicFilterType` is `MULTI_TAG`.
    pub multi_tag: bool,
    /// The attribute changes, as comma-separated `+key=value` and `-key` items.
    pub attributes: &'a str,
}

/// The fields of `INVOKE_BROKER_TO_RESET_OFFSET`.
#[derive(Clone, Debug)]
pub struct ResetOffset<'a> {
    /// The consumer group.
    pub group: &'a str,
    /// The topic whose offsets are reset.
    pub topic: &'a str,
    /// The store time to reset to, in ms since the Unix epoch. A negative value means the end of
    /// each queue.
    pub timestamp: i64,
    /// Whether the reset may skip messages that have not been consumed.
    pub force: bool,
    /// Restricts the reset to one queue. `offset`, if present, then replaces `timestamp`.
    pub queue_id: Option<i32>,
    /// The new offset of the queue `queue_id`.
    pub offset: Option<i64>,
}

impl<'a> QueryMessage<'a> {
    /// Reads the fields from a request header.
    ///
    /// # Errors
    ///
    /// Fails if a required field is missing, or if a field is malformed.
    pub fn read(ext: &'a Ext) -> Result<QueryMessage<'a>, FieldError> {
        let unique = ext.text("_UNIQUE_KEY_QUERY").unwrap_or_default();
        Ok(QueryMessage {
            topic: ext.required("topic")?,
            key: ext.required("key")?,
            max_num: ext.required_i32("maxNum")?,
            begin_ms: ext.required_i64("beginTimestamp")?,
            end_ms: ext.required_i64("endTimestamp")?,
            unique: unique.eq_ignore_ascii_case("true"),
            tag: ext.text("indexType") == Some("T"),
        })
    }
}

impl<'a> CreateTopic<'a> {
    /// Reads the fields from a request header.
    ///
    /// # Errors
    ///
    /// Returns an error if a required field is missing or a field cannot be parsed.
    pub fn read(ext: &'a Ext) -> Result<CreateTopic<'a>, FieldError> {
        let multi_tag = match ext.text("topicFilterType") {
            None | Some("SINGLE_TAG") => false,
            Some("MULTI_TAG") => true,
            Some(other) => {
                let wanted = "topic filter type";
                return Err(FieldError::unreadable("topicFilterType", wanted, other));
            }
        };
        Ok(CreateTopic {
            topic: ext.text("topic").unwrap_or_default(),
            read_queue_nums: ext.required_i32("readQueueNums")?,
            write_queue_nums: ext.required_i32("writeQueueNums")?,
            perm: ext.required_i32("perm")?,
            topic_sys_flag: ext.i32("topicSysFlag")?.unwrap_or(0),
            order: ext.bool("order")?.unwrap_or(false),
            multi_tag,
            attributes: ext.text("attributes").unwrap_or_default(),
        })
    }
}

impl<'a> ResetOffset<'a> {
    /// Reads the fields from a request header.
    ///
    /// # Errors
    ///
    /// Fails if a required field is missing, or if a field is malformed.
    pub fn read(ext: &'a Ext) -> Result<ResetOffset<'a>, FieldError> {
        Ok(ResetOffset {
            group: ext.required("group")?,
            topic: ext.required("topic")?,
            timestamp: ext.required_i64("timestamp")?,
            force: ext.bool("isForce")?.unwrap_or(false),
            queue_id: ext.i32("queueId")?.filter(|queue| *queue >= 0),
            offset: ext.i64("offset")?.filter(|offset| *offset != -1),
        })
    }
}

#[cfg(test)]
mod tests;
