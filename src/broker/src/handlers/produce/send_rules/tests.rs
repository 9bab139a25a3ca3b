use std::time::Duration;

use quorumlog_protocol::message::BODY_BYTES_MAX;

use super::*;
use crate::server::remoting::response_code;

fn send(topic: &str) -> SendRequest {
    SendRequest {
        producer_group: "pg".into(),
        topic: topic.into(),
        default_topic: "TBW102".into(),
        default_topic_queue_nums: 4,
        born_ms: 1,
        ..SendRequest::default()
    }
}

fn template(queues: u32, perm: u32) -> TopicConfig {
    TopicConfig::plain("TBW102", queues, perm)
}

/// Returns the remoting response code and the remark of a failed check.
fn reported(refusal: Failure) -> (i32, String) {
    (response_code(refusal.cause().unwrap()), refusal.to_string())
}

fn code<T>(result: Result<T, Failure>) -> i32 {
    result.map_or_else(|refusal| reported(refusal).0, |_| 0)
}

#[test]
fn sends_to_system_topics_and_illegal_names_are_rejected() {
    for (topic, expected) in [
        ("orders", 0),
        ("TBW102", 0),
        ("%RETRY%g", 0),
        ("bad topic!", 29),
        ("", 29),
        ("SCHEDULE_TOPIC_XXXX", 16),
        ("RMQ_SYS_TRANS_HALF_TOPIC", 16),
        ("SELF_TEST_TOPIC", 16),
    ] {
        assert_eq!(code(check_topic(topic)), expected, "{topic}");
    }
}

#[test]
fn a_first_send_creates_its_topic_from_the_template() {
    let created = topic_to_create(&send("t"), Some(&template(8, 7)), None, true).unwrap();
    assert_eq!(created, TopicConfig::plain("t", 4, 6));
    let few = topic_to_create(&send("t"), Some(&template(2, 7)), None, true).unwrap();
    assert_eq!(few.write_queues, 2, "no more than the template has");
    let mut request = send("t");
    for (requested, created) in [(0, 1), (-5, 1), (i32::MAX, 8)] {
        request.default_topic_queue_nums = requested;
        let topic = topic_to_create(&request, Some(&template(8, 7)), None, true).unwrap();
        assert_eq!(topic.read_queues, created, "asked for {requested}");
    }
}

#[test]
fn no_topic_is_created_without_an_inheritable_template() {
    let no_inherit = template(8, 6);
    let inherit = template(8, 7);
    for (template, auto) in [
        (None, true),
        (Some(&no_inherit), true),
        (Some(&inherit), false),
    ] {
        assert_eq!(
            topic_to_create(&send("t"), template, None, auto),
            Err(Cause::TopicNotFound.refusal("topic[t] not exist, apply first please!"))
        );
    }
}

#[test]
fn a_retry_topic_is_created_without_a_template() {
    let mut group = SubscriptionGroupConfig::new("g");
    group.retry_queues = 3;
    let created = topic_to_create(&send("%RETRY%g"), None, Some(&group), false).unwrap();
    assert_eq!(created, TopicConfig::plain("%RETRY%g", 3, 6));
}

#[test]
fn queue_ids_are_resolved() {
    let mut topic = TopicConfig::plain("t", 4, 6);
    topic.read_queues = 6;
    let table = [
        (0, QueueChoice::Queue(0)),
        (5, QueueChoice::Queue(5)),
        (6, QueueChoice::Illegal),
        (i32::MAX, QueueChoice::Illegal),
        (-1, QueueChoice::Any),
        (i32::MIN, QueueChoice::Any),
    ];
    for (requested, expected) in table {
        assert_eq!(choose_queue(requested, &topic), expected, "{requested}");
    }
    let dry = TopicConfig {
        write_queues: 0,
        ..topic
    };
    for requested in [0, -1, 9] {
        assert_eq!(choose_queue(requested, &dry), QueueChoice::Closed);
    }
}

