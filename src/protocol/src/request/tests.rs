//! Tests of the header fields of admin requests.

use super::*;
use crate::header::SentExt;

fn ext(fields: &[(&str, &str)]) -> Ext {
    let mut ext = SentExt::new();
    for (name, value) in fields {
        ext.push(name, value);
    }
    ext.received()
}

#[test]
fn a_topic_to_create_has_a_known_filter_type() {
    let fields = |filter| {
        ext(&[
            ("topic", "T"),
            ("readQueueNums", "2"),
            ("writeQueueNums", "3"),
            ("perm", "6"),
            ("topicFilterType", filter),
            ("order", "true"),
        ])
    };
    let single = fields("SINGLE_TAG");
    let topic = CreateTopic::read(&single).unwrap();
    assert_eq!((topic.read_queue_nums, topic.write_queue_nums), (2, 3));
    assert!(topic.order && !topic.multi_tag);
    assert!(CreateTopic::read(&fields("MULTI_TAG")).unwrap().multi_tag);
    assert!(CreateTopic::read(&fields("NONSENSE")).is_err());
}
