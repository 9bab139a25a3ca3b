//! The fields of each request, read from a header's ext fields.
//!
//! A field is an error when it is unreadable, or when it is missing and RocketMQ 5.5 fails without it;
//! otherwise a missing one takes RocketMQ's default. Fields that nobody here uses are not looked at.

use super::header::{Ext, FieldError};

/// QUERY_MESSAGE 12.
#[derive(Clone, Debug)]
pub struct QueryMessage<'a> {
    /// Empty: of any topic, which RocketMQ does not have.
    pub topic: &'a str,
    pub key: &'a str,
    pub max_num: i32,
    /// Ms since the epoch.
    pub begin_ms: i64,
    pub end_ms: i64,
    /// The key is a unique id.
    pub unique: bool,
    /// The key is a tag.
    pub tag: bool,
}

/// UPDATE_AND_CREATE_TOPIC 17.
#[derive(Clone, Debug)]
pub struct CreateTopic<'a> {
    /// Empty when missing: answered as a blank topic.
    pub topic: &'a str,
    pub read_queue_nums: i32,
    pub write_queue_nums: i32,
    pub perm: i32,
    pub topic_sys_flag: i32,
    pub order: bool,
    /// `topicFilterType` MULTI_TAG: messages of the topic carry [`SYS_FLAG_MULTI_TAGS`].
    ///
    /// [`SYS_FLAG_MULTI_TAGS`]: super::message::SYS_FLAG_MULTI_TAGS
    pub multi_tag: bool,
    pub attributes: &'a str,
}

/// INVOKE_BROKER_TO_RESET_OFFSET 222.
#[derive(Clone, Debug)]
pub struct ResetOffset<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// Ms since the epoch; negative: the end of each queue.
    pub timestamp: i64,
    /// Messages that were not consumed may be skipped.
    pub force: bool,
    /// One queue instead of all, and for it an offset instead of the time.
    pub queue_id: Option<i32>,
    pub offset: Option<i64>,
}

impl<'a> QueryMessage<'a> {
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
