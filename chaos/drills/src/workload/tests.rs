//! Tests of the workload against stub servers that acknowledge every send and store nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::{DrainError, Drainer, Node, Producers, got_of};
use crate::history::{Recorder, Reply, What};
use crate::wire::sample::{DEAD, PATIENCE, server};
use crate::wire::{
    Connection, FLAG_RESPONSE, Frame, HeaderKind, SendOptions, WireError, code, decode_records,
};

async fn node() -> Node {
    let answer = |request: &Frame| match request.code {
        code::SEND | code::SEND_V2 => Frame::request(code::SUCCESS)
            .with("msgId", "0")
            .with("queueId", 0)
            .with("queueOffset", 0),
        // The response of a follower that forwards reads to its leader.
        code::RUNTIME_INFO => {
            Frame::request(code::SUCCESS).with_body(r#"{"table":{"raftReady":"false"}}"#)
        }
        _ => Frame::request(code::NOT_SUPPORTED),
    };
    Node {
        name: "n0".to_owned(),
        address: server(answer).await,
    }
}

#[tokio::test]
async fn a_node_that_is_not_ready_is_not_drained() {
    let recorder = Arc::new(Recorder::in_memory(|| 0));
    let mut drainer = Drainer::new(vec![node().await], "t", 1);
    drainer.settle = Duration::from_millis(200);
    drainer.timeout = PATIENCE;
    let drained = drainer.drain_all(&recorder).await;
    assert!(
        matches!(drained, Err(DrainError::Apart { .. })),
        "{drained:?}"
    );
}

/// Responds for a queue with the offsets 5 to 7, and skips the last two. In the topic `deleted`,
/// retention removes all three after the first was read. In any other topic the two are lost.
fn skipping_node(request: &Frame) -> Frame {
    static FIRST_WAS_READ: AtomicBool = AtomicBool::new(false);
    if request.code == code::RUNTIME_INFO {
        return Frame::request(code::SUCCESS).with_body(r#"{"table":{}}"#);
    }
    if request.code != code::PULL {
        let stored = Frame::request(code::SUCCESS).with("msgId", "0");
        return stored.with("queueId", 0).with("queueOffset", 7);
    }
    let is_first = request.number("queueOffset") == Some(5);
    let is_deleted =
        request.ext["topic"] == "deleted" && FIRST_WAS_READ.fetch_or(is_first, Ordering::Relaxed);
    let reply = if is_first {
        Frame::request(code::SUCCESS).with_body(crate::wire::sample::record())
    } else {
        Frame::request(code::PULL_OFFSET_MOVED)
    };
    reply
        .with("nextBeginOffset", if is_first { 6 } else { 8 })
        .with("minOffset", if is_deleted { 8 } else { 5 })
        .with("maxOffset", 8)
        .with("suggestWhichBrokerId", 0)
}

#[tokio::test]
async fn a_drain_shows_a_gap_for_a_loss_but_not_for_a_concurrent_deletion() {
    // Columns: topic, recorded minimum offset, recorded offsets.
    for (topic, first, offsets) in [("deleted", 8, vec![]), ("lost", 5, vec![5])] {
        let (name, address) = ("n0".to_owned(), server(skipping_node).await);
        let recorder = Arc::new(Recorder::in_memory(|| 0));
        let mut drainer = Drainer::new(vec![Node { name, address }], topic, 1);
        drainer.timeout = PATIENCE;
        drainer.drain_all(&recorder).await.unwrap();
        let last = recorder.events().unwrap().pop().unwrap();
        let What::Ok(Reply::Drain { got, min, max }) = last.what else {
            panic!("{last:?} is not a drain");
        };
        let read = Vec::from_iter(got.iter().map(|got| got.off));
        assert_eq!((min, read, max), (first, offsets, 8), "{topic}");
    }
}

#[tokio::test]
async fn producers_skip_a_dead_node_and_send_nothing_without_nodes() {
    let dead = Node {
        name: "dead".to_owned(),
        address: DEAD,
    };
    let recorder = Arc::new(Recorder::in_memory(|| 0));
    let mut load = Producers::new(vec![dead.clone(), node().await], "t", 2);
    load.messages = 10;
    load.timeout = PATIENCE;
    assert_eq!(load.start(&recorder).finish().await, 40);
    load.nodes = Vec::new();
    assert_eq!(load.start(&recorder).finish().await, 0);

    let mut drainer = Drainer::new(vec![dead], "t", 1);
    drainer.settle = Duration::from_millis(10);
    assert!(drainer.drain_all(&recorder).await.is_err());
}

/// Any defect in a record results in a key that no client sent, which the checker reports.
#[test]
fn a_corrupt_or_misplaced_record_gets_a_distinct_key() {
    let records = decode_records(crate::wire::sample::record().into()).unwrap();
    assert!(got_of(&records[0], "T", 3).key.starts_with("damaged"));
    let mut sent = records[0].clone();
    sent.body = super::body("k", 0);
    assert!(got_of(&sent, "T", 3).key.contains("under the key None"));
    sent.properties
        .insert("UNIQ_KEY".to_owned(), "k".to_owned());
    assert_eq!(got_of(&sent, "T", 3).key, "k");
    assert_eq!(got_of(&sent, "T", 1).key, "k of T 3");
}

#[tokio::test]
async fn a_connection_distinguishes_a_timeout_from_a_close() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let connection = Connection::open(address, PATIENCE).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    let short = Duration::from_millis(50);
    let silent = connection.request_within(Frame::request(105), short).await;
    assert_eq!(silent, Err(WireError::Timeout(short)));

    // The server sends a late response, a request of its own, and then an invalid frame.
    let mut push = Frame::request(code::NOTIFY_CONSUMERS_CHANGED).with("consumerGroup", "g");
    push.flag = crate::wire::FLAG_ONE_WAY;
    let mut late = Frame::request(code::SUCCESS);
    late.flag = FLAG_RESPONSE;
    for frame in [&late, &push] {
        server
            .write_all(&frame.encode(HeaderKind::Binary))
            .await
            .unwrap();
    }
    let pushed = connection.server_request(PATIENCE).await;
    assert_eq!(pushed.unwrap().ext["consumerGroup"], "g");
    let waiting = connection.request_within(Frame::request(105), PATIENCE);
    let nonsense = server.write_all(&[0, 0, 0, 1]);
    let (ended, written) = tokio::join!(waiting, nonsense);
    written.unwrap();
    assert!(matches!(ended, Err(WireError::Closed(_))), "{ended:?}");
    assert!(connection.wait_closed(PATIENCE).await);
    let options = SendOptions::default();
    let message = crate::wire::Message::new("t", 0, "k", &b"x"[..]);
    assert!(connection.send_reply(&message, &options).await.is_err());
}
