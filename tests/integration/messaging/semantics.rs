//! Queue semantics for consumers: offsets, committed offsets, tags and long polling.

use quorumlog_drills::wire::Stored;
use tokio::time::Instant;

use super::assert_elapsed;
use crate::common::prelude::*;

const GROUP: &str = "readers";
const PATIENCE: Duration = Duration::from_secs(20);

/// Sends, and requires an acknowledgement.
pub async fn send(connection: &Connection, message: &Message) -> Stored {
    let outcome = send_once(connection, message).await;
    match outcome.stored() {
        Some(stored) => stored.clone(),
        None => panic!("{} was not stored: {outcome:?}", message.key),
    }
}

async fn send_tagged(connection: &Connection, topic: &str, tags: &[&str]) {
    for (at, tag) in tags.iter().enumerate() {
        let mut message = Message::new(topic, 0, &format!("{topic}-{at}"), tag.as_bytes().to_vec());
        message.body = format!("body {at}").into();
        if !tag.is_empty() {
            message = message.with_tag(tag);
        }
        assert_eq!(send(connection, &message).await.offset, at as i64);
    }
}

#[apply(simulated)]
async fn offsets_start_at_zero_and_pulls_return_the_next_offset() {
    let cluster = Setup::default().start("offsets", 2).await;
    let leader = cluster.connect_leader().await;
    for at in 0..5 {
        let key = format!("offsets-{at}");
        let stored = send(&leader, &Message::new("offsets", 1, &key, key.clone())).await;
        assert_eq!((stored.queue, stored.offset), (1, at));
    }
    assert_eq!(leader.max_offset("offsets", 1).await, Ok(5));
    assert_eq!(min_offset(&leader, "offsets", 1).await, Ok(0));
    assert_eq!(leader.max_offset("offsets", 0).await, Ok(0));
    assert_eq!(leader.max_offset("no_such_topic", 0).await, Ok(0));

    let found = leader.pull(&Pull::new(GROUP, "offsets", 1, 2)).await;
    let found = found.expect("messages");
    let offsets: Vec<i64> = found.records.iter().map(|record| record.offset).collect();
    assert_eq!((offsets, found.next), (vec![2, 3, 4], 5));
    assert!(found.records.is_sorted_by_key(|record| record.position));
    for (queue, offset, code, next) in [
        (1, 5, code::PULL_NOT_FOUND, 5),
        (1, 99, code::PULL_OFFSET_MOVED, 5),
        (1, -1, code::PULL_OFFSET_MOVED, 0),
        (0, 0, code::PULL_NOT_FOUND, 0),
        (0, 7, code::PULL_OFFSET_MOVED, 0),
    ] {
        let pull = Pull::new(GROUP, "offsets", queue, offset);
        let none = leader.pull(&pull).await.expect("an answer");
        assert_eq!(
            (none.code, none.next, none.records.len()),
            (code, next, 0),
            "queue {queue} from {offset}"
        );
    }
    let third = found.records[0].store_ms;
    let at = search_offset(&leader, "offsets", 1, third).await;
    assert_eq!(at, Ok(2));
    assert_eq!(search_offset(&leader, "offsets", 1, 0).await, Ok(0));
    let future = third + 3_600_000;
    assert_eq!(search_offset(&leader, "offsets", 1, future).await, Ok(5));
}

#[apply(simulated)]
async fn a_committed_offset_survives_a_failover() {
    let mut cluster = Setup::default().start("commits", 2).await;
    let leader = cluster.connect_leader().await;
    subscribe(&leader, "c1", GROUP, "commits").await;
    for queue in 0..2 {
        let offset = leader.consumer_offset(GROUP, "commits", queue).await;
        assert_eq!(offset, Ok(None));
    }
    for offset in [30, 10] {
        let committed = leader.commit_offset(GROUP, "commits", 0, offset).await;
        committed.expect("a commit");
        let now = leader.consumer_offset(GROUP, "commits", 0).await;
        assert_eq!(now, Ok(Some(offset)), "a smaller offset overwrites");
    }
    let message = Message::new("commits", 1, "only", "only");
    send(&leader, &message).await;
    let committed = leader.commit_offset(GROUP, "commits", 1, 1).await;
    committed.expect("a commit");
    let lost = leader.pull(&Pull::new(GROUP, "commits", 1, -1)).await;
    let lost = lost.expect("an answer");
    assert_eq!((lost.code, lost.next), (code::PULL_OFFSET_MOVED, 1));
    let missing = leader.commit_offset(GROUP, "no_such_topic", 0, 1).await;
    assert_code(missing, code::TOPIC_NOT_EXIST);

    let dead = cluster.leader().await;
    cluster.kill(&[dead]);
    let next = cluster.connect_leader().await;
    let offset = next.consumer_offset(GROUP, "commits", 0).await;
    assert_eq!(offset, Ok(Some(10)));
}

