//! Queue ends, offsets by time, and how far a consumer group has come.

use quorumlog_raft::WriteKind;
#[cfg(feature = "sabotage")]
use quorumlog_raft::sabotage::{self, Sabotage};

use crate::broker::context::errors::{truncate_for_remark, unreadable};
use crate::broker::context::node::Node;
use crate::broker::context::offset_commits::OffsetKey;
use crate::cluster::endpoint::{Audience, Endpoint, Placement, Prepared};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::Request;
use crate::cluster::write::Write;
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::header::{LANGUAGE_CPP, LANGUAGE_GO, LANGUAGE_JAVA};
use crate::protocol::request::QueueRequest;
use crate::store::{CommandOutcome, WriteOutcome};

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint::read(
        code::QUERY_CONSUMER_OFFSET,
        "QUERY_CONSUMER_OFFSET",
        Placement::FreshRead,
        Audience::Client,
        |node, request| Box::pin(async { consumer_offset(node, request) }),
    )
    .refusing(refuse_consumer_offset),
    Endpoint::write(
        code::UPDATE_CONSUMER_OFFSET,
        "UPDATE_CONSUMER_OFFSET",
        WriteKind::State,
        Audience::Client,
        commit,
        committed,
    ),
    Endpoint::read(
        code::SEARCH_OFFSET_BY_TIMESTAMP,
        "SEARCH_OFFSET_BY_TIMESTAMP",
        Placement::FreshRead,
        Audience::Client,
        |node, request| Box::pin(offset_by_time(node, request)),
    ),
    Endpoint::read(
        code::GET_MAX_OFFSET,
        "GET_MAX_OFFSET",
        Placement::FreshRead,
        Audience::Client,
        |node, request| Box::pin(async { queue_end(node, request, |(_, max)| max) }),
    ),
    Endpoint::read(
        code::GET_MIN_OFFSET,
        "GET_MIN_OFFSET",
        Placement::FreshRead,
        Audience::Client,
        |node, request| Box::pin(async { queue_end(node, request, |(min, _)| min) }),
    ),
    Endpoint::read(
        code::GET_EARLIEST_MSG_STORETIME,
        "GET_EARLIEST_MSG_STORETIME",
        Placement::FreshRead,
        Audience::Client,
        |node, request| Box::pin(earliest_time(node, request)),
    ),
];

/// What 14 answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KnownOffset {
    Offset(i64),
    /// 22: the client starts by its own rule.
    Unknown,
    /// 22 too: the client asked not to be given 0.
    UnknownNotZero,
}

/// RocketMQ's rule for a group without progress: on a young queue (never trimmed, first message recent) it
/// starts at the first message, whatever its own rule says; else by that.
///
/// `first`: the queue's first offset, if it was never trimmed. `first_behind`: bytes between the queue's first message and the newest; `None` for an empty queue.
/// `recent`: a queue whose first message is no further behind is young.
fn known_offset(
    stored: Option<i64>,
    set_zero_if_not_found: Option<bool>,
    first: Option<i64>,
    first_behind: Option<u64>,
    recent: u64,
) -> KnownOffset {
    if let Some(offset) = stored.filter(|&offset| offset >= 0) {
        return KnownOffset::Offset(offset);
    }
    if set_zero_if_not_found == Some(false) {
        return KnownOffset::UnknownNotZero;
    }
    match (first, first_behind) {
        (Some(first), Some(behind)) if behind <= recent => KnownOffset::Offset(first),
        _ => KnownOffset::Unknown,
    }
}

/// What a client takes an error in reply to 14 for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ErrorMeaning {
    /// It asks again later.
    RetryLater,
    /// "This group has never consumed": it starts at the beginning, or skips what it has not read. Without any
    /// answer it asks again later.
    NoOffset,
    /// As `NoOffset`, and no answer is taken for the same.
    NoOffsetEvenOnTimeout,
}

/// V5_0_0: from then on the Java client tells errors from 22 (`RemoteBrokerOffsetStore`).
const VERSION_THAT_TELLS_ERRORS: i32 = 413;

fn error_meaning(language: u8, version: i32) -> ErrorMeaning {
    match language {
        LANGUAGE_JAVA if version < VERSION_THAT_TELLS_ERRORS => ErrorMeaning::NoOffset,
        // Go's client before 2.1.1, which says of itself what the newer ones say.
        LANGUAGE_CPP | LANGUAGE_GO => ErrorMeaning::NoOffsetEvenOnTimeout,
        _ => ErrorMeaning::RetryLater,
    }
}

