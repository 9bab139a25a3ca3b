use bytes::BytesMut;
use quorumlog_protocol::message::NewRecord;

use super::*;

#[test]
fn a_send_back_must_name_the_message_at_its_position() {
    for (ids, id, expected) in [
        ([Some("a"), None], "a", true),
        ([Some("a"), None], "b", false),
        ([Some("a"), Some("b")], "b", true),
        ([Some("a"), None], "", true),
        ([Some("a"), None], "7F00000100002A9F00000000000000FF", true),
        ([Some("a"), None], "7F00000100002A9F00000000000000FE", false),
        ([None, None], "b", true),
    ] {
        let back = SendBackRequest {
            group: String::new(),
            position: 255,
            message_id: id.to_string(),
            delay_level: 0,
            max_reconsume_times: None,
        };
        assert_eq!(is_named(ids, &back), expected, "{ids:?} {id}");
    }
}

#[test]
fn the_decision_depends_on_the_retries_and_the_requested_level() {
    let table = [
        // Retries so far, retry limit, requested level, expected decision.
        (0, 16, 0, RetryDecision::Retry { level: 3 }),
        (1, 16, 0, RetryDecision::Retry { level: 4 }),
        (15, 16, 0, RetryDecision::Retry { level: 18 }),
        (16, 16, 0, RetryDecision::DeadLetter),
        (0, 0, 0, RetryDecision::DeadLetter),
        (0, 16, 1, RetryDecision::Retry { level: 1 }),
        (0, 16, 99, RetryDecision::Retry { level: 18 }),
        (0, 16, -1, RetryDecision::DeadLetter),
        (1, 1, 1, RetryDecision::DeadLetter),
        (
            i32::MAX - 1,
            i32::MAX,
            0,
            RetryDecision::Retry { level: 18 },
        ),
        (i32::MIN, 16, 0, RetryDecision::Retry { level: 3 }),
    ];
    for (tried, max, requested, expected) in table {
        assert_eq!(
            decide(tried, max, requested, 18),
            expected,
            "{tried} {max} {requested}"
        );
    }
}

fn record(topic: &str, properties: &str) -> BytesMut {
    let mut out = BytesMut::new();
    NewRecord {
        topic,
        queue_id: 0,
        born_ms: 1,
        store_ms: 2,
        body: b"body",
        properties: properties.as_bytes(),
        ..NewRecord::sample()
    }
    .encode(&mut out);
    out
}

fn sent_back(topic: &str, properties: &str, to: &Destination<'_>) -> String {
    let bytes = record(topic, properties);
    let record = Record::parse(&bytes).unwrap();
    String::from_utf8(sent_back_properties(&record, "ID", to))
        .unwrap()
        .replace('\u{1}', "=")
        .replace('\u{2}', " ")
}

#[test]
fn a_first_retry_records_the_origin_topic_and_message_id() {
    let to = Destination {
        topic: "%RETRY%g",
        queue: 0,
        hold: Some(Hold::Level(3)),
    };
    assert_eq!(
        sent_back("t", "TAGS\u{1}a\u{2}WAIT\u{1}true\u{2}", &to),
        "TAGS=a RETRY_TOPIC=t ORIGIN_MESSAGE_ID=ID WAIT=false DELAY=3 REAL_TOPIC=%RETRY%g \
         REAL_QID=0 "
    );
}

#[test]
fn a_later_retry_keeps_the_first_topic_and_message() {
    let to = Destination {
        topic: "%RETRY%g",
        queue: 1,
        hold: Some(Hold::Level(4)),
    };
    let earlier = "RETRY_TOPIC\u{1}t\u{2}ORIGIN_MESSAGE_ID\u{1}FIRST\u{2}\
         REAL_TOPIC\u{1}%RETRY%g\u{2}REAL_QID\u{1}0\u{2}";
    assert_eq!(
        sent_back("%RETRY%g", earlier, &to),
        "RETRY_TOPIC=t ORIGIN_MESSAGE_ID=FIRST WAIT=false DELAY=4 REAL_TOPIC=%RETRY%g REAL_QID=1 "
    );
}

#[test]
fn a_dead_letter_records_its_origin_and_is_not_delayed() {
    let to = Destination {
        topic: "%DLQ%g",
        queue: 0,
        hold: None,
    };
    let earlier = "RETRY_TOPIC\u{1}t\u{2}ORIGIN_MESSAGE_ID\u{1}FIRST\u{2}DELAY\u{1}3\u{2}";
    assert_eq!(
        sent_back("%RETRY%g", earlier, &to),
        "RETRY_TOPIC=t ORIGIN_MESSAGE_ID=FIRST WAIT=false DELAY=0 DLQ_ORIGIN_TOPIC=t \
         DLQ_ORIGIN_MESSAGE_ID=FIRST "
    );
}
