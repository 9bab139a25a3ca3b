//! Requests for transactional messages, timer messages and POP consumption. Follow-up requests are
//! built from the frame that precedes them.

use std::time::Duration;

use super::{Frame, Message, Record, RecordError, code, decode_records};

/// A message returned by a POP request.
#[derive(Clone, Debug)]
pub struct Popped {
    /// The popped message.
    pub record: Record,
    /// The consumer group that popped the message.
    pub group: String,
    /// The broker's `popTime`, in milliseconds since the Unix epoch.
    pub pop_ms: i64,
}

impl Message {
    /// Marks the message as the half message of a transaction of the producer `group`.
    pub fn half(self, group: &str) -> Message {
        self.with_property("TRAN_MSG", "true")
            .with_property("PGROUP", group)
    }
}

impl Frame {
    /// Builds the request that commits or rolls back a transaction. `self` is the response to the
    /// half message, or the broker's check request.
    pub fn end_transaction(&self, group: &str, commits: bool) -> Frame {
        let in_id = || i64::from_str_radix(self.ext.get("msgId")?.get(16..)?, 16).ok();
        let offset = self
            .number("tranStateTableOffset")
            .or(self.number("queueOffset"));
        Frame::request(code::END_TRANSACTION)
            .with("producerGroup", group)
            .with("tranStateTableOffset", offset.unwrap_or(-1))
            .with(
                "commitLogOffset",
                self.number("commitLogOffset").or_else(in_id).unwrap_or(-1),
            )
            .with("commitOrRollback", if commits { 8 } else { 12 })
            .with("fromTransactionCheck", !self.is_response())
    }

    /// Builds the request that recalls a timer message. `self` is the response to its send.
    pub fn recall(&self, topic: &str) -> Frame {
        let handle = self.ext.get("recallHandle").cloned().unwrap_or_default();
        Frame::request(code::RECALL)
            .with("topic", topic)
            .with("recallHandle", handle)
    }

    /// Builds a POP request for any queue, starting at the first message, without long polling.
    pub fn pop(group: &str, topic: &str, messages: usize, invisible: Duration) -> Frame {
        Frame::request(code::POP)
            .with("consumerGroup", group)
            .with("topic", topic)
            .with("queueId", -1)
            .with("maxMsgNums", messages)
            .with("invisibleTime", invisible.as_millis())
            .with("pollTime", 0)
            .with("initMode", 0)
    }

    /// Decodes the messages in a POP response.
    ///
    /// # Errors
    ///
    /// Fails if the body contains an invalid record.
    pub fn popped(&self, group: &str) -> Result<Vec<Popped>, RecordError> {
        let pop_ms = self.number("popTime").unwrap_or(0);
        let records = decode_records(self.body.clone())?.into_iter();
        Ok(records
            .map(|record| Popped {
                record,
                group: group.to_owned(),
                pop_ms,
            })
            .collect())
    }
}

impl Popped {
    /// Builds the request that acknowledges this message.
    pub fn acknowledge(&self) -> Frame {
        self.request(code::ACK)
    }

    /// Builds the request that changes this message's invisible time to `time`.
    pub fn hide_for(&self, time: Duration) -> Frame {
        self.request(code::CHANGE_INVISIBLE_TIME)
            .with("invisibleTime", time.as_millis())
    }

    fn request(&self, code: i32) -> Frame {
        let Record {
            topic,
            queue,
            offset,
            ..
        } = &self.record;
        Frame::request(code)
            .with("consumerGroup", &self.group)
            .with("topic", topic)
            .with("queueId", queue)
            .with("offset", offset)
            .with(
                "extraInfo",
                format!("{offset} {} 0 0 0 broker {queue} {offset}", self.pop_ms),
            )
    }
}