fn asked(request: &Request, group: bool) -> Result<QueueRequest<'_>, Refusal> {
    QueueRequest::read(&request.frame.header.ext, group)
        .map_err(|error| (response::SYSTEM_ERROR, error.to_string()).into())
}

fn offset_reply(offset: i64) -> Reply {
    Reply::new(response::SUCCESS).with("offset", offset)
}

fn consumer_offset(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked = asked(request, true)?;
    let (topic, queue) = (asked.topic, asked.queue_id);
    let store = &node.store;
    let stored = store.consumer_offset(asked.consumer_group, topic, queue);
    let (min, max) = store.queue_bounds(topic, queue).unwrap_or((0, 0));
    let behind = (max > min)
        .then(|| store.bytes_behind(topic, queue, min))
        .flatten();
    let first = store.is_untrimmed(topic, queue).then_some(min);
    let zero = asked.set_zero_if_not_found;
    let remark = match known_offset(stored, zero, first, behind, node.recent_bytes()) {
        KnownOffset::Offset(offset) => return Ok(offset_reply(offset)),
        KnownOffset::Unknown => "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first",
        KnownOffset::UnknownNotZero => "Not found, do not set to zero, maybe this group boot first",
    };
    Ok(Reply::new(response::QUERY_NOT_FOUND).with_remark(remark))
}

/// Of an answer that no majority has confirmed.
const MAY_BE_OLD: &str = "no majority confirmed this offset: it may be old";

/// Ends a 14 that cannot be answered now without making a client believe that its group has never consumed. An offset that is
/// too old only gives it messages again: better than none for who asks no more, and for all while nobody can commit a newer one.
fn refuse_consumer_offset(node: &Node, request: &Request, refusal: Refusal) -> Option<Reply> {
    let header = &request.frame.header;
    if matches!(refusal, Refusal::Invalid { .. }) {
        return Some(refusal.of_read());
    }
    let meaning = error_meaning(header.language, header.version);
    let may_be_old =
        meaning == ErrorMeaning::NoOffsetEvenOnTimeout || node.cluster.is_without_majority();
    let asked = QueueRequest::read(&header.ext, true).ok();
    let known = asked.filter(|_| may_be_old).and_then(|asked| {
        let (group, topic) = (asked.consumer_group, asked.topic);
        node.store.consumer_offset(group, topic, asked.queue_id)
    });
    match (known, meaning) {
        (Some(offset), _) => Some(offset_reply(offset).with_remark(MAY_BE_OLD)),
        (None, ErrorMeaning::NoOffset) => None,
        (None, _) => Some(refusal.of_read()),
    }
}

fn commit(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let (key, offset) = commit_of(node, request)?;
    // I-9: a group's progress survives the node that it was told.
    #[cfg(feature = "sabotage")]
    if sabotage::on(Sabotage::OffsetLocal) {
        node.store.keep_here(key.command(offset));
        return Ok(Reply::new(response::SUCCESS).into());
    }
    // The Go client commits -1 for queues that it never consumed.
    let news = (offset >= 0)
        .then(|| node.offset_commits.begin(&key, offset))
        .flatten();
    let Some(in_flight) = news else {
        return Ok(Reply::new(response::SUCCESS).into());
    };
    Ok(Prepared::Write(Write {
        until_done: Some(Box::new(in_flight)),
        ..key.command(offset).into()
    }))
}

/// What a 15 commits, if it may.
fn commit_of(node: &Node, request: &Request) -> Result<(OffsetKey, i64), Refusal> {
    let asked = asked(request, true)?;
    let (group, topic) = (
        truncate_for_remark(asked.consumer_group),
        truncate_for_remark(asked.topic),
    );
    if node.store.group(asked.consumer_group).is_none() {
        let remark = format!("Group {group} not exist!");
        return Err((response::SUBSCRIPTION_GROUP_NOT_EXIST, remark).into());
    }
    let Some(config) = node.store.topic(asked.topic) else {
        let remark = format!("Topic {topic} not exist!");
        return Err((response::TOPIC_NOT_EXIST, remark).into());
    };
    let queues = config.read_queues.max(config.write_queues);
    if u32::try_from(asked.queue_id).is_ok_and(|queue| queue >= queues) || asked.queue_id < 0 {
        let remark = format!("queueId[{}] is illegal, topic:[{topic}]", asked.queue_id);
        return Err((response::INVALID_PARAMETER, remark).into());
    }
    let Some(offset) = asked.commit_offset else {
        let remark = format!("Offset is null, topic is {topic}");
        return Err((response::INVALID_PARAMETER, remark).into());
    };
    let key = OffsetKey {
        group: asked.consumer_group.to_string(),
        topic: asked.topic.to_string(),
        queue: asked.queue_id,
    };
    Ok((key, offset))
}

