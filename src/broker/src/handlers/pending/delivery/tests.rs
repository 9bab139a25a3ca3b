use bytes::BytesMut;
use quorumlog_protocol::message::NewRecord;
use quorumlog_protocol::names::SCHEDULE_TOPIC;

use super::*;

#[test]
fn a_delivery_goes_to_the_real_topic_and_keeps_its_properties() {
    let properties = "TAGS\u{1}a\u{2}DELAY\u{1}3\u{2}REAL_TOPIC\u{1}t\u{2}REAL_QID\u{1}7\u{2}\
         UNIQ_KEY\u{1}K\u{2}";
    let mut bytes = BytesMut::new();
    NewRecord {
        topic: SCHEDULE_TOPIC,
        queue_id: 2,
        born_ms: 1,
        store_ms: 2,
        body: b"body",
        properties: properties.as_bytes(),
        ..NewRecord::sample()
    }
    .encode(&mut bytes);
    let record = Record::parse(&bytes).unwrap();
    assert_eq!(
        Delivery::of(&record),
        Delivery {
            topic: "t",
            queue: 7,
            properties: properties.into(),
            sys_flag: 0,
            prepared_transaction_offset: 0,
        }
    );
}

#[test]
fn a_message_whose_topic_has_changed_is_not_lost() {
    let delivery = |topic| Delivery {
        topic,
        queue: 7,
        properties: b"KEYS\x01k\x02".to_vec(),
        sys_flag: 0,
        prepared_transaction_offset: 0,
    };
    let sized = |queues| TopicConfig::plain("t", queues, PERM_READ_WRITE);
    let kept = "rmq_sys_TOPIC_DELETED_BEFORE_DELIVERY";
    let table = [
        // Columns: destination topic, its current configuration, resulting topic and queue.
        ("t", Some(sized(8)), "t", 7),
        ("t", Some(sized(4)), "t", 3),
        ("%RETRY%g", None, "%RETRY%g", 0),
        ("t", None, kept, 0),
        ("t", Some(sized(0)), kept, 0),
    ];
    for (topic, now, goes_to, queue) in table {
        let mut place = delivery(topic);
        place.fit(now.as_ref());
        assert_eq!((place.topic, place.queue), (goes_to, queue), "{topic}");
        let names_its_topic = place
            .properties
            .ends_with(b"REAL_TOPIC\x01t\x02REAL_QID\x017\x02");
        assert_eq!(names_its_topic, goes_to == kept, "{topic}");
    }
}
