//! Tests of pull validation and of the conversion of read results into responses.

use std::net::{IpAddr, Ipv4Addr};

use super::*;

const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(1, 2, 3, 4)), 5);

fn pull() -> PullRequest {
    PullRequest {
        group: "g".into(),
        topic: "t".into(),
        max_messages: 32,
        ..PullRequest::default()
    }
}

fn topic(read_queues: u32, perm: u32) -> TopicConfig {
    TopicConfig {
        name: "t".into(),
        read_queues,
        write_queues: 8,
        perm,
        sys_flag: 0,
        order: false,
        attributes: String::new(),
    }
}

fn found(next: i64) -> ReadOutcome {
    ReadOutcome::Found {
        records: Bytes::from_static(b"records"),
        count: 1,
        next,
        min: 2,
        max: 9,
    }
}

#[test]
fn each_read_outcome_maps_to_a_pull_status() {
    use ReadOutcome::{AtEnd, Empty, NoneMatched, OutOfRange};
    // Read outcome, requested offset, then the expected status, next, min and max.
    let cases = [
        (found(5), 4, (PullStatus::Found, 5, 2, 9)),
        (
            NoneMatched {
                next: 7,
                min: 2,
                max: 9,
            },
            4,
            (PullStatus::NoMatch, 7, 2, 9),
        ),
        (AtEnd { min: 2, max: 9 }, 9, (PullStatus::AtEnd, 9, 2, 9)),
        (
            AtEnd { min: 0, max: 0 },
            0,
            (PullStatus::EmptyQueue, 0, 0, 0),
        ),
        (AtEnd { min: 9, max: 9 }, 9, (PullStatus::AtEnd, 9, 9, 9)),
        (Empty, 0, (PullStatus::EmptyQueue, 0, 0, 0)),
        (Empty, 5, (PullStatus::OffsetInEmptyQueue, 0, 0, 0)),
        (Empty, -1, (PullStatus::OffsetInEmptyQueue, 0, 0, 0)),
        (
            OutOfRange { min: 2, max: 9 },
            1,
            (PullStatus::OffsetTooSmall, 2, 2, 9),
        ),
        (
            OutOfRange { min: 0, max: 4 },
            -1,
            (PullStatus::OffsetTooSmall, 0, 0, 4),
        ),
        (
            OutOfRange { min: 0, max: 4 },
            99,
            (PullStatus::OffsetTooLarge, 4, 0, 4),
        ),
    ];
    for (outcome, from, expected) in cases {
        let what = format!("{outcome:?} from {from}");
        let got = response(outcome, from);
        assert_eq!((got.status, got.next, got.min, got.max), expected, "{what}");
    }
}

#[test]
fn checks_use_rocketmqs_order_and_remarks() {
    let group = || Some(SubscriptionGroupConfig::new("g"));
    let disabled = || {
        Some(SubscriptionGroupConfig {
            consume_enable: false,
            ..SubscriptionGroupConfig::new("g")
        })
    };
    let at = |queue| PullRequest { queue, ..pull() };
    let illegal = "topic:[t] topicConfig.readQueueNums:[2] consumer:[/1.2.3.4:5]";
    let cases = [
        (
            pull(),
            None,
            None,
            Cause::GroupNotFound.refusal("subscription group [g] does not exist"),
        ),
        (
            pull(),
            disabled(),
            None,
            Cause::GroupForbidden.refusal("subscription group no permission, g"),
        ),
        (
            at(-1),
            group(),
            None,
            Cause::TopicNotFound.refusal("topic[t] not exist, apply first please!"),
        ),
        (
            at(-1),
            group(),
            Some(topic(2, 2)),
            Cause::TopicForbidden.refusal("the topic[t] pulling message is forbidden"),
        ),
        (
            at(-1),
            group(),
            Some(topic(2, 6)),
            Cause::IllegalQueue.refusal(format!("queueId[-1] is illegal, {illegal}")),
        ),
        (
            at(2),
            group(),
            Some(topic(2, 6)),
            Cause::IllegalQueue.refusal(format!("queueId[2] is illegal, {illegal}")),
        ),
    ];
    for (pull, group, topic, expected) in cases {
        let refusal = check(&pull, group, topic, PEER).unwrap_err();
        assert_eq!(refusal, expected);
    }
    assert!(check(&at(1), group(), Some(topic(2, 4)), PEER).is_ok());
}

#[test]
fn remarks_truncate_long_names() {
    let long = "ü".repeat(100_000);
    let pull = PullRequest {
        group: long,
        ..pull()
    };
    assert!(
        check(&pull, None, None, PEER)
            .unwrap_err()
            .to_string()
            .len()
            < 1_000
    );
}

#[test]
fn a_pull_gets_at_least_one_message_and_no_more_than_the_bounds() {
    let limits_of = |max_messages, max_bytes, forwarded| {
        let requested = PullRequest {
            max_messages,
            max_bytes,
            ..pull()
        };
        let limits = limits(&requested, forwarded, u32::MAX);
        (limits.messages_max, limits.bytes_max)
    };
    let of = |messages, bytes| limits_of(messages, bytes, false);
    const KIB: usize = 1024;
    assert_eq!(of(32, None), (32, 256 * KIB));
    assert_eq!(of(0, None), (1, 256 * KIB));
    assert_eq!(of(-1, Some(-1)), (1, 256 * KIB));
    assert_eq!(of(i32::MAX, Some(i64::MAX)), (1024, 4096 * KIB));
    assert_eq!(of(32, Some(10)), (32, 256 * KIB));
    assert_eq!(of(32, Some(1024 * 1024)), (32, 1024 * KIB));
    let forwarded = limits_of(32, Some(1024 * 1024), true);
    assert_eq!(forwarded, (32, 256 * KIB));
}
