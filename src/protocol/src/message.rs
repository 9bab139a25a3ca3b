//! Message formats: RocketMQ's commit log record, properties, batches and message ids.
//!
//! In the log, a record's queue offset and physical offset are zero. A read sets both, and the
//! store host, with [`fill_in`]. Records always have IPv4 hosts, so all fields before the body are
//! at fixed offsets.

mod batch;
mod compression;
mod ids;
mod json;
mod properties;
mod record;

pub use batch::{BatchItem, batch_len, push_batch_item, split_batch};
pub use compression::{DecompressError, decompress, decompress_into, thread_time};
pub use ids::{
    new_unique_key, offset_message_id, offset_message_ids, parse_offset_message_id, unique_key_of,
};
pub use json::{JsonRecord, JsonRecordError, record_json};
pub use properties::{HotProperties, Properties, push_property, tags_code};
pub use record::{
    NewRecord, Record, RecordError, body_crc, fill_in, records, rename_topic, set_reconsume_times,
    split_records,
};

/// Upper limit of `maxMessageSize`, in bytes. A body, its properties and a header must fit into one
/// frame.
pub const BODY_BYTES_MAX: usize = super::frame::FRAME_BYTES_MAX - 256 * 1024;
/// Maximum length in bytes of a message's encoded properties.
pub const PROPERTIES_BYTES_MAX: usize = 32767;
/// Maximum length in bytes of the topic name in a record. It fits every valid retry or dead-letter
/// topic.
pub const TOPIC_BYTES_MAX: usize = 255;

/// `sysFlag` bit: the body is compressed.
pub const SYS_FLAG_COMPRESSED: i32 = 1;

/// Mask of the transaction state in `sysFlag`.
pub const SYS_FLAG_TRANSACTION_MASK: i32 = 3 << 2;
/// Transaction state of a half message.
pub const SYS_FLAG_PREPARED: i32 = 1 << 2;
/// Transaction state of a committed message.
pub const SYS_FLAG_COMMIT: i32 = 2 << 2;
/// Transaction state of a rolled-back message.
pub const SYS_FLAG_ROLLBACK: i32 = 3 << 2;
/// `sysFlag` bit: the born host is an IPv6 address.
pub const SYS_FLAG_BORN_HOST_V6: i32 = 1 << 4;
/// `sysFlag` bit: the store host is an IPv6 address.
pub const SYS_FLAG_STORE_HOST_V6: i32 = 1 << 5;

/// Names of the system properties of a message, as in RocketMQ's `MessageConst`.
pub mod property {
    /// Space-separated keys by which the message can be looked up.
    pub const KEYS: &str = "KEYS";
    /// The tag that subscriptions filter on.
    pub const TAGS: &str = "TAGS";
    /// Whether the send waits for the replicas that the acknowledgement policy requires.
    pub const WAIT: &str = "WAIT";
    /// The delay level of a delayed message.
    pub const DELAY: &str = "DELAY";
    /// The original topic of a message in a retry topic.
    pub const RETRY_TOPIC: &str = "RETRY_TOPIC";
    /// The destination topic of a pending message.
    pub const REAL_TOPIC: &str = "REAL_TOPIC";
    /// The destination queue id of a pending message.
    pub const REAL_QID: &str = "REAL_QID";
    /// The message id that the producer generated.
    pub const UNIQ_KEY: &str = "UNIQ_KEY";
    /// The end of the queue at the time of a pull. Clients add it to the messages that they pull.
    pub const MAX_OFFSET: &str = "MAX_OFFSET";
    /// The id of the original message, in a retried copy.
    pub const ORIGIN_MESSAGE_ID: &str = "ORIGIN_MESSAGE_ID";
    /// The client id that a reply message is delivered to.
    pub const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
    /// The time at which the broker pushed a reply message.
    pub const PUSH_REPLY_TIME: &str = "PUSH_REPLY_TIME";
    /// The broker's region.
    pub const MSG_REGION: &str = "MSG_REGION";
    /// Whether clients trace the message.
    pub const TRACE_ON: &str = "TRACE_ON";
    /// The name of the cluster that stored the message.
    pub const CLUSTER: &str = "CLUSTER";
    /// The receipt of a popped message.
    pub const POP_CK: &str = "POP_CK";
    /// The time of the first pop of a retried message, in Unix milliseconds.
    pub const FIRST_POP_TIME: &str = "1ST_POP_TIME";
    /// Marks a transactional message.
    pub const TRAN_MSG: &str = "TRAN_MSG";
    /// The original topic of a dead letter.
    pub const DLQ_ORIGIN_TOPIC: &str = "DLQ_ORIGIN_TOPIC";
    /// The original message id of a dead letter.
    pub const DLQ_ORIGIN_MESSAGE_ID: &str = "DLQ_ORIGIN_MESSAGE_ID";
    /// The requested delivery time of a timer message, in Unix milliseconds.
    pub const TIMER_DELIVER_MS: &str = "TIMER_DELIVER_MS";
    /// The requested delay of a timer message, in seconds.
    pub const TIMER_DELAY_SEC: &str = "TIMER_DELAY_SEC";
    /// The requested delay of a timer message, in milliseconds.
    pub const TIMER_DELAY_MS: &str = "TIMER_DELAY_MS";
    /// The due time that the broker computed for a timer message, in Unix milliseconds.
    pub const TIMER_OUT_MS: &str = "TIMER_OUT_MS";
    /// The log time in ms from which a delay level counts. Only a pending message has this
    /// property, which RocketMQ does not know.
    pub const DELAY_START_MS: &str = "DELAY_START_MS";
    /// The `UNIQ_KEY` of a timer message to cancel, optionally after its topic and a `+`.
    pub const TIMER_DEL_UNIQKEY: &str = "TIMER_DEL_UNIQKEY";
    /// The priority of a message, in decimal. A higher number is more urgent.
    pub const PRIORITY: &str = "_SYS_MSG_PRIORITY_";
    /// The producer group of a half message.
    pub const PGROUP: &str = "PGROUP";
    /// The id of a half message's transaction.
    pub const TRANSACTION_ID: &str = "__transactionId__";
    /// The user who sent a half message. Only the broker sets this property, which RocketMQ does
    /// not know.
    pub const TRANSACTION_OWNER: &str = "__TRANSACTION_OWNER";
    /// The number of times that a transaction was checked.
    pub const TRANSACTION_CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
    /// The time before a transaction is first checked, in seconds.
    pub const CHECK_IMMUNITY_TIME_IN_SECONDS: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";
}

#[cfg(test)]
mod tests;
