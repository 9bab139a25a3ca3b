//! Queries of consumer offsets, queue bounds, and offset lookup by time.

use quorumlog_api::{
    Cause, ClientResponse, Failure, Language, OffsetResponse, Outcome, QueryOffsetRequest,
    QueuePosition, QueuePositionRequest, Sdk,
};
use quorumlog_protocol::names;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::Store;

use super::Pulls;
use super::reconnections::{Watch, key_of};
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::memory::recent_bytes;
use crate::handlers::retention::late_readers;
use crate::handlers::retention::new_topics::first_answers;
use crate::routing::endpoint::{Endpoint, client};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Pulls>] = &[
    client!(QueryOffset => read async consumer_offset, FreshRead).refusing(&refuse_consumer_offset),
    client!(QueuePosition => read async queue_position, FreshOrSlave),
];

/// The result of a consumer offset query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KnownOffset {
    Offset(i64),
    /// The group has no offset. The client applies its own `consumeFromWhere` setting.
    Unknown,
    /// The group has no offset, and the request has `setZeroIfNotFound=false`.
    UnknownNotZero,
}

impl KnownOffset {
    fn offset(self) -> Option<i64> {
        match self {
            KnownOffset::Offset(offset) => Some(offset),
            KnownOffset::Unknown | KnownOffset::UnknownNotZero => None,
        }
    }
}

/// The contents of a queue, as far as they decide where a new group starts.
#[derive(Clone, Copy, Debug)]
enum Contents {
    /// The queue has no message, and its next message gets the offset `next`.
    Empty { next: i64 },
    /// Retention has deleted no message. The first one is `behind` bytes from the end of the log.
    Untrimmed { first: i64, behind: u64 },
    /// The queue was trimmed, or its topic does not exist.
    Other,
}

/// Returns the stored offset, or the offset at which a group without one starts.
///
/// As in RocketMQ, such a group starts at the first message of a young queue, regardless of
/// `consumeFromWhere`. A queue is young if it was never trimmed and its first message is at most
/// `recent` bytes behind the end of the log.
///
/// In an empty queue, every `consumeFromWhere` means the same offset. RocketMQ returns "not found"
/// there, so a client skips the messages that arrive before it has asked for the end of the queue.
fn known_offset(
    stored: Option<i64>,
    may_start_at_first: bool,
    contents: Contents,
    recent: u64,
) -> KnownOffset {
    if let Some(offset) = stored.filter(|&offset| offset >= 0) {
        return KnownOffset::Offset(offset);
    }
    if !may_start_at_first {
        return KnownOffset::UnknownNotZero;
    }
    match contents {
        Contents::Empty { next } => KnownOffset::Offset(next),
        Contents::Untrimmed { first, behind } if behind <= recent => KnownOffset::Offset(first),
        _ => KnownOffset::Unknown,
    }
}

/// The way a client library interprets a failed consumer offset query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorMeaning {
    /// The client retries the query later.
    RetryLater,
    /// The client treats an error as "the group has never consumed", so it restarts from the
    /// beginning or skips unread messages. After a timeout it retries the query.
    NoOffset,
    /// The client treats both an error and a timeout as "the group has never consumed".
    NoOffsetEvenOnTimeout,
}

fn error_meaning(language: Language, version: i32) -> ErrorMeaning {
    match language {
        _ if (Sdk { language, version }).takes_errors_for_missing_offsets() => {
            ErrorMeaning::NoOffset
        }
        // Go clients before 2.1.1 have this defect, and report the same version as newer ones.
        Language::CPP | Language::GO => ErrorMeaning::NoOffsetEvenOnTimeout,
        _ => ErrorMeaning::RetryLater,
    }
}

fn contents(store: &Store, topic: &str, queue: i32) -> Contents {
    // A retry topic has a route before it is created.
    if store.topic(topic).is_none() && !names::is_retry_topic(topic) {
        return Contents::Other;
    }
    let (first, next) = store.queue_bounds(topic, queue).unwrap_or((0, 0));
    if first == next {
        return Contents::Empty { next };
    }
    match store.bytes_behind(topic, queue, first) {
        Some(behind) if store.is_untrimmed(topic, queue) => Contents::Untrimmed { first, behind },
        _ => Contents::Other,
    }
}

fn local_offset(node: &Pulls, args: &QueryOffsetRequest) -> KnownOffset {
    let (store, topic, queue) = (&node.store, &args.topic, args.queue);
    // A client would otherwise skip the messages that retention has kept for it.
    let kept = store.kept_start(&args.group, topic, queue);
    let stored = kept.or_else(|| store.consumer_offset(&args.group, topic, queue));
    // Retries are held without an offset, and the first offset of a reader ends the wait of the dead
    // letters before it.
    let takes_all = args.may_start_at_first && names::group_of(topic).is_some();
    let first = || Some(store.queue_bounds(topic, queue).filter(|_| takes_all)?.0);
    let stored = stored.or_else(first);
    let contents = contents(store, topic, queue);
    known_offset(
        stored,
        args.may_start_at_first,
        contents,
        recent_bytes(&node.config),
    )
}

