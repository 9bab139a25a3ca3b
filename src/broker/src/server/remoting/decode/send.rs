//! Decodes the header of a send in one pass. Both `SendMessageRequestHeader` (full field names)
//! and `SendMessageRequestHeaderV2` (one-letter names) are accepted under every request code.

use bytes::Bytes;
use quorumlog_api::SendRequest;
use quorumlog_protocol::codes::request::SEND_BATCH_MESSAGE;
use quorumlog_protocol::header::{Ext, FieldError, FieldValue, Header};

/// The clients' own default for `defaultTopicQueueNums`.
const DEFAULT_TOPIC_QUEUES: i32 = 4;

pub(super) fn decode(header: &Header, body: Bytes) -> Result<SendRequest, FieldError> {
    let fields = SendFields::find(&header.ext);
    let text = |index| fields.text(index).unwrap_or_default();
    let born_ms = fields.0[index::BORN_TIMESTAMP].ok_or(FieldError::Missing("bornTimestamp"))?;
    let batch = fields.0[index::BATCH].map_or(Ok(false), |value| value.bool("batch"))?;
    Ok(SendRequest {
        typed: None,
        producer_group: text(index::PRODUCER_GROUP).into(),
        topic: text(index::TOPIC).into(),
        default_topic: text(index::DEFAULT_TOPIC).into(),
        default_topic_queue_nums: fields
            .i32(index::DEFAULT_TOPIC_QUEUE_NUMS, "defaultTopicQueueNums")?
            .unwrap_or(DEFAULT_TOPIC_QUEUES),
        queue_id: fields.required_i32(index::QUEUE_ID, "queueId")?,
        sys_flag: fields.required_i32(index::SYS_FLAG, "sysFlag")?,
        born_ms: born_ms.i64("bornTimestamp")?,
        flag: fields.i32(index::FLAG, "flag")?.unwrap_or(0),
        properties: text(index::PROPERTIES).into(),
        reconsume_times: fields
            .i32(index::RECONSUME_TIMES, "reconsumeTimes")?
            .unwrap_or(0),
        max_reconsume_times: fields.i32(index::MAX_RECONSUME_TIMES, "maxReconsumeTimes")?,
        batch: batch || header.code == SEND_BATCH_MESSAGE,
        broker_name: fields.text(index::BROKER_NAME).map(Into::into),
        body,
    })
}

/// The index of each field in RocketMQ's list. The short form names field 0 `a`, field 1 `b`, etc.
mod index {
    pub const PRODUCER_GROUP: usize = 0;
    pub const TOPIC: usize = 1;
    pub const DEFAULT_TOPIC: usize = 2;
    pub const DEFAULT_TOPIC_QUEUE_NUMS: usize = 3;
    pub const QUEUE_ID: usize = 4;
    pub const SYS_FLAG: usize = 5;
    pub const BORN_TIMESTAMP: usize = 6;
    pub const FLAG: usize = 7;
    pub const PROPERTIES: usize = 8;
    pub const RECONSUME_TIMES: usize = 9;
    pub const MAX_RECONSUME_TIMES: usize = 11;
    pub const BATCH: usize = 12;
    pub const BROKER_NAME: usize = 13;
    pub const COUNT: usize = 14;

    /// Returns the index of a field from its one-letter name.
    pub fn of_letter(name: &[u8]) -> Option<usize> {
        match name {
            [letter @ b'a'..=b'n'] => Some(usize::from(letter - b'a')),
            _ => None,
        }
    }

    /// Returns the index of a field from its full name.
    pub fn of_name(name: &[u8]) -> Option<usize> {
        Some(match name {
            b"producerGroup" => PRODUCER_GROUP,
            b"topic" => TOPIC,
            b"defaultTopic" => DEFAULT_TOPIC,
            b"defaultTopicQueueNums" => DEFAULT_TOPIC_QUEUE_NUMS,
            b"queueId" => QUEUE_ID,
            b"sysFlag" => SYS_FLAG,
            b"bornTimestamp" => BORN_TIMESTAMP,
            b"flag" => FLAG,
            b"properties" => PROPERTIES,
            b"reconsumeTimes" => RECONSUME_TIMES,
            b"maxReconsumeTimes" => MAX_RECONSUME_TIMES,
            b"batch" => BATCH,
            b"bname" => BROKER_NAME,
            _ => return None,
        })
    }
}

/// The fields of a send, found in one pass.
struct SendFields<'a>([Option<FieldValue<'a>>; index::COUNT]);

impl<'a> SendFields<'a> {
    /// Uses one-letter names if the group or the topic has such a name, and full names otherwise.
    fn find(ext: &'a Ext) -> SendFields<'a> {
        let mut names = ext.raw_fields().map(|(name, _)| name);
        let index_of = if names.any(|name| name == b"a" || name == b"b") {
            index::of_letter
        } else {
            index::of_name
        };
        let mut fields = [None; index::COUNT];
        for (name, value) in ext.raw_fields() {
            if let Some(index) = index_of(name) {
                fields[index] = Some(value);
            }
        }
        SendFields(fields)
    }

    fn text(&self, index: usize) -> Option<&'a str> {
        self.0[index].map(FieldValue::text)
    }

    fn i32(&self, index: usize, name: &'static str) -> Result<Option<i32>, FieldError> {
        self.0[index].map(|value| value.i32(name)).transpose()
    }

    fn required_i32(&self, index: usize, name: &'static str) -> Result<i32, FieldError> {
        self.i32(index, name)?.ok_or(FieldError::Missing(name))
    }
}
