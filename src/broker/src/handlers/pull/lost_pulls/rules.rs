//! Decides whether a consumer can be forced to rebalance without a loss. Pure functions.

use std::collections::BTreeMap;
use std::ops::Range;

use quorumlog_api::Language;
use quorumlog_protocol::body::MessageQueue;
use quorumlog_protocol::body::offsets::{read_member, read_rows};
use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::Deserialize;
use serde_json::Value;

/// The size of the largest report that is parsed, in bytes. It has about 700 queues.
const REPORT_BYTES_MAX: usize = 256 * 1024;
/// The version that the Go client 2.1.2 reports. Version 2.1.0 takes a timeout of its offset query
/// for a missing offset, and 2.1.1 reports itself as 2.1.0.
const GO_VERSION_MIN: [u32; 3] = [2, 1, 1];
/// The most messages that a rebalance may repeat. When the Go client drops its queues, it commits the
/// offset of the first one and discards the others.
const REPEATED_MAX: i64 = 100;

/// A client's response to `GET_CONSUMER_RUNNING_INFO`: RocketMQ's `ConsumerRunningInfo`.
#[derive(Debug)]
pub(super) struct RunningInfo {
    /// Whether the client reports a push consumer with a concurrent listener.
    is_concurrent_push: bool,
    /// The numbers of a version such as `v2.1.1`. It is empty for other forms.
    version: Vec<u32>,
    /// The queues that the consumer holds.
    pub queues: Vec<MessageQueue>,
    /// The client's own offset in each of these queues, unless it may hold unfinished messages there.
    offsets: Vec<Option<i64>>,
}

/// RocketMQ's `ProcessQueueInfo`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct QueueInfo {
    /// The number of messages that the client has pulled and not finished.
    cached_msg_count: Option<i64>,
    /// The offset that the client would commit.
    commit_offset: Option<i64>,
}

impl RunningInfo {
    /// Returns `None` if the body is malformed or too large.
    pub fn parse(body: &[u8]) -> Option<RunningInfo> {
        let body = Some(body).filter(|body| body.len() <= REPORT_BYTES_MAX)?;
        let properties: BTreeMap<String, Value> = read_member(body, "properties")?;
        let text = |name| properties.get(name).and_then(Value::as_str).unwrap_or("");
        let numbers = text("PROP_CLIENT_VERSION").trim_start_matches('v');
        let rows = read_rows::<QueueInfo>(body, "mqTable")?;
        Some(RunningInfo {
            is_concurrent_push: text("PROP_CONSUME_TYPE") == "CONSUME_PASSIVELY"
                && text("PROP_CONSUMEORDERLY") == "false",
            version: numbers
                .split('.')
                .map_while(|part| part.parse().ok())
                .collect(),
            offsets: Vec::from_iter(rows.iter().map(|(_, row)| {
                (row.cached_msg_count == Some(0)).then(|| row.commit_offset.unwrap_or(i64::MAX))
            })),
            queues: rows.into_iter().map(|(queue, _)| queue).collect(),
        })
    }
}

/// The reason why a consumer is not forced to rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The client reports no such consumer, as a tool does. The Go client also fails to encode its
    /// report for 10 s after the first message of a topic.
    NoReport,
    /// This node, the leader or the name servers do not respond in time.
    NotServing,
    NoLostPull,
    /// A rebalance would repeat too many messages. The client may also have stopped its pulls on
    /// purpose, because it holds too many.
    Busy,
    /// An orderly consumer would unlock a queue after it has taken the queue again, or run two
    /// listeners on it. Other kinds of consumers were not examined.
    NotConcurrent,
    /// The client skips its backlog if an offset query times out.
    UnsafeClient,
    /// The client would also drop queues at a broker group whose state is unknown.
    OtherBrokerGroup,
    /// The query of some offset would fail, or find none.
    NoOffset,
    /// The Go client would start a second chain of pulls.
    PendingReset,
}

impl Obstacle {
    pub fn is_temporary(self) -> bool {
        matches!(
            self,
            Obstacle::NoReport | Obstacle::NotServing | Obstacle::Busy
        )
    }
}

/// A topic of the consumer group, as the current state shows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Topic {
    /// Whether another broker group serves the topic too.
    pub is_shared: bool,
    /// Whether the consumer's user may query the offsets.
    pub may_query: bool,
    /// Whether the query of each queue returns an offset.
    pub has_offsets: bool,
    pub has_reset: bool,
}

fn require(condition: bool, obstacle: Obstacle) -> Result<(), Obstacle> {
    condition.ok_or(obstacle)
}

/// Checks the report of a client of the broker group `broker_name`.
pub(super) fn check_client(
    language: Language,
    info: &RunningInfo,
    broker_name: &str,
) -> Result<(), Obstacle> {
    let is_safe = match language {
        Language::JAVA => true,
        Language::GO => info.version[..] >= GO_VERSION_MIN[..],
        _ => false,
    };
    require(is_safe, Obstacle::UnsafeClient)?;
    let is_concurrent = info.is_concurrent_push || sabotage::on(Sabotage::OrderlyForced);
    require(is_concurrent, Obstacle::NotConcurrent)?;
    let is_own = |queue: &MessageQueue| queue.broker_name == broker_name;
    require(info.queues.iter().all(is_own), Obstacle::OtherBrokerGroup)
}