#[apply(simulated)]
async fn a_pull_by_tag_returns_matches_and_skips_the_rest() {
    let cluster = Setup::default().start("tags", 1).await;
    let leader = cluster.connect_leader().await;
    send_tagged(&leader, "tags", &["A", "B", "", "A", "C"]).await;
    for (expression, offsets, code) in [
        ("A", vec![0, 3], code::SUCCESS),
        (" A || B ", vec![0, 1, 3], code::SUCCESS),
        ("*", vec![0, 1, 2, 3, 4], code::SUCCESS),
        ("", vec![0, 1, 2, 3, 4], code::SUCCESS),
        ("D", vec![], code::PULL_RETRY),
    ] {
        let mut pull = Pull::new(GROUP, "tags", 0, 0);
        pull.subscription = Some(expression.to_owned());
        let pulled = leader.pull(&pull).await.expect("an answer");
        let got: Vec<i64> = pulled.records.iter().map(|record| record.offset).collect();
        assert_eq!((got, pulled.code), (offsets, code), "{expression:?}");
        assert_eq!(pulled.next, 5, "{expression:?} examined everything");
    }

    // A pull without a subscription uses the subscription from the heartbeat.
    let mut pull = Pull::new("heartbeat_tags", "tags", 0, 0);
    pull.subscription = None;
    let consumer = Consumer::new("heartbeat_tags", "tags", "B", 7);
    leader
        .heartbeat("c1", &[], &[consumer])
        .await
        .expect("a heartbeat");
    pull.subscription_version = 7;
    let pulled = leader.pull(&pull).await.expect("an answer");
    let got: Vec<i64> = pulled.records.iter().map(|record| record.offset).collect();
    assert_eq!(got, [1]);
}

#[apply(simulated)]
async fn a_long_poll_is_woken_only_by_a_matching_message() {
    let cluster = Setup::default().start("polls", 1).await;
    let leader = cluster.connect_leader().await;
    let mut pull = Pull::new(GROUP, "polls", 0, 0);
    pull.suspend = Some(Duration::from_secs(1));
    let begun = Instant::now();
    let none = leader.pull(&pull).await.expect("an answer");
    assert_eq!((none.code, none.next), (code::PULL_NOT_FOUND, 0));
    assert_elapsed(begun, 1_000..=1_010);

    pull.suspend = Some(Duration::from_secs(25));
    pull.subscription = Some("wanted".to_owned());
    // Send on the same connection, which a long poll must not block.
    let wake = send_tagged(&leader, "polls", &["other", "wanted"]);
    let begun = Instant::now();
    let (woken, ()) = tokio::join!(leader.pull(&pull), wake);
    assert_elapsed(begun, 0..=20);
    let woken = woken.expect("an answer");
    assert_eq!(woken.code, code::SUCCESS);
    let tags: Vec<_> = woken.records.iter().map(|r| r.property("TAGS")).collect();
    assert_eq!((tags, woken.next), (vec![Some("wanted")], 2));

    // A poll that has skipped a message reports no new messages at its deadline.
    (pull.offset, pull.suspend) = (2, Some(Duration::from_secs(3)));
    let skipped = Message::new("polls", 0, "skipped", "body").with_tag("other");
    let begun = Instant::now();
    let (none, _stored) = tokio::join!(leader.pull(&pull), send(&leader, &skipped));
    assert_elapsed(begun, 3_000..=3_010);
    let none = none.expect("an answer");
    assert_eq!((none.code, none.next), (code::PULL_NOT_FOUND, 3));
}

#[apply(simulated)]
async fn a_batch_is_stored_as_consecutive_records_with_their_own_properties() {
    let cluster = Setup::default().start("batches", 1).await;
    let leader = cluster.connect_leader().await;
    send_tagged(&leader, "batches", &["first"]).await;
    let messages: Vec<Message> = (0..10)
        .map(|at| {
            let key = format!("in-batch-{at}");
            Message::new("batches", 0, &key, key.clone()).with_tag(&format!("T{at}"))
        })
        .collect();
    let outcome = send_batch(&leader, &messages, &SendOptions::default()).await;
    let stored = outcome.stored().unwrap_or_else(|| panic!("{outcome:?}"));
    assert_eq!(stored.offset, 1);
    assert_eq!(stored.id.split(',').count(), 10);
    let pull = Pull::new(GROUP, "batches", 0, 1);
    let records = read_at_least(&leader, pull, 10, PATIENCE).await;
    assert_eq!(records.len(), 10);
    for (at, record) in records.iter().enumerate() {
        assert_eq!(record.offset, at as i64 + 1);
        assert_eq!(record.key(), Some(format!("in-batch-{at}").as_str()));
        assert_eq!(record.property("TAGS"), Some(format!("T{at}")).as_deref());
    }
}

/// After "not found", a client would ask for the end of the queue and skip a concurrent send.
#[apply(simulated)]
async fn a_new_group_starts_at_the_first_offset_of_an_empty_queue() {
    let cluster = Setup::default().start("empty", 1).await;
    let follower = cluster.connect_follower().await;
    for (topic, expected) in [
        ("empty", (0, Some(0))),
        ("%RETRY%readers", (0, Some(0))),
        ("no_such_topic", (code::QUERY_NOT_FOUND, None)),
    ] {
        let query = Frame::request(code::QUERY_OFFSET)
            .with("consumerGroup", GROUP)
            .with("topic", topic)
            .with("queueId", 0);
        let reply = follower.request(query).await.expect("a reply");
        assert_eq!((reply.code, reply.number("offset")), expected, "{topic}");
    }
}
