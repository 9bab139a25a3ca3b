//! Message queries by key, unique id, tag or log position.
//!
//! "Not found" is returned only after a read barrier, when every entry that was proposed before the
//! query has been committed or discarded. It is therefore final for a send that was answered with
//! `[UNKNOWN]` earlier.

use std::net::SocketAddrV4;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_api::{Failure, Listener, Outcome};
use quorumlog_client::WITH_ABANDONED;
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::{FRAME_BYTES_MAX, Reply};
use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::is_pending_topic;
use quorumlog_protocol::remarks::MESSAGE_MISSING;
use quorumlog_protocol::request::QueryMessage;
use quorumlog_store::{KeyKind, KeyQuery, KeySearch, ReadLimits, Store};
use tokio::time::Instant;

use super::Admin;
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::key_search;
use crate::routing::endpoint::{Endpoint, admin, needs};
use crate::routing::request::Request;

/// Time for which a query by key waits for a majority. It is long because the Java client treats
/// every error as "not found". That client times out after 18 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which a query by position waits for a majority. The Java client times out after 6 s.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a follower that has found messages waits to catch up with newer matches.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of results of a query by key or tag (RocketMQ's `maxMsgsNumBatch`).
const MESSAGES_MAX: usize = 64;
/// Maximum number of results of a query by unique id (RocketMQ's `defaultQueryMaxNum`).
const SAME_ID_MAX: usize = 32;
/// Maximum total size of the results. RocketMQ's clients cannot detect a partial result, so the
/// results may nearly fill the largest frame that those clients accept.
const BYTES_MAX: usize = FRAME_BYTES_MAX - 1024 * 1024;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(QUERY_MESSAGE => read async query, Client(read_topic), LocalRead)
        .refusing(&|_, _, refusal| Some(undecided(refusal)))
        .within(QUERY_TIMEOUT),
    admin!(VIEW_MESSAGE_BY_ID => read async view, Client(read_message), LocalRead)
        .refusing(&|_, _, refusal| Some(undecided(refusal)))
        .within(VIEW_TIMEOUT),
];

/// The result of a query by key.
#[derive(Default)]
struct Matches {
    /// The newest matches, in log order.
    found: Vec<Bytes>,
    /// Whether further messages may match.
    is_partial: bool,
}

/// Returns the messages with a given key. A write front returns no messages, because the Java
/// client queries every broker name of a route and concatenates the results.
async fn query(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let asked = QueryMessage::read(&request.frame().header.ext)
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
        } else if asked.unique {
            KeyKind::UniqueKey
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
    let nothing = request.caller.listener == Listener::WriteFront || messages_max == 0;
    let Matches { found, is_partial } = if nothing {
        Matches::default()
    } else {
        let (context, caller) = (node.context.clone(), request.caller);
        let mut search = KeySearch::selecting(query, store_host(node), move |record| {
            context.check_uncommitted(&caller, record).is_ok()
        });
        if request.frame().header.ext.bool(WITH_ABANDONED)? == Some(true) {
            search = search.with_abandoned();
        }
        look_up(node, request, asked.unique, search).await?
    };
    let newest = found.last().and_then(|newest| Record::parse(newest).ok());
    let (position, stored_ms) = newest.map_or((0, 0), |newest| {
        (newest.physical_offset(), newest.store_ms())
    });
    let reply = if found.is_empty() {
        Reply::new(response::QUERY_NOT_FOUND)
            .with_remark("can not find message, maybe time range not correct")
    } else if is_partial && found.len() < usize::try_from(asked.max_num).unwrap_or(0) {
        // A client that receives as many messages as it has requested expects further ones.
        Reply::new(response::SUCCESS).with("incomplete", true)
    } else {
        Reply::new(response::SUCCESS)
    };
    let shown: Vec<Bytes> = found.into_iter().map(with_destination_topic).collect();
    Ok(reply
        .with("indexLastUpdateTimestamp", stored_ms)
        .with("indexLastUpdatePhyoffset", position)
        .with_body(shown.concat()))
}

