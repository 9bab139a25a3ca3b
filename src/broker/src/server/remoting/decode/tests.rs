//! Decoding of the fields that each client library sends.

use bytes::Bytes;
use quorumlog_protocol::header::{Header, SentExt};

use super::*;

fn ext(fields: &[(&str, &str)]) -> Ext {
    let mut ext = SentExt::new();
    for (name, value) in fields {
        ext.push(name, value);
    }
    ext.received()
}

const LETTERS: [(&str, &str); 14] = [
    ("a", "pg"),
    ("b", "T"),
    ("c", "TBW102"),
    ("d", "8"),
    ("e", "3"),
    ("f", "1"),
    ("g", "1700000000000"),
    ("h", "5"),
    ("i", "TAGS\u{1}A\u{2}"),
    ("j", "2"),
    ("k", "false"),
    ("l", "16"),
    ("m", "false"),
    ("n", "broker-a"),
];

const NAMES: [&str; 14] = [
    "producerGroup",
    "topic",
    "defaultTopic",
    "defaultTopicQueueNums",
    "queueId",
    "sysFlag",
    "bornTimestamp",
    "flag",
    "properties",
    "reconsumeTimes",
    "unitMode",
    "maxReconsumeTimes",
    "batch",
    "bname",
];

fn pull_fields<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let queue = [("consumerGroup", "g"), ("topic", "T"), ("queueId", "1")];
    [
        &queue[..],
        &[("queueOffset", "7"), ("maxMsgNums", "32")],
        more,
    ]
    .concat()
}

fn header(code: i32, fields: &[(&str, &str)]) -> Header {
    Header {
        code,
        ext: ext(fields),
        ..Header::default()
    }
}

#[test]
fn short_and_full_field_names_decode_alike_under_any_code() {
    let named: Vec<_> = (NAMES.iter().zip(LETTERS))
        .map(|(name, (_, value))| (*name, value))
        .collect();
    for code in [10, 310] {
        for fields in [&LETTERS[..], &named[..]] {
            let header = header(code, fields);
            let send = send::decode(&header, Bytes::new()).unwrap();
            assert_eq!(send.producer_group, "pg");
            assert_eq!(send.topic, "T");
            assert_eq!(send.default_topic, "TBW102");
            assert_eq!(send.default_topic_queue_nums, 8);
            assert_eq!(send.queue_id, 3);
            assert_eq!(send.sys_flag, 1);
            assert_eq!(send.born_ms, 1_700_000_000_000);
            assert_eq!(send.flag, 5);
            assert_eq!(send.properties, "TAGS\u{1}A\u{2}");
            assert_eq!(send.reconsume_times, 2);
            assert_eq!(send.max_reconsume_times, Some(16));
            assert!(!send.batch);
            assert_eq!(send.broker_name.as_deref(), Some("broker-a"));
        }
    }
}

#[test]
fn a_batch_is_known_by_its_code_or_by_its_field() {
    let fields = |batch| [("b", "T"), ("e", "0"), ("f", "0"), ("g", "0"), ("m", batch)];
    for (code, batch, expected) in [
        (310, "false", false),
        (310, "0", false),
        (310, "true", true),
        (310, "TRUE", true),
        (10, "1", true),
        (320, "false", true),
    ] {
        let header = header(code, &fields(batch));
        assert_eq!(
            send::decode(&header, Bytes::new()).unwrap().batch,
            expected,
            "{code} {batch}"
        );
    }
}

#[test]
fn a_send_requires_the_fields_that_rocketmq_requires() {
    let without = |missing| {
        let mut fields = LETTERS.to_vec();
        fields.retain(|(letter, _)| *letter != missing);
        send::decode(&header(310, &fields), Bytes::new())
    };
    for (missing, name) in [("e", "queueId"), ("f", "sysFlag"), ("g", "bornTimestamp")] {
        let error = without(missing).unwrap_err();
        assert_eq!(error, FieldError::Missing(name));
        assert_eq!(
            error.to_string(),
            format!("the custom field <{name}> is null")
        );
    }
    for missing in ["a", "b", "c", "d", "h", "i", "j", "k", "l", "m", "n"] {
        assert!(without(missing).is_ok(), "{missing}");
    }
}

#[test]
fn an_unreadable_number_is_an_error_that_quotes_its_beginning() {
    for (letter, value) in [("e", "abc"), ("f", ""), ("g", "1.5"), ("d", "99999999999")] {
        let mut fields = LETTERS.to_vec();
        fields.push((letter, value));
        let error = send::decode(&header(310, &fields), Bytes::new()).unwrap_err();
        assert!(
            matches!(&error, FieldError::Unreadable { found, .. } if found == value),
            "{error}"
        );
    }
    let long = "x".repeat(1_000_000);
    let error = ext(&[("queueId", &long)]).i32("queueId").unwrap_err();
    assert!(error.to_string().len() < 200);
}

