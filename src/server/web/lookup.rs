//! Message search for the web page.
//!
//! The search reads this node's applied state without a read barrier, so it may miss a message that
//! was committed recently.

use std::net::ToSocketAddrs;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::broker::context::node::Node;
use crate::protocol::message::{
    Record, SYS_FLAG_COMPRESSED, offset_message_id, parse_offset_message_id,
};
use crate::store::{KeyKind, KeyQuery, PendingMessage, ReadLimits, StoreError};

const LIMITS: ReadLimits = ReadLimits {
    messages_max: 20,
    bytes_max: 16 << 20,
};
const BODY_BYTES_SHOWN: usize = 1024;
const GROUPS_SHOWN: usize = 20;

/// Finds messages by key, unique id or offset message id, newest first. Blocks on disk reads.
pub(super) fn messages(node: &Node, asked: &str) -> Result<Value, StoreError> {
    let found = match by_id(node, asked)? {
        Some(message) => all_copies(node, message)?,
        None => by_key(node, asked)?,
    };
    let rows = found
        .iter()
        .rev()
        .map(|message| describe(node, &Record::stored(message)));
    Ok(json!({"rows": Value::from_iter(rows), "rows_max": LIMITS.messages_max}))
}

fn by_id(node: &Node, id: &str) -> Result<Option<Bytes>, StoreError> {
    let nodes = node.store.nodes();
    match parse_offset_message_id(id) {
        // An id from another broker group must not be resolved as a position in this log.
        Some((host, position))
            if host == node.address()
                || nodes.iter().any(|node| {
                    let found = node.address.to_socket_addrs();
                    found.is_ok_and(|mut found| found.any(|address| address == host.into()))
                }) =>
        {
            node.store.message_at(position, host)
        }
        _ => Ok(None),
    }
}

fn by_key(node: &Node, key: &str) -> Result<Vec<Bytes>, StoreError> {
    let query = KeyQuery {
        topic: None,
        kind: KeyKind::Key,
        key: key.to_string(),
        stored_ms: 0..=i64::MAX,
        limits: LIMITS,
    };
    node.store.messages_by_key(&query, node.address())
}

/// Returns all copies of a delayed, timer or transactional message. Its offset message id refers
/// only to the copy in the system topic, also after delivery.
fn all_copies(node: &Node, message: Bytes) -> Result<Vec<Bytes>, StoreError> {
    let record = Record::stored(&message);
    let now = match (
        PendingMessage::of(&record),
        record.properties().hot().unique_key,
    ) {
        (Some(_), Some(key)) => by_key(node, key)?,
        _ => Vec::new(),
    };
    Ok(if now.is_empty() { vec![message] } else { now })
}

fn describe(node: &Node, record: &Record<'_>) -> Value {
    let held = PendingMessage::of(record).map(|waiting| match waiting {
        _ if !node.store.is_pending(waiting) => "recalled, rolled back or discarded",
        PendingMessage::Half(_) => "waiting for its transaction to commit",
        _ => "waiting for its delivery time",
    });
    let groups = node.store.groups().into_iter().filter_map(|group| {
        let offset = node
            .store
            .consumer_offset(&group.name, record.topic(), record.queue_id())?;
        Some(json!({"name": group.name, "passed": offset > record.queue_offset()}))
    });
    let (body, hot) = (record.body(), record.properties().hot());
    let is_plain = record.sys_flag() & SYS_FLAG_COMPRESSED == 0;
    json!({
        "topic": record.real_topic(),
        "queue": record.queue_id(),
        "offset": record.queue_offset().to_string(),
        "position": record.physical_offset(),
        "held": held,
        "stored_ms": record.store_ms(),
        "sender": record.born_host(),
        "id": offset_message_id(record.store_host(), record.physical_offset() as u64),
        "unique_id": hot.unique_key,
        "keys": hot.keys,
        "tag": hot.tags,
        "groups": Value::from_iter(groups.take(GROUPS_SHOWN)),
        "body_bytes": body.len(),
        "body": is_plain.then(|| String::from_utf8_lossy(&body[..body.len().min(BODY_BYTES_SHOWN)])),
        "is_cut": body.len() > BODY_BYTES_SHOWN,
    })
}