/// Returns the offset with which this node responds to a consumer's query, if it has one.
pub(super) fn queried(node: &Pulls, group: &str, topic: &str, queue: i32) -> Option<i64> {
    let args = QueryOffsetRequest {
        group: group.into(),
        topic: topic.into(),
        queue,
        may_start_at_first: true,
    };
    local_offset(node, &args).offset()
}

/// Returns whether this node's state has an offset for a query.
pub(super) fn is_known(node: &Pulls, args: &QueryOffsetRequest) -> bool {
    local_offset(node, args).offset().is_some()
}

async fn consumer_offset(node: &Pulls, _: &Request, args: &QueryOffsetRequest) -> Outcome {
    if args.may_start_at_first {
        late_readers::wait(&node.retention, &args.group, &args.topic).await;
    }
    let mut known = local_offset(node, args);
    if known == KnownOffset::Unknown {
        first_answers(&node.retention).await;
        known = local_offset(node, args);
    }
    let remark = match known {
        KnownOffset::Offset(offset) => return Ok(offset_response(offset, true)),
        KnownOffset::Unknown => "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first",
        KnownOffset::UnknownNotZero => "Not found, do not set to zero, maybe this group boot first",
    };
    Err(Cause::OffsetNotFound.refusal(remark))
}

/// Returns the offset at which a slave without a master starts a group, if it can choose one.
///
/// The master may have an offset that this slave has not received, so the slave never reports "not
/// found": the client could then skip to the end of the queue. A group without a stored offset
/// starts at the first offset if the master would start a new group there too. Any other group
/// waits for a master.
fn offset_without_master(node: &Pulls, args: &QueryOffsetRequest) -> Option<i64> {
    local_offset(node, args).offset()
}

/// Returns the offset at which a remote replica without a leader starts a group, if it can choose
/// one. `first` is the first retained offset of the queue.
///
/// The leader may have an offset that the replica has not received, so the replica never reports
/// "not found". A client that does not retry would take a refusal for that result, and skip to the
/// end of the queue. Such a client starts at `first`, and other clients wait for the leader.
fn offset_at_remote_site(
    local: KnownOffset,
    meaning: ErrorMeaning,
    first: Option<i64>,
) -> Option<i64> {
    match (local, meaning) {
        (KnownOffset::Offset(offset), _) => Some(offset),
        (KnownOffset::Unknown, ErrorMeaning::NoOffsetEvenOnTimeout) => first,
        _ => None,
    }
}

/// Handles an offset query that no leader can serve, so that the client does not conclude that its
/// group has never consumed.
///
/// A stale offset causes only redelivery. This node therefore returns its local offset to clients
/// that would not retry, and to all clients while no majority or no master is running. A remote
/// replica always does so, because its clients have no other node. A client that misreads errors
/// but retries after a timeout gets no response.
fn refuse_consumer_offset(node: &Pulls, request: &Request, refusal: Failure) -> Option<Outcome> {
    let (args, sdk): (&QueryOffsetRequest, _) = (request.payload(), request.caller.sdk);
    if refusal.cause() == Some(Cause::OffsetNotFound)
        && let Some(offset) = offset_before_wakeup(node, request, args)
    {
        return Some(Ok(offset_response(offset, false)));
    }
    if refusal.cause().is_some() {
        return Some(Err(refusal));
    }
    let meaning = error_meaning(sdk.language, sdk.version);
    let may_be_stale = meaning == ErrorMeaning::NoOffsetEvenOnTimeout
        || node.routing.leadership().is_certainly_lost();
    let known = if node.routing.has_no_master() {
        offset_without_master(node, args)
    } else if node.routing.serves_site() {
        let bounds = node.store.queue_bounds(&args.topic, args.queue);
        let first = bounds.map(|(first, _)| first);
        // Fault injection: skips the messages that the group has not consumed.
        if sabotage::on(Sabotage::RemoteStartsAtEnd) {
            bounds.map(|(_, end)| end)
        } else {
            offset_at_remote_site(local_offset(node, args), meaning, first)
        }
    } else {
        let store = &node.store;
        let stored = store.consumer_offset(&args.group, &args.topic, args.queue);
        stored.filter(|_| may_be_stale)
    };
    match (known, meaning) {
        (Some(offset), _) => Some(Ok(offset_response(offset, false))),
        (None, ErrorMeaning::NoOffset) => None,
        (None, _) => Some(Err(refusal.for_read())),
    }
}

/// Returns the offset that a queue had when this node forced the client to drop that queue.
fn offset_before_wakeup(node: &Pulls, request: &Request, args: &QueryOffsetRequest) -> Option<i64> {
    let connection = request.channel.as_ref()?.id();
    let kept = |watch: &mut Watch| watch.offsets.get(&key_of(&args.topic, args.queue)).copied();
    node.reconnections
        .with_watch(connection, &args.group, kept)?
}