/// Checks that a consumer has lost a pull, and would receive few messages again. `unread` returns
/// the offsets from the group's offset in a queue to the end of that queue.
pub(super) fn check_pulls(
    lacks_pull: bool,
    info: &RunningInfo,
    unread: impl Fn(&MessageQueue) -> Range<i64>,
) -> Result<(), Obstacle> {
    require(lacks_pull, Obstacle::NoLostPull)?;
    let repeated = |(queue, own): (_, &Option<i64>)| {
        let unread = unread(queue);
        let reached = match own {
            Some(_) if sabotage::on(Sabotage::UncommittedForced) => 0,
            None if sabotage::on(Sabotage::BusyConsumerForced) => 0,
            // The client may have finished any number of messages after an unfinished one.
            _ => own.unwrap_or(unread.end),
        };
        reached.saturating_sub(unread.start).max(0)
    };
    let repeated = info.queues.iter().zip(&info.offsets).map(repeated);
    let is_little = repeated.fold(0, i64::saturating_add) <= REPEATED_MAX;
    require(is_little, Obstacle::Busy)
}

/// Checks a consumer group with all of its topics.
pub(super) fn check_group(
    holds_locks: bool,
    topics: impl IntoIterator<Item = Topic>,
) -> Result<(), Obstacle> {
    require(!holds_locks, Obstacle::NotConcurrent)?;
    topics.into_iter().try_for_each(|topic| {
        require(!topic.is_shared, Obstacle::OtherBrokerGroup)?;
        let has_offsets = topic.has_offsets || sabotage::on(Sabotage::ForcedWithoutOffset);
        require(topic.may_query && has_offsets, Obstacle::NoOffset)?;
        require(!topic.has_reset, Obstacle::PendingReset)
    })
}

#[cfg(test)]
mod tests {
    use super::Obstacle::*;
    use super::*;

    const REPORT: &str = r#"{"mqTable":{{"brokerName":"a","queueId":0,"topic":"t"}:{"cachedMsgCount":0}},
        "properties":{"PROP_CLIENT_VERSION":"v2.1.1","PROP_CONSUMEORDERLY":"false",
        "PROP_CONSUME_TYPE":"CONSUME_PASSIVELY"}}"#;

    #[test]
    fn only_a_concurrent_push_consumer_of_a_safe_client_is_forced() {
        for (language, from, to, expected) in [
            (Language::JAVA, "v2.1.1", "V4_9_8", Ok(())),
            (Language::GO, "", "", Ok(())),
            (Language::GO, "v2.1.1", "v2.10.0", Ok(())),
            (Language::GO, "v2.1.1", "v2.1.0", Err(UnsafeClient)),
            (
                Language::GO,
                "PROP_CLIENT_VERSION",
                "other",
                Err(UnsafeClient),
            ),
            (Language::CPP, "", "", Err(UnsafeClient)),
            (
                Language::JAVA,
                r#""false""#,
                r#""true""#,
                Err(NotConcurrent),
            ),
            (
                Language::JAVA,
                "PROP_CONSUMEORDERLY",
                "other",
                Err(NotConcurrent),
            ),
            (Language::JAVA, "PASSIVELY", "ACTIVELY", Err(NotConcurrent)),
            (Language::JAVA, r#""a""#, r#""b""#, Err(OtherBrokerGroup)),
        ] {
            let info = RunningInfo::parse(REPORT.replace(from, to).as_bytes()).unwrap();
            assert_eq!(check_client(language, &info, "a"), expected, "{from} {to}");
        }
    }

    #[test]
    fn only_a_consumer_that_would_repeat_few_messages_is_forced() {
        for (lacks_pull, cached, offset, end, expected) in [
            (true, "0", "500", 9000, Ok(())),
            (true, "0", "600", 9000, Ok(())),
            (true, "0", "-1", 9000, Ok(())),
            (true, "0", "601", 9000, Err(Busy)),
            (true, "0", "null", 500, Err(Busy)),
            (true, "8", "500", 600, Ok(())),
            (true, "1", "500", 601, Err(Busy)),
            (true, "null", "500", 601, Err(Busy)),
            (false, "1", "500", 500, Err(NoLostPull)),
        ] {
            let row = format!(r#""cachedMsgCount":{cached},"commitOffset":{offset}"#);
            let report = REPORT.replace(r#""cachedMsgCount":0"#, &row);
            let info = RunningInfo::parse(report.as_bytes()).unwrap();
            let checked = check_pulls(lacks_pull, &info, |_| 500..end);
            assert_eq!(checked, expected, "{row} {end}");
        }
    }

    #[test]
    fn every_topic_of_the_group_must_be_safe() {
        let topic = |word| Topic {
            is_shared: word == "shared",
            may_query: word != "denied",
            has_offsets: word != "new",
            has_reset: word == "reset",
        };
        for (word, expected) in [
            ("", Ok(())),
            ("locks", Err(NotConcurrent)),
            ("shared", Err(OtherBrokerGroup)),
            ("denied", Err(NoOffset)),
            ("new", Err(NoOffset)),
            ("reset", Err(PendingReset)),
        ] {
            let found = check_group(word == "locks", [topic(""), topic(word)]);
            assert_eq!(found, expected, "{word}");
        }
    }
}
