//! Look-ups of messages: by key, by unique id, by tag, by position.
//!
//! That a message is not there is said only when all that was in a log before the request came has its outcome. So it is
//! final for a send that was answered `[UNKNOWN]` before.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::broker::context::errors::unreadable;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Placement};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::{Listener, Request};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::message::Record;
use crate::protocol::names::is_waiting_topic;
use crate::protocol::request::QueryMessage;
use crate::store::{KeyKind, KeyQuery, ReadLimits, Store, StoreError};

/// How long a query waits for a majority: Java takes every error for "no message", and waits for 18 s. It waits for 6 s for a
/// message by its position.
const QUERY_WITHIN: Duration = Duration::from_secs(15);
const VIEW_WITHIN: Duration = Duration::from_secs(5);
/// How long a node that does not lead waits to see the newest messages, too, when it has found others.
const NEWEST_WITHIN: Duration = Duration::from_millis(500);
/// RocketMQ's `maxMsgsNumBatch`, and for unique ids its `defaultQueryMaxNum`.
const MESSAGES_MAX: usize = 64;
const SAME_ID_MAX: usize = 32;
const BYTES_MAX: usize = 4 * 1024 * 1024;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint {
        time_limit: QUERY_WITHIN,
        ..Endpoint::read(
            code::QUERY_MESSAGE,
            "QUERY_MESSAGE",
            Placement::ThisNode,
            Audience::Client,
            |node, request| Box::pin(query(node, request)),
        )
        .refusing(|_, _, refusal| Some(undecided(refusal)))
    },
    Endpoint {
        time_limit: VIEW_WITHIN,
        ..Endpoint::read(
            code::VIEW_MESSAGE_BY_ID,
            "VIEW_MESSAGE_BY_ID",
            Placement::ThisNode,
            Audience::Client,
            |node, request| Box::pin(view(node, request)),
        )
        .refusing(|_, _, refusal| Some(undecided(refusal)))
    },
];

/// The messages with a key. Java asks every broker name of a route and adds the answers up, so write fronts have none.
async fn query(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked = QueryMessage::read(&request.frame.header.ext)
        .map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    let messages_max = if asked.unique {
        SAME_ID_MAX
    } else {
        usize::try_from(asked.max_num).unwrap_or(0)
    };
    let query = KeyQuery {
        topic: (!asked.topic.is_empty()).then(|| asked.topic.to_string()),
        kind: if asked.tag {
            KeyKind::Tag
        } else {
            KeyKind::Key
        },
        key: asked.key.to_string(),
        stored_ms: asked.begin_ms..=asked.end_ms,
        limits: ReadLimits {
            messages_max: messages_max.min(MESSAGES_MAX),
            bytes_max: BYTES_MAX,
        },
    };
    let nothing = request.listener == Listener::WriteFront || messages_max == 0;
    let found = if nothing {
        Vec::new()
    } else {
        let host = node.address();
        let search = move |store: &Store| store.messages_by_key(&query, host);
        look_up(node, request, asked.unique, search).await?
    };
    let newest = found.last().and_then(|newest| Record::parse(newest).ok());
    let (position, stored_ms) = newest.map_or((0, 0), |newest| {
        (newest.physical_offset(), newest.store_ms())
    });
    let reply = if found.is_empty() {
        Reply::new(response::QUERY_NOT_FOUND)
            .with_remark("can not find message, maybe time range not correct")
    } else {
        Reply::new(response::SUCCESS)
    };
    let shown: Vec<Bytes> = found.into_iter().map(in_its_topic).collect();
    Ok(reply
        .with("indexLastUpdateTimestamp", stored_ms)
        .with("indexLastUpdatePhyoffset", position)
        .with_body(shown.concat()))
}

/// The message at a position of the log.
async fn view(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let offset = request.frame.header.ext.required_i64("offset")?;
    Ok(Reply::new(response::SUCCESS).with_body(message_at(node, request, offset).await?))
}

pub async fn message_at(node: &Node, request: &Request, offset: i64) -> Result<Bytes, Refusal> {
    let host = node.address();
    let search = move |store: &Store| match u64::try_from(offset) {
        Ok(position) => Ok(Vec::from_iter(store.message_at(position, host)?)),
        Err(_) => Ok(Vec::new()),
    };
    let mut found = look_up(node, request, true, search).await?;
    match found.pop() {
        Some(message) => Ok(message),
        None => {
            let remark = format!("can not find message by the offset, {offset}");
            Err((response::SYSTEM_ERROR, remark).into())
        }
    }
}

/// Searches now, and again when all has its outcome that was in a log before: if nothing was found, or if there may be newer
/// messages than this node knows. `one`: there is one message at most.
async fn look_up(
    node: &Node,
    request: &Request,
    one: bool,
    search: impl Fn(&Store) -> Result<Vec<Bytes>, StoreError> + Clone + Send + 'static,
) -> Result<Vec<Bytes>, Refusal> {
    let search = async || {
        let (search, store) = (search.clone(), node.store.clone());
        let found = node.disk_reads.run(request, move || search(&store));
        found.await?.map_err(|error| match error {
            StoreError::TooManyKeys => (response::SYSTEM_ERROR, error.to_string()).into(),
            error => unreadable(error),
        })
    };
    let found = search().await?;
    if found.is_empty() {
        node.cluster.read_barrier(request.deadline).await?;
        return search().await;
    }
    let is_newest = one || node.cluster.group.lease_read().is_ok();
    let until = Instant::now() + NEWEST_WITHIN;
    if is_newest || node.cluster.read_barrier(until).await.is_err() {
        Ok(found)
    } else {
        search().await
    }
}

/// A message that waits, as one of the topic that it is for: Java drops those of other topics. Its
/// properties say that it waits, and no consumer has come as far as its queue offset.
fn in_its_topic(message: Bytes) -> Bytes {
    let record = Record::stored(&message);
    if is_waiting_topic(record.topic()) {
        record.in_real_topic(i64::MAX, record.properties().0)
    } else {
        message
    }
}

/// Nothing can be said now. Only a request that cannot be read is answered as such.
fn undecided(refusal: Refusal) -> Reply {
    match refusal {
        Refusal::Invalid { .. } => refusal.of_read(),
        _ => Reply::new(response::SYSTEM_BUSY).with_remark(format!(
            "[UNKNOWN] whether the message is stored: {refusal}"
        )),
    }
}
