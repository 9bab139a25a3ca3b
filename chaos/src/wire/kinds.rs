//! The requests of transactions, timer messages and POP. Each is made of the reply or request that it follows.

use std::time::Duration;

use super::{Frame, Message, Record, RecordError, code, decode_records};

/// A message that a pop has got.
#[derive(Clone, Debug)]
pub struct Popped {
    pub record: Record,
    pub group: String,
    pub pop_ms: i64,
}

impl Message {
    /// As the half message of a transaction.
    pub fn half(self, group: &str) -> Message {
        self.with_property("TRAN_MSG", "true")
            .with_property("PGROUP", group)
    }
}

impl Frame {
    /// Ends the transaction that this frame tells of: the reply to its half message, or a check.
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

    /// Recalls the timer message that this is the reply to.
    pub fn recall(&self, topic: &str) -> Frame {
        let handle = self.ext.get("recallHandle").cloned().unwrap_or_default();
        Frame::request(code::RECALL)
            .with("topic", topic)
            .with("recallHandle", handle)
    }

    /// Of any queue, from the first message on, and not held.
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

    /// The messages in the reply to a pop.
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
    pub fn acknowledge(&self) -> Frame {
        self.request(code::ACK)
    }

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
