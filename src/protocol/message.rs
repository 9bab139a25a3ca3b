//! The stored message (RocketMQ's commit-log record), properties, batches, ids.
//!
//! A record is kept in the log with its queue offset and physical offset zero; both, and the store host,
//! are filled in when it is read ([`fill_in`]). Records are always written with IPv4 hosts, so their layout
//! has fixed places up to the body.

mod batch;
mod ids;
mod properties;
mod record;

pub use batch::{BatchItem, push_batch_item, split_batch};
pub use ids::{new_unique_key, offset_message_id, parse_offset_message_id, unique_key_of};
pub use properties::{HotProperties, Properties, push_property, tags_code};
pub use record::{
    NewRecord, Record, RecordError, fill_in, records, set_reconsume_times, split_records,
};

/// Largest body that `maxMessageSize` may allow: with its properties and a header it must fit a client's frame.
pub const BODY_BYTES_MAX: usize = super::frame::FRAME_BYTES_MAX - 256 * 1024;
/// Largest properties text, bytes.
pub const PROPERTIES_BYTES_MAX: usize = 32767;
/// Longest topic name that a record can hold, bytes: a retry or DLQ topic of any length that RocketMQ's
/// validator lets pass.
pub const TOPIC_BYTES_MAX: usize = 255;

pub const SYS_FLAG_COMPRESSED: i32 = 1;
pub const SYS_FLAG_MULTI_TAGS: i32 = 1 << 1;
pub const SYS_FLAG_TRANSACTION_MASK: i32 = 3 << 2;
pub const SYS_FLAG_PREPARED: i32 = 1 << 2;
pub const SYS_FLAG_COMMIT: i32 = 2 << 2;
pub const SYS_FLAG_ROLLBACK: i32 = 3 << 2;
pub const SYS_FLAG_BORN_HOST_V6: i32 = 1 << 4;
pub const SYS_FLAG_STORE_HOST_V6: i32 = 1 << 5;

/// Names of properties used by the protocol.
pub mod property {
    pub const KEYS: &str = "KEYS";
    pub const TAGS: &str = "TAGS";
    pub const WAIT: &str = "WAIT";
    pub const DELAY: &str = "DELAY";
    pub const RETRY_TOPIC: &str = "RETRY_TOPIC";
    pub const REAL_TOPIC: &str = "REAL_TOPIC";
    pub const REAL_QID: &str = "REAL_QID";
    pub const UNIQ_KEY: &str = "UNIQ_KEY";
    /// Clients add it to what they have pulled.
    pub const MAX_OFFSET: &str = "MAX_OFFSET";
    pub const ORIGIN_MESSAGE_ID: &str = "ORIGIN_MESSAGE_ID";
    pub const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
    pub const PUSH_REPLY_TIME: &str = "PUSH_REPLY_TIME";
    pub const MSG_REGION: &str = "MSG_REGION";
    pub const TRACE_ON: &str = "TRACE_ON";
    pub const CLUSTER: &str = "CLUSTER";
    pub const POP_CK: &str = "POP_CK";
    pub const TRAN_MSG: &str = "TRAN_MSG";
    pub const DLQ_ORIGIN_TOPIC: &str = "DLQ_ORIGIN_TOPIC";
    pub const DLQ_ORIGIN_MESSAGE_ID: &str = "DLQ_ORIGIN_MESSAGE_ID";
    pub const TIMER_DELIVER_MS: &str = "TIMER_DELIVER_MS";
    pub const TIMER_DELAY_SEC: &str = "TIMER_DELAY_SEC";
    pub const TIMER_DELAY_MS: &str = "TIMER_DELAY_MS";
    /// The broker adds it to a timer message: when it is due.
    pub const TIMER_OUT_MS: &str = "TIMER_OUT_MS";
    /// The producer group of a half message.
    pub const PGROUP: &str = "PGROUP";
    pub const TRANSACTION_ID: &str = "__transactionId__";
    pub const TRANSACTION_CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
    pub const CHECK_IMMUNITY_TIME_IN_SECONDS: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";
}

#[cfg(test)]
mod tests;