#[test]
fn a_message_is_dead_lettered_above_its_retry_limit() {
    let group = SubscriptionGroupConfig::new("g");
    let table = [
        // Retries so far, the request's limit, client version, expected.
        (16, None, 477, false),
        (17, None, 477, true),
        (2, Some(1), 477, true),
        (1, Some(1), 477, false),
        (2, Some(1), 63, false),
        (17, Some(100), 477, false),
    ];
    for (tried, max, version, expected) in table {
        let mut send = send("%RETRY%g");
        send.reconsume_times = tried;
        send.max_reconsume_times = max;
        assert_eq!(
            is_exhausted(&send, version, &group),
            expected,
            "{tried} {max:?} {version}"
        );
    }
}

#[test]
fn a_delay_level_is_clamped_and_must_be_a_number() {
    let levels = [Duration::from_secs(1), Duration::from_secs(5)];
    for (text, expected) in [
        (None, Ok(None)),
        (Some("0"), Ok(None)),
        (Some("-1"), Ok(None)),
        (Some("1"), Ok(Some(1))),
        (Some("2"), Ok(Some(2))),
        (Some("99"), Ok(Some(2))),
    ] {
        assert_eq!(delay_level(text, &levels), expected, "{text:?}");
    }
    assert_eq!(code(delay_level(Some("abc"), &levels)), 13);
    assert_eq!(code(delay_level(Some("99999999999999999999"), &levels)), 13);
    assert_eq!(delay_level(Some("3"), &[]), Ok(None));
}

#[test]
fn properties_select_a_delay_level_a_timer_or_a_transaction() {
    let timer = |due_ms| Ok(Some(Hold::Timer { due_ms }));
    let half = Ok(Some(Hold::Half { group: "pg" }));
    let table = [
        // Configuration, properties, sysFlag, retries so far, expected. The time is 1,000 ms.
        ("", "TAGS=a", 0, 0, Ok(None)),
        ("", "TRAN_MSG=true PGROUP=pg", 0, 0, half),
        ("", "PGROUP=p=g", 4, 0, Err(13)),
        ("", "", 12, 0, Err(13)),
        ("", "PGROUP=pg", 4, 0, half),
        ("", "TRAN_MSG=false", 8, 0, Ok(None)),
        ("", "TRAN_MSG=true DELAY=3", 0, 1, Ok(Some(Hold::Level(3)))),
        ("", "TRAN_MSG=true DELAY=3", 4, 0, Err(13)),
        ("", "TRAN_MSG=true TIMER_DELAY_MS=3", 4, 0, Err(13)),
        (
            "rejectTransactionMessage=true",
            "TRAN_MSG=true",
            4,
            0,
            Err(16),
        ),
        ("", "TIMER_DELAY_MS=7 TIMER_DELAY_SEC=5", 0, 0, timer(6_000)),
        (
            "",
            "TIMER_DELAY_MS=7 TIMER_DELIVER_MS=5000",
            0,
            0,
            timer(1_007),
        ),
        ("", "TIMER_DELIVER_MS=1001", 0, 0, timer(1_001)),
        ("", "TIMER_DELIVER_MS=1000", 0, 0, Ok(None)),
        ("", "TIMER_DELAY_SEC=-9223372036854775808", 0, 0, Ok(None)),
        ("", "TIMER_DELAY_SEC=9223372036854775807", 0, 0, Err(13)),
        ("", "TIMER_DELAY_SEC=soon", 0, 0, Err(13)),
        ("", "TIMER_DELAY_SEC=5 TIMER_OUT_MS=3", 0, 0, Ok(None)),
        (
            "",
            "TIMER_DELAY_SEC=5 DELAY=1",
            0,
            0,
            Ok(Some(Hold::Level(1))),
        ),
        (
            "timerMaxDelaySec=2",
            "TIMER_DELAY_MS=2000",
            0,
            0,
            timer(3_000),
        ),
        ("timerMaxDelaySec=2", "TIMER_DELAY_MS=2001", 0, 0, Err(13)),
        ("timerWheelEnable=false", "TIMER_DELAY_MS=1", 0, 0, Err(1)),
    ];
    for (keys, text, sys_flag, reconsume_times, expected) in table {
        let config = Config::parse(keys, "test").unwrap();
        let properties = &text.replace('=', "\u{1}").replace(' ', "\u{2}");
        let send = SendRequest {
            properties: properties.clone(),
            sys_flag,
            reconsume_times,
            ..send("t")
        };
        let held = hold(&send, &scan(properties.as_bytes()), &config, 1_000, 1_000);
        assert_eq!(
            held.map_err(|refusal| reported(refusal).0),
            expected,
            "{keys} {text}"
        );
    }
}

