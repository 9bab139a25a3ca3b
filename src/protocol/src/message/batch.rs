//! The body of a batch send, as in RocketMQ's `MessageDecoder.encodeMessages`.

use super::PROPERTIES_BYTES_MAX;
use super::record::{RecordError, length, split};

/// One message of a batch body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchItem<'a> {
    /// The application-defined flag.
    pub flag: i32,
    /// The message body.
    pub body: &'a [u8],
    /// The encoded properties.
    pub properties: &'a [u8],
}

/// Length in bytes of the fields before the body of a batch item: total size, magic, body CRC, flag
/// and body length.
const ITEM_HEAD_BYTES: usize = 20;

/// Splits the body of a batch send into its messages.
///
/// Like RocketMQ, this ignores each item's total size, magic and CRC, which clients may leave zero.
///
/// # Errors
///
/// Fails if the batch is empty or truncated, or if a length is out of range.
pub fn split_batch(body: &[u8]) -> Result<Vec<BatchItem<'_>>, RecordError> {
    let mut items = Vec::new();
    let mut rest = body;
    loop {
        let (item, tail) = split_item(rest, body.len())?;
        items.push(item);
        if tail.is_empty() {
            return Ok(items);
        }
        rest = tail;
    }
}

/// Returns the number of messages in a batch body, up to the first malformed one.
pub fn batch_len(body: &[u8]) -> usize {
    let after_first = |items| split_item(items, body.len()).ok().map(|(_, tail)| tail);
    std::iter::successors(after_first(body), |rest| after_first(rest)).count()
}

/// Splits the first message from `items`, which are the end of a body of `total` bytes.
fn split_item(items: &[u8], total: usize) -> Result<(BatchItem<'_>, &[u8]), RecordError> {
    let short = |rest: &[u8]| RecordError::Short(total - rest.len());
    let (head, tail) = split(items, ITEM_HEAD_BYTES).ok_or(short(items))?;
    let flag = i32::from_be_bytes([head[12], head[13], head[14], head[15]]);
    let body_len = length([head[16], head[17], head[18], head[19]], "body length")?;
    let (body, tail) = split(tail, body_len).ok_or(short(tail))?;
    let (len, tail) = split(tail, 2).ok_or(short(tail))?;
    let properties_len = usize::from(u16::from_be_bytes([len[0], len[1]]));
    if properties_len > PROPERTIES_BYTES_MAX {
        return Err(RecordError::Field("properties length"));
    }
    let (properties, tail) = split(tail, properties_len).ok_or(short(tail))?;
    let item = BatchItem {
        flag,
        body,
        properties,
    };
    Ok((item, tail))
}

/// Appends one message to a batch body.
///
/// # Panics
///
/// Panics if the properties exceed [`PROPERTIES_BYTES_MAX`] or the body reaches 2 GiB.
pub fn push_batch_item(out: &mut Vec<u8>, item: BatchItem<'_>) {
    assert!(
        item.properties.len() <= PROPERTIES_BYTES_MAX,
        "properties too long"
    );
    let body_len = i32::try_from(item.body.len()).expect("body below 2 GiB");
    let total = ITEM_HEAD_BYTES + item.body.len() + 2 + item.properties.len();
    out.extend_from_slice(&(total as u32).to_be_bytes());
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&item.flag.to_be_bytes());
    out.extend_from_slice(&body_len.to_be_bytes());
    out.extend_from_slice(item.body);
    out.extend_from_slice(&(item.properties.len() as u16).to_be_bytes());
    out.extend_from_slice(item.properties);
}
