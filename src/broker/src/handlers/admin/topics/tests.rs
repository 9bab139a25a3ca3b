use super::*;
use crate::server::remoting::response_code;

fn config() -> Config {
    Config::parse("brokerName=broker-a\nbrokerClusterName=Here\n", "test").unwrap()
}

fn asked<'a>(topic: &'a str) -> CreateTopic<'a> {
    CreateTopic {
        topic,
        read_queue_nums: 2,
        write_queue_nums: 2,
        perm: 6,
        topic_sys_flag: 0,
        order: false,
        multi_tag: false,
        attributes: "",
    }
}

fn code<T>(result: Result<T, Failure>) -> i32 {
    result.map_or_else(|refusal| response_code(refusal.cause().unwrap()), |_| 0)
}

#[test]
fn a_topic_is_created_as_requested() {
    let mut ask = asked("t");
    ask.read_queue_nums = 0;
    ask.order = true;
    ask.attributes = "+message.type=FIFO";
    let topic = requested_topic(&ask, None, &config()).unwrap();
    assert_eq!((topic.read_queues, topic.write_queues), (0, 2));
    assert!(topic.order);
    assert_eq!(topic.attributes, "+message.type=FIFO");
}

#[test]
fn every_level_of_a_priority_topic_needs_a_read_queue() {
    const RANKED: &str = "+message.type=PRIORITY";
    for (stored, changes, (read_before, read_queues), wanted) in [
        ("", RANKED, (2, 2), 29),
        (RANKED, "", (4, 2), 29),
        (RANKED, "", (3, 2), 29),
        (RANKED, "", (2, 2), 0),
        (RANKED, "", (4, 4), 0),
        (RANKED, "", (4, 8), 0),
        (RANKED, "", (4, 0), 0),
        ("", "", (4, 2), 0),
    ] {
        let before = TopicConfig {
            read_queues: read_before,
            attributes: stored.into(),
            ..TopicConfig::plain("t", 4, 6)
        };
        let ask = CreateTopic {
            read_queue_nums: read_queues,
            write_queue_nums: 4,
            attributes: changes,
            ..asked("t")
        };
        let found = code(requested_topic(&ask, Some(before), &config()));
        assert_eq!(found, wanted, "{stored} {changes} {read_queues}");
    }
}

#[test]
fn names_counts_permissions_and_attributes_are_checked() {
    let config = config();
    for (topic, wanted) in [
        ("t", 0),
        ("", 29),
        ("bad topic", 29),
        ("TBW102", 29),
        ("SELF_TEST_TOPIC", 29),
        ("rmq_sys_x", 29),
        ("broker-a", 29),
        ("Here", 29),
        ("%RETRY%g", 0),
    ] {
        assert_eq!(
            code(requested_topic(&asked(topic), None, &config)),
            wanted,
            "{topic}"
        );
    }
    for (queues, wanted) in [(0, 0), (QUEUES_MAX, 0), (QUEUES_MAX + 1, 29), (-1, 29)] {
        let mut ask = asked("t");
        ask.write_queue_nums = queues;
        assert_eq!(
            code(requested_topic(&ask, None, &config)),
            wanted,
            "{queues}"
        );
    }
    for (perm, wanted) in [(0, 0), (2, 0), (7, 0), (8, 29), (99, 29), (-1, 29)] {
        let mut ask = asked("t");
        ask.perm = perm;
        assert_eq!(code(requested_topic(&ask, None, &config)), wanted, "{perm}");
    }
    for (attributes, wanted) in [
        ("", 0),
        ("+message.type=FIFO,+cleanup.policy=DELETE", 0),
        ("-message.type", 0),
        ("-mesage.type", 1),
        ("+no.such=1", 1),
        ("+message.type", 1),
        ("message.type=FIFO", 1),
        ("é", 1),
    ] {
        let mut ask = asked("t");
        ask.attributes = attributes;
        assert_eq!(
            code(requested_topic(&ask, None, &config)),
            wanted,
            "{attributes}"
        );
    }
}

#[test]
fn the_total_size_of_attributes_is_limited() {
    const CHANGE: &str = "+message.type=FIFO";
    for (bytes, wanted) in [(ATTRIBUTES_BYTES_MAX, 0), (ATTRIBUTES_BYTES_MAX + 1, 29)] {
        let attributes = format!("{CHANGE:bytes$}");
        let mut ask = asked("t");
        ask.attributes = &attributes;
        assert_eq!(
            code(requested_topic(&ask, None, &config())),
            wanted,
            "{bytes}"
        );
    }
}

#[test]
fn system_topics_are_not_deleted() {
    let config = config();
    assert_eq!(deletable("t", &config), Ok(()));
    assert_eq!(
        deletable("TBW102", &config).unwrap_err().to_string(),
        "The topic[TBW102] is conflict with system topic."
    );
    assert_eq!(code(deletable("Here", &config)), 29);
    assert_eq!(
        deletable(" ", &config).unwrap_err().to_string(),
        "The specified topic is blank."
    );
    assert_eq!(code(deletable(&"t".repeat(128), &config)), 29);
}
