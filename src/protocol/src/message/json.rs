//! The JSON form of a message, as specified in `docs/internals/format.md`, "Message records".

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use super::compression::decompress;
use super::record::Record;
use super::{BODY_BYTES_MAX, SYS_FLAG_COMPRESSED};

/// Returns the JSON form of a record, without its place in the queue or in the log.
pub fn record_json(record: &Record<'_>) -> Value {
    let (properties, hot) = (record.properties(), record.properties().hot());
    let stored = Timestamp::from_millisecond(record.store_ms()).ok();
    let mut json = json!({
        "topic": record.topic(),
        "queue": record.queue_id(),
        "stored": stored.map(|time| format!("{time:.3}")),
        "id": hot.unique_key,
        "tag": hot.tags,
        "key": hot.keys,
        "properties": properties.iter().collect::<BTreeMap<_, _>>(),
        "flag": record.flag(),
        "sys_flag": record.sys_flag(),
        "born_ms": record.born_ms(),
        "born_host": record.born_host(),
        "reconsume_times": record.reconsume_times(),
    });
    if str::from_utf8(properties.0).is_err() {
        json["properties_base64"] = BASE64_STANDARD.encode(properties.0).into();
    }
    let mut plain = Some(record.body().to_vec());
    if record.sys_flag() & SYS_FLAG_COMPRESSED != 0 {
        json["compressed_base64"] = BASE64_STANDARD.encode(record.body()).into();
        plain = decompress(record.body(), BODY_BYTES_MAX).ok();
    }
    match plain
        .filter(|body| body.len() <= BODY_BYTES_MAX)
        .map(String::from_utf8)
    {
        Some(Ok(text)) => json["body"] = text.into(),
        Some(Err(binary)) => json["body_base64"] = BASE64_STANDARD.encode(binary.as_bytes()).into(),
        None => {}
    }
    json
}

/// The fields of [`record_json`] that a producer can set.
#[derive(Debug, Deserialize)]
pub struct JsonRecord {
    /// The topic that stored the record.
    pub topic: String,
    /// Queue id.
    pub queue: u32,
    /// All properties, including the id, the tag and the keys.
    pub properties: BTreeMap<String, String>,
    /// The application-defined flag.
    pub flag: i32,
    /// RocketMQ's `sysFlag`. Its compression bit describes `bytes`.
    pub sys_flag: i32,
    /// The producer's timestamp, in Unix milliseconds.
    pub born_ms: i64,
    /// Number of earlier attempts to consume the message.
    pub reconsume_times: i32,
    /// The body as the producer sent it.
    #[serde(skip)]
    pub bytes: Vec<u8>,
}

/// The reason why a line is not a message record.
#[derive(Debug, thiserror::Error)]
pub enum JsonRecordError {
    /// The line is not JSON, or a field is missing or has another type.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The encoding of the body is invalid.
    #[error("the body is not Base64: {0}")]
    Base64(#[from] base64::DecodeError),
    /// The record has no body.
    #[error("the record has no body, body_base64 or compressed_base64")]
    NoBody,
}

impl JsonRecord {
    /// Parses one line. Unknown fields are ignored.
    ///
    /// # Errors
    ///
    /// Fails if the line is not a complete record.
    pub fn parse(line: &[u8]) -> Result<JsonRecord, JsonRecordError> {
        let json: Value = serde_json::from_slice(line)?;
        let mut record = JsonRecord::deserialize(&json)?;
        record.sys_flag &= !SYS_FLAG_COMPRESSED;
        let bodies = ["compressed_base64", "body_base64", "body"].map(|name| json[name].as_str());
        record.bytes = match bodies {
            [Some(compressed), ..] => {
                record.sys_flag |= SYS_FLAG_COMPRESSED;
                BASE64_STANDARD.decode(compressed)?
            }
            [_, Some(binary), _] => BASE64_STANDARD.decode(binary)?,
            [.., text] => text.ok_or(JsonRecordError::NoBody)?.into(),
        };
        Ok(record)
    }
}