#[test]
fn a_cancellation_needs_a_key_and_a_delivery_time() {
    let timer = Some(Hold::Timer { due_ms: 5 });
    let named = scan(b"TIMER_DEL_UNIQKEY\x01K\x02");
    assert_eq!(code(check_cancellation(&named, timer)), 0);
    for hold in [None, Some(Hold::Level(1)), Some(Hold::Half { group: "g" })] {
        assert_eq!(code(check_cancellation(&named, hold)), 13);
        assert_eq!(code(check_cancellation(&scan(b""), hold)), 0);
    }
    let empty = Scanned {
        cancels: Some(""),
        ..named
    };
    assert_eq!(code(check_cancellation(&empty, timer)), 13);
    assert_eq!(code(check_not_held(&named, 0)), 13);
}

#[test]
fn limits_are_exact_and_named_with_the_value() {
    let body = vec![0_u8; BODY_BYTES_MAX + 1];
    assert_eq!(check_body(&body[1..], BODY_BYTES_MAX), Ok(()));
    let (code, remark) = check_body(&body, BODY_BYTES_MAX)
        .map_err(reported)
        .unwrap_err();
    assert_eq!(code, 13);
    assert!(
        remark.contains("16515072B") && remark.contains("16515073B"),
        "{remark}"
    );
    assert_eq!(check_body(b"", 10).map_err(reported).unwrap_err().0, 13);
    assert_eq!(check_properties(&body[..32767]), Ok(()));
    let (code, remark) = check_properties(&body[..32768])
        .map_err(reported)
        .unwrap_err();
    assert_eq!(code, 13);
    assert!(
        remark.contains("32767B") && remark.contains("32768B"),
        "{remark}"
    );
}

#[test]
fn a_batch_is_checked_message_by_message() {
    let item = |body| BatchItem {
        flag: 0,
        body,
        properties: b"",
    };
    let check = |topic, items: &[BatchItem<'_>]| {
        check_batch(topic, items, 10, &[Duration::from_secs(1)]).map(|any| any.pulled)
    };
    assert_eq!(check("t", &[item(b"a"), item(b"b")]), Ok(false));
    assert_eq!(code(check("t", &[item(b"a"), item(b"")])), 13);
    assert_eq!(
        check("%RETRY%g", &[item(b"a")])
            .map_err(reported)
            .unwrap_err()
            .1,
        "batch request does not support retry group %RETRY%g"
    );
    let with = |properties| BatchItem {
        properties,
        ..item(b"a")
    };
    assert_eq!(check("t", &[with(b"DELAY\x010\x02")]), Ok(false));
    let (code, remark) = check("t", &[item(b"a"), with(b"DELAY\x013\x02")])
        .map_err(reported)
        .unwrap_err();
    assert!(code == 13 && remark.contains("one by one"), "{remark}");
    assert!(check("t", &[with(b"TRAN_MSG\x01true\x02")]).is_err());
    assert!(check("t", &[with(b"TIMER_DELAY_SEC\x015\x02")]).is_err());
}