fn committed(_: &Node, _: &Request, _: &Write, outcome: WriteOutcome) -> Result<Reply, Refusal> {
    let (code, what) = match outcome {
        WriteOutcome::Command(CommandOutcome::NoSuchTopic) => (response::TOPIC_NOT_EXIST, "topic"),
        WriteOutcome::Command(CommandOutcome::NoSuchGroup) => {
            (response::SUBSCRIPTION_GROUP_NOT_EXIST, "group")
        }
        _ => return Ok(Reply::new(response::SUCCESS)),
    };
    Err((code, format!("the {what} was deleted meanwhile")).into())
}

async fn offset_by_time(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked = asked(request, false)?;
    let Some(timestamp_ms) = asked.timestamp else {
        let remark = "the custom field <timestamp> is null".to_string();
        return Err((response::SYSTEM_ERROR, remark).into());
    };
    let (topic, queue, upper) = (
        asked.topic.to_string(),
        asked.queue_id,
        asked.boundary_upper,
    );
    let found = node.blocking(move |store| match store.queue_bounds(&topic, queue) {
        Some(_) => store.offset_by_time(&topic, queue, timestamp_ms, upper),
        None => Ok(0),
    });
    Ok(offset_reply(found.await?.map_err(unreadable)?))
}

async fn earliest_time(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked = asked(request, false)?;
    let (topic, queue) = (asked.topic.to_string(), asked.queue_id);
    let found = node.blocking(move |store| match store.queue_bounds(&topic, queue) {
        Some((min, _)) => store.store_time(&topic, queue, min),
        None => Ok(None),
    });
    let time = found.await?.map_err(unreadable)?;
    Ok(Reply::new(response::SUCCESS).with("timestamp", time.unwrap_or(-1)))
}

fn queue_end(
    node: &Node,
    request: &Request,
    which: fn((i64, i64)) -> i64,
) -> Result<Reply, Refusal> {
    let asked = asked(request, false)?;
    let bounds = node.store.queue_bounds(asked.topic, asked.queue_id);
    Ok(offset_reply(bounds.map_or(0, which)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::header::LANGUAGE_OTHER;

    #[test]
    fn a_group_without_progress_starts_at_the_first_message_of_young_queues_only() {
        use KnownOffset::{Offset, Unknown, UnknownNotZero};
        const RECENT: u64 = 400;
        // stored, setZeroIfNotFound, first offset if never trimmed, bytes behind the first message, answer
        let cases = [
            (Some(7), None, Some(0), Some(0), Offset(7)),
            (Some(7), Some(false), None, None, Offset(7)),
            (Some(0), None, None, None, Offset(0)),
            (Some(-1), None, None, None, Unknown),
            (None, None, Some(0), Some(0), Offset(0)),
            (None, None, Some(0), Some(400), Offset(0)),
            (None, None, Some(0), Some(401), Unknown),
            (None, Some(true), Some(0), Some(400), Offset(0)),
            (None, Some(false), Some(0), Some(0), UnknownNotZero),
            // A topic of that name was deleted before.
            (None, None, Some(30), Some(0), Offset(30)),
            (None, None, None, Some(0), Unknown),
            (None, None, Some(0), None, Unknown),
        ];
        for (stored, zero, first, behind, wanted) in cases {
            let got = known_offset(stored, zero, first, behind, RECENT);
            assert_eq!(got, wanted, "{stored:?} {zero:?} {first:?} {behind:?}");
        }
    }

    #[test]
    fn clients_take_an_error_for_different_things() {
        // V4_9_7, V5_1_2, and what every Go client says.
        let table = [
            (LANGUAGE_JAVA, 407, ErrorMeaning::NoOffset),
            (LANGUAGE_JAVA, 437, ErrorMeaning::RetryLater),
            (LANGUAGE_CPP, 253, ErrorMeaning::NoOffsetEvenOnTimeout),
            (LANGUAGE_GO, 317, ErrorMeaning::NoOffsetEvenOnTimeout),
            (LANGUAGE_OTHER, 407, ErrorMeaning::RetryLater),
        ];
        for (language, version, taken) in table {
            assert_eq!(
                error_meaning(language, version),
                taken,
                "{language} {version}"
            );
        }
    }
}
