//! Bodies that map queues to offsets. They are not valid JSON, because RocketMQ writes the queue
//! object in the position of a key.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Deserializer, json};

use super::{JSON_BYTES_MAX, MessageQueue};

pub(super) fn table(offsets: &[(MessageQueue, impl Serialize)]) -> String {
    let rows = offsets
        .iter()
        .map(|(queue, offset)| format!("{}:{}", json!(queue), json!(offset)));
    format!("{{{}}}", rows.collect::<Vec<_>>().join(","))
}

/// Returns the body of `RESET_CONSUMER_CLIENT_OFFSET`, which is also the response body of
/// `INVOKE_BROKER_TO_RESET_OFFSET`.
pub fn of_reset(offsets: &[(MessageQueue, i64)]) -> String {
    format!(r#"{{"offsetTable":{}}}"#, table(offsets))
}

/// Returns the body of `RESET_CONSUMER_CLIENT_OFFSET` for the C++ client, which needs valid JSON.
pub fn of_reset_as_list(offsets: &[(MessageQueue, i64)]) -> String {
    let rows = offsets.iter().map(|(queue, offset)| {
        let mut row = json!(queue);
        row["offset"] = json!(offset);
        row
    });
    json!({"offsetTable": rows.collect::<Vec<_>>()}).to_string()
}

/// Returns the response body of `INVOKE_BROKER_TO_GET_CONSUMER_STATUS`. `tables` maps each client
/// id to its encoded offset table.
pub fn of_consumers(tables: &BTreeMap<String, String>) -> String {
    let rows = tables
        .iter()
        .map(|(id, table)| format!("{}:{table}", json!(id)));
    let rows = rows.collect::<Vec<_>>().join(",");
    format!(r#"{{"consumerTable":{{{rows}}},"messageQueueTable":{{}}}}"#)
}

/// Extracts the offset table from a client's response to `GET_CONSUMER_STATUS_FROM_CLIENT`. The
/// table is encoded again, so that one malformed response cannot corrupt the merged result.
pub fn read_table(body: &[u8]) -> Option<String> {
    let body = Some(body).filter(|body| body.len() <= JSON_BYTES_MAX)?;
    Some(table(&read_rows::<i64>(body, "messageQueueTable")?))
}

/// Parses the rows of the table called `name`. Returns `None` if it is missing or malformed.
pub fn read_rows<T: DeserializeOwned>(body: &[u8], name: &str) -> Option<Vec<(MessageQueue, T)>> {
    let (_, mut rest) = str::from_utf8(body)
        .ok()?
        .split_once(&format!(r#""{name}":{{"#))?;
    let mut rows = Vec::new();
    while !rest.starts_with('}') {
        let (queue, behind) = first_value(rest)?;
        let (value, behind) = first_value(behind.strip_prefix(':')?)?;
        rows.push((queue, value));
        rest = behind.trim_start_matches(',');
    }
    Some(rows)
}

/// Parses the member called `name` of such a body. Returns `None` if it is missing or malformed.
pub fn read_member<T: DeserializeOwned>(body: &[u8], name: &str) -> Option<T> {
    let text = str::from_utf8(body).ok()?;
    let (_, rest) = text.split_once(&format!(r#""{name}":"#))?;
    Some(first_value(rest)?.0)
}

fn first_value<T: DeserializeOwned>(text: &str) -> Option<(T, &str)> {
    let mut values = Deserializer::from_str(text).into_iter();
    Some((values.next()?.ok()?, &text[values.byte_offset()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_offset_table_is_rejected() {
        let table = r#"{{"brokerName":"b}","queueId":0,"topic":"t"}:5,{"brokerName":"b","queueId":1,"topic":"t"}:-1}"#;
        let body = format!(r#"{{"consumerTable":{{}},"messageQueueTable":{table}}}"#);
        assert_eq!(read_table(body.as_bytes()).as_deref(), Some(table));
        for end in 0..body.len() - 1 {
            assert_eq!(read_table(&body.as_bytes()[..end]), None);
        }
    }

    #[test]
    fn the_cpp_client_gets_a_list() {
        let queue = MessageQueue {
            broker_name: "b".into(),
            queue_id: 1,
            topic: "t".into(),
        };
        let list = r#"{"offsetTable":[{"brokerName":"b","offset":5,"queueId":1,"topic":"t"}]}"#;
        assert_eq!(of_reset_as_list(&[(queue, 5)]), list);
    }
}