#[test]
fn a_batch_of_very_many_small_messages_is_too_large_for_the_log() {
    let record = NewRecord {
        topic: "t",
        queue_id: 0,
        born_ms: 0,
        store_ms: 0,
        body: b"x",
        properties: b"",
        ..NewRecord::sample()
    };
    let fit = WRITE_BYTES_MAX / (record.encoded_len() + RECORD_PREFIX_BYTES);
    let records = vec![record; fit + 1];
    assert_eq!(check_stored_bytes(records[1..].iter().cloned()), Ok(()));
    assert_eq!(code(check_stored_bytes(records.into_iter())), 13);
}

/// Formats a properties string with printable separators.
fn readable(properties: &[u8]) -> String {
    String::from_utf8_lossy(properties)
        .replace('\u{1}', "=")
        .replace('\u{2}', " ")
}

#[test]
fn stored_properties_are_the_clients_and_the_brokers() {
    let at = Destination {
        topic: "t",
        queue: 3,
        hold: None,
    };
    // Some clients omit the last separator, or send a stale receipt and another broker's region.
    let client =
        "TAGS\u{1}a\u{2}POP_CK\u{1}x\u{2}MSG_REGION\u{1}far\u{2}UNIQ_KEY\u{1}K\u{2}k\u{1}v";
    assert_eq!(
        readable(&stored_properties(client, "K", "Cluster", &at, false)),
        "TAGS=a k=v UNIQ_KEY=K MSG_REGION=DefaultRegion CLUSTER=Cluster TRACE_ON=true "
    );
    assert_eq!(at.stored_at(), ("t", 3));
}

#[test]
fn a_delayed_message_records_its_real_destination() {
    let at = Destination {
        topic: "t",
        queue: 3,
        hold: Some(Hold::Level(2)),
    };
    let client = "DELAY\u{1}99\u{2}REAL_TOPIC\u{1}old\u{2}";
    assert_eq!(
        readable(&stored_properties(client, "K", "C", &at, false)),
        "UNIQ_KEY=K MSG_REGION=DefaultRegion CLUSTER=C TRACE_ON=true DELAY=2 REAL_TOPIC=t \
         REAL_QID=3 "
    );
    assert_eq!(at.stored_at(), ("SCHEDULE_TOPIC_XXXX", 1));
}

#[test]
fn a_dead_letter_loses_its_delay_level() {
    let at = Destination {
        topic: "%DLQ%g",
        queue: 0,
        hold: None,
    };
    let stored = stored_properties("DELAY\u{1}5\u{2}", "K", "C", &at, true);
    assert!(!readable(&stored).contains("DELAY"));
}

#[test]
fn only_ordinary_sends_are_deduplicated() {
    let mut config = quorumlog_config::Config::parse("brokerDeduplication=true", "test").unwrap();
    let at = |topic, level: Option<u32>| Destination {
        topic,
        queue: 0,
        hold: level.map(Hold::Level),
    };
    assert!(deduplicates(&at("t", None), false, &config));
    assert!(!deduplicates(&at("t", Some(1)), false, &config));
    assert!(!deduplicates(&at("%RETRY%g", None), false, &config));
    assert!(!deduplicates(&at("%DLQ%g", None), false, &config));
    assert!(!deduplicates(&at("t", None), true, &config));
    config.deduplicate = false;
    assert!(!deduplicates(&at("t", None), false, &config));
}

/// The expected buckets are those of Guava's `Hashing.consistentHash`.
#[test]
fn a_message_group_has_the_same_queue_as_behind_the_proxy() {
    for (hash, buckets, expected) in [
        (0, 8, 0),
        (0, 1000, 0),
        (1, 1, 0),
        (1, 8, 6),
        (1, 1000, 549),
        (-1, 8, 7),
        (-1, 1000, 313),
        (-1207111304, 8, 4),
        (-1207111304, 1000, 711),
        (-2147483648, 8, 2),
        (-2147483648, 1000, 185),
    ] {
        assert_eq!(consistent_hash(hash, buckets), expected, "{hash}");
    }
}