#[test]
fn a_pull_of_any_client_is_read() {
    let fields = ext(&pull_fields(&[
        ("sysFlag", "6"),
        ("commitOffset", "-1"),
        ("suspendTimeoutMillis", "15000"),
        ("subVersion", "9"),
        ("subscription", ""),
        ("maxMsgBytes", "2147483647"),
    ]));
    let pull = super::pull(&fields).unwrap();
    assert_eq!((&*pull.group, &*pull.topic), ("g", "T"));
    assert_eq!((pull.queue, pull.offset), (1, 7));
    assert_eq!((pull.max_messages, pull.commit_offset), (32, None));
    assert!(pull.overrides_subscription);
    assert_eq!(
        (pull.long_poll.as_millis(), pull.subscription_version),
        (15000, 9)
    );
    assert_eq!(pull.expression.as_deref(), Some(""));
    assert_eq!(pull.expression_type, "");
    assert_eq!(pull.max_bytes, Some(i64::from(i32::MAX)));
}

#[test]
fn a_pull_without_commit_offset_commits_nothing() {
    let fields = ext(&pull_fields(&[("sysFlag", "1")]));
    assert_eq!(super::pull(&fields).unwrap().commit_offset, None);
    let error = super::pull(&Ext::new()).unwrap_err();
    assert_eq!(error, FieldError::Missing("consumerGroup"));
}

fn decoded(code: i32, fields: &[(&str, &str)]) -> Result<ClientRequest, Failure> {
    let (body, raw) = (Bytes::new(), Bytes::new());
    decode(Frame {
        header: header(code, fields),
        body,
        raw,
    })
}

#[test]
fn only_requests_for_consumer_offsets_need_a_group() {
    let mut fields = vec![
        ("topic", "T"),
        ("queueId", "1"),
        ("timestamp", "5"),
        ("boundaryType", "UPPER"),
    ];
    let found = decoded(29, &fields);
    let position = QueuePosition::At {
        time_ms: 5,
        upper: true,
    };
    assert!(matches!(found, Ok(ClientRequest::QueuePosition(it)) if it.position == position));
    let missing = Failure::from(FieldError::Missing("consumerGroup"));
    assert_eq!(decoded(14, &fields).err(), Some(missing));
    fields.extend([
        ("consumerGroup", "g"),
        ("commitOffset", "-5"),
        ("setZeroIfNotFound", "false"),
    ]);
    let (query, commit) = (decoded(14, &fields), decoded(15, &fields));
    assert!(matches!(query, Ok(ClientRequest::QueryOffset(it)) if !it.may_start_at_first));
    assert!(matches!(commit, Ok(ClientRequest::CommitOffset(it)) if it.offset == Some(-5)));
}

#[test]
fn a_pull_waits_only_as_long_as_it_asks_and_never_beyond_the_bound() {
    for (flags, timeout, expected) in [
        ("2", "15000", Duration::from_secs(15)),
        ("2", "9223372036854775807", ClientRequest::LONG_POLL_MAX),
        ("2", "0", Duration::ZERO),
        ("2", "-5", Duration::ZERO),
        ("0", "15000", Duration::ZERO),
    ] {
        let fields = pull_fields(&[("sysFlag", flags), ("suspendTimeoutMillis", timeout)]);
        assert_eq!(decoded(11, &fields).unwrap().long_poll(), expected);
    }
}

#[test]
fn a_send_back_of_the_cpp_client_has_three_fields() {
    let fields = ext(&[("group", "g"), ("delayLevel", "0"), ("offset", "1000")]);
    let back = send_back(&fields).unwrap();
    assert_eq!(
        (&*back.group, back.position, back.delay_level),
        ("g", 1000, 0)
    );

    assert_eq!(back.max_reconsume_times, None);
}

#[test]
fn an_empty_group_of_an_unregister_is_none() {
    let fields = ext(&[
        ("clientID", "c"),
        ("producerGroup", ""),
        ("consumerGroup", "g"),
    ]);
    let unregister = super::unregister(&fields);
    assert_eq!(unregister.client_id, "c");
    assert_eq!(unregister.producer_group, None);
    assert_eq!(unregister.consumer_group.as_deref(), Some("g"));
    assert_eq!(super::unregister(&Ext::new()).client_id, "");
}