fn offset_response(offset: i64, confirmed: bool) -> ClientResponse {
    ClientResponse::Offset(OffsetResponse { offset, confirmed })
}

async fn queue_position(node: &Pulls, request: &Request, args: &QueuePositionRequest) -> Outcome {
    let (topic, queue) = (args.topic.clone(), args.queue);
    let offset = match (args.position, node.store.queue_bounds(&topic, queue)) {
        (QueuePosition::FirstStoreTime, None) => return Ok(ClientResponse::StoreTime(None)),
        (QueuePosition::FirstStoreTime, Some((first, _))) => {
            let time = node.query(request, move |store| store.store_time(&topic, queue, first));
            return Ok(ClientResponse::StoreTime(time.await?.map_err(unreadable)?));
        }
        // Only the leader can confirm that a topic does not exist.
        (_, None) if node.store.topic(&topic).is_none() => {
            return Err(Failure::NotHere(Box::new(Ok(offset_response(0, true)))));
        }
        (_, None) => 0,
        (QueuePosition::First, Some((first, _))) => first,
        (QueuePosition::End, Some((_, end))) => end,
        (QueuePosition::At { time_ms, upper }, Some(_)) => {
            let found = node.query(request, move |store| {
                store.offset_by_time(&topic, queue, time_ms, upper)
            });
            found.await?.map_err(unreadable)?
        }
    };
    Ok(offset_response(offset, true))
}

#[cfg(test)]
mod tests {
    use quorumlog_api::Caller;

    use super::*;

    #[test]
    fn a_group_without_an_offset_starts_at_the_first_message_of_young_or_empty_queues_only() {
        use Contents::{Empty, Other};
        use KnownOffset::{Offset, Unknown, UnknownNotZero};
        const RECENT: u64 = 400;
        let untrimmed = |first, behind| Contents::Untrimmed { first, behind };
        // Columns: stored offset, setZeroIfNotFound, contents of the queue, expected result.
        let cases = [
            (Some(7), true, untrimmed(0, 0), Offset(7)),
            (Some(7), true, Empty { next: 9 }, Offset(7)),
            (Some(7), false, Other, Offset(7)),
            (Some(0), true, Other, Offset(0)),
            (Some(-1), true, Other, Unknown),
            (None, true, untrimmed(0, 0), Offset(0)),
            (None, true, untrimmed(0, 400), Offset(0)),
            (None, true, untrimmed(0, 401), Unknown),
            (None, false, untrimmed(0, 0), UnknownNotZero),
            // The topic was deleted and recreated, so its offsets do not start at 0.
            (None, true, untrimmed(30, 0), Offset(30)),
            (None, true, Other, Unknown),
            (None, true, Empty { next: 0 }, Offset(0)),
            (None, true, Empty { next: 30 }, Offset(30)),
            (None, false, Empty { next: 0 }, UnknownNotZero),
        ];
        for (stored, zero, contents, expected) in cases {
            let got = known_offset(stored, zero, contents, RECENT);
            assert_eq!(got, expected, "{stored:?} {zero} {contents:?}");
        }
    }

    #[test]
    fn a_remote_replica_lets_no_client_skip_to_the_end_of_a_queue() {
        use ErrorMeaning::{NoOffset, NoOffsetEvenOnTimeout, RetryLater};
        use KnownOffset::{Offset, Unknown, UnknownNotZero};
        for (local, meaning, first, expected) in [
            (Offset(7), RetryLater, Some(3), Some(7)),
            (Offset(7), NoOffset, Some(3), Some(7)),
            (Offset(7), NoOffsetEvenOnTimeout, Some(3), Some(7)),
            (Unknown, RetryLater, Some(3), None),
            (Unknown, NoOffset, Some(3), None),
            (Unknown, NoOffsetEvenOnTimeout, Some(3), Some(3)),
            (Unknown, NoOffsetEvenOnTimeout, None, None),
            (UnknownNotZero, NoOffsetEvenOnTimeout, Some(3), None),
        ] {
            let offset = offset_at_remote_site(local, meaning, first);
            assert_eq!(offset, expected, "{local:?} {meaning:?} {first:?}");
        }
    }

    #[test]
    fn the_meaning_of_a_query_error_depends_on_the_client() {
        // The versions are V4_9_7, V5_1_2, and the constants that the other clients report.
        let table = [
            (Language::JAVA, 407, ErrorMeaning::NoOffset),
            (Language::JAVA, 437, ErrorMeaning::RetryLater),
            (Language::CPP, 253, ErrorMeaning::NoOffsetEvenOnTimeout),
            (Language::GO, 317, ErrorMeaning::NoOffsetEvenOnTimeout),
            (Caller::NODE.sdk.language, 407, ErrorMeaning::RetryLater),
        ];
        for (language, version, expected) in table {
            assert_eq!(
                error_meaning(language, version),
                expected,
                "{language:?} {version}"
            );
        }
    }
}