/// Returns the store host for the results of a query by key.
///
/// A group address leads the query to any node. RocketMQ's tools report a message as consumed only
/// if its store host is the address of broker 0 (`DefaultMQAdminExtImpl.consumed`), so the results
/// name the leader, provided that it has announced an IPv4 address.
fn store_host(node: &Admin) -> SocketAddrV4 {
    if node.config.group_address.is_some()
        && let Some(leader) = node.routing.leadership().leader()
        && let Some(leader) = node.routing.names.announced(leader)
        && let Ok(address) = leader.address.parse::<SocketAddrV4>()
    {
        return address;
    }
    node.address()
}

/// Replies with the message at a log position.
async fn view(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let offset = request.frame().header.ext.required_i64("offset")?;
    let message = message_at(node, request, offset).await?;
    node.check_record(&request.caller, &Record::stored(&message), needs::READ)?;
    Ok(Reply::new(response::SUCCESS).with_body(message))
}

/// Reads the message at log position `offset`. Fails if no message starts there, or if no majority
/// is available to confirm that.
pub async fn message_at(node: &Admin, request: &Request, offset: i64) -> Result<Bytes, Failure> {
    let host = node.address();
    let read = move |store: &Store| match u64::try_from(offset) {
        Ok(position) => store.message_at(position, host),
        Err(_) => Ok(None),
    };
    let mut found = node.query(request, read).await?.map_err(unreadable)?;
    if found.is_none() {
        node.routing.read_barrier(request.deadline).await?;
        found = node.query(request, read).await?.map_err(unreadable)?;
    }
    match found {
        Some(message) => Ok(message),
        None => {
            let remark = format!("{MESSAGE_MISSING} by the offset, {offset}");
            Err((response::SYSTEM_ERROR, remark).into())
        }
    }
}

/// Runs `search`, and resumes it after a read barrier if it found nothing or if this node may lack
/// newer matches. `one` means that at most one message can match.
async fn look_up(
    node: &Admin,
    request: &Request,
    one: bool,
    search: KeySearch,
) -> Result<Matches, Failure> {
    let search = key_search::complete(node, Some(request), search).await?;
    let mut search = search.map_err(unreadable)?;
    // An incomplete search is resumed too, because the newest entries may have a match.
    let found = search.messages().unwrap_or_default();
    if found.is_empty() {
        node.routing.read_barrier(request.deadline).await?;
    } else {
        let is_newest = one || node.routing.group.lease_read().is_ok();
        let until = Instant::now() + CATCH_UP_TIMEOUT;
        if is_newest || node.routing.read_barrier(until).await.is_err() {
            let is_partial = !is_newest || !search.is_exhaustive();
            return Ok(Matches { found, is_partial });
        }
    }
    search.resume();
    let search = key_search::complete(node, Some(request), search).await?;
    let search = search.map_err(unreadable)?;
    let found = search.messages();
    Ok(Matches {
        found: found.map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?,
        is_partial: !search.is_exhaustive(),
    })
}

/// Rewrites a pending delayed, timer or half message to carry its destination topic, because the
/// Java client drops results from other topics.
///
/// The properties still mark the message as pending. The queue offset is set to `i64::MAX`, so that
/// no consumer group appears to have consumed the message.
fn with_destination_topic(message: Bytes) -> Bytes {
    let record = Record::stored(&message);
    if is_pending_topic(record.topic()) {
        record.in_real_topic(i64::MAX, record.properties().0)
    } else {
        message
    }
}

/// Reports any failure except an invalid request as unknown: the message may well be stored.
fn undecided(refusal: Failure) -> Outcome {
    if refusal.cause().is_some() {
        return Err(refusal);
    }
    let remark = format!("[UNKNOWN] whether the message is stored: {refusal}");
    Err((response::SYSTEM_BUSY, remark).into())
}
