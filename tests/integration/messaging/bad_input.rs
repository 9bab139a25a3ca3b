//! Malformed input. Each case gets an error response or a closed connection, other clients are
//! unaffected, and the server's memory stays bounded.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::{StreamExt, stream};
use quorumlog_chaos::requests::malformed::{self, Malformed};
use quorumlog_chaos::requests::{Reaction, poke};
use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{SendForm, batch_body};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::semantics::send;
use crate::common::prelude::*;

const TOPIC: &str = "bad_input";
const PATIENCE: Duration = Duration::from_secs(10);
const CLOSED_WITHIN: Duration = Duration::from_millis(100);
/// Allowed growth of a node's resident memory during a test, in bytes.
const GROWTH_MAX: u64 = 96 * 1024 * 1024;

/// A well-behaved client that sends and pulls continuously, and must see no errors.
struct Healthy {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    task: tokio::task::JoinHandle<()>,
}

impl Healthy {
    fn start(connection: Connection) -> Healthy {
        let (stop, sent) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&sent));
        let task = tokio::spawn(async move {
            while !stopped.load(Ordering::Relaxed) {
                let at = count.load(Ordering::Relaxed);
                let key = format!("healthy-{at}");
                let stored = send(&connection, &Message::new(TOPIC, 0, &key, key.clone())).await;
                let pull = Pull::new("healthy", TOPIC, 0, stored.offset);
                let pulled = connection.pull(&pull).await.expect("a pull");
                assert_eq!(pulled.records[0].key(), Some(key.as_str()));
                count.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        });
        Healthy { stop, sent, task }
    }

    /// Requires ten more successful round trips, then stops the client.
    async fn end(self) {
        let before = self.sent.load(Ordering::Relaxed);
        let begun = Instant::now();
        while self.sent.load(Ordering::Relaxed) < before + 10 {
            let waited = begun.elapsed();
            assert!(waited < PATIENCE, "the healthy client is stalled");
            assert!(!self.task.is_finished(), "the other client has failed");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("the other client was not disturbed");
    }
}

/// The scenario `malformed-frames` sends the same input to real processes, and checks their memory.
#[apply(simulated)]
async fn malformed_frames_affect_only_their_own_connection() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let at = cluster.leader().await;
    let healthy = Healthy::start(cluster.connect(at).await);
    for to in [cluster.address(at), cluster.name_server(at)] {
        let cases = stream::iter(malformed::all(&mut Rng::new(7)));
        let send = async |case: Malformed| {
            let reaction = poke(to, &case.bytes, !case.hopeless, CLOSED_WITHIN).await;
            let may_reply = !case.hopeless && !case.what.contains("request cut at");
            match reaction.expect("the server listens") {
                Reaction::Closed => {}
                Reaction::Replied if may_reply => {}
                reaction => panic!("{}: {reaction:?}", case.what),
            }
        };
        cases.for_each_concurrent(16, send).await;
    }
    healthy.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn announced_lengths_take_no_memory() {
    // The healthy client does not retry, so its sends must be able to wait for an election.
    let setup = Setup::default().with("writeHoldTimeout", "2000");
    let cluster = setup.start(TOPIC, 1).await;
    let at = cluster.leader().await;
    let healthy = Healthy::start(cluster.connect(at).await);
    let before = cluster.resident(at);
    // 200 clients that each announce the largest frame and send a hundred bytes of it.
    let mut waiting = Vec::new();
    for _ in 0..200 {
        let mut stream = TcpStream::connect(cluster.address(at))
            .await
            .expect("the server listens");
        let length: u32 = 16 * 1024 * 1024 - 4;
        let mut bytes = length.to_be_bytes().to_vec();
        bytes.extend(100u32.to_be_bytes());
        bytes.resize(100, b'x');
        stream.write_all(&bytes).await.expect("a few bytes");
        waiting.push(stream);
    }
    // Once these later requests are served, the server has read the partial frames.
    let other = cluster.connect(at).await;
    for _ in 0..20 {
        other.max_offset(TOPIC, 0).await.expect("an offset");
    }
    let grown = cluster.resident(at).saturating_sub(before);
    assert!(grown < GROWTH_MAX, "grew by {} MiB", grown >> 20);
    drop(waiting);
    healthy.end().await;
}

/// Returns well-framed requests with invalid fields.
fn wrong_fields() -> Vec<(&'static str, Frame)> {
    let pull = |name: &str, value: &str| {
        let mut frame = Frame::request(code::PULL);
        for (name, value) in [
            ("consumerGroup", "g"),
            ("topic", TOPIC),
            ("queueId", "0"),
            ("queueOffset", "0"),
            ("maxMsgNums", "32"),
            ("sysFlag", "4"),
            ("commitOffset", "0"),
            ("suspendTimeoutMillis", "0"),
            ("subVersion", "0"),
            ("subscription", "*"),
        ] {
            frame = frame.with(name, value);
        }
        frame.with(name, value)
    };
    let message = Message::new(TOPIC, 0, "wrong", &b"x"[..]);
    let send = |name: &str, value: &str| send_request(&message).with(name, value);
    let mut cases = vec![
        ("queue", pull("queueId", "-2147483648")),
        ("queue beyond i32", pull("queueId", "2147483648")),
        ("queue text", pull("queueId", "abc")),
        (
            "offset beyond i64",
            pull("queueOffset", "9223372036854775808"),
        ),
        ("flag text", pull("sysFlag", "many")),
        ("send queue text", send("e", "one")),
        ("send queue beyond", send("e", "99999999999999999999")),
        ("send time text", send("g", "yesterday")),
        ("no fields", Frame::request(code::PULL)),
        ("send without fields", Frame::request(code::SEND_V2)),
        ("commit without fields", Frame::request(code::UPDATE_OFFSET)),
        (
            "heartbeat body",
            Frame::request(code::HEARTBEAT).with_body("{"),
        ),
        (
            "lock body",
            Frame::request(code::LOCK).with_body("nonsense"),
        ),
        (
            "send back",
            Frame::request(code::SEND_BACK).with("offset", "-1"),
        ),
    ];
    cases.push((
        "send back beyond",
        Frame::request(code::SEND_BACK)
            .with("offset", i64::MAX)
            .with("group", "g")
            .with("delayLevel", 1),
    ));
    cases
}

#[apply(simulated)]
async fn invalid_fields_get_an_error_and_the_connection_stays_open() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    for (what, frame) in wrong_fields() {
        let answer = leader.call(frame).await;
        assert!(
            matches!(answer, Err(WireError::Code { .. })),
            "{what}: {answer:?}"
        );
    }
    // The server must survive extreme but valid numbers. Any response is acceptable.
    for (count, offset) in [
        (i32::MAX, 0),
        (-1, 0),
        (0, 0),
        (32, i64::MAX),
        (32, i64::MIN),
    ] {
        let mut pull = Pull::new("g", TOPIC, 0, offset);
        pull.max_messages = count;
        let answer = leader.pull(&pull).await;
        let survived = matches!(answer, Ok(_) | Err(WireError::Code { .. }));
        assert!(survived, "{count} from {offset}: {answer:?}");
    }
    for body in bad_batches() {
        let options = SendOptions {
            form: SendForm::Batch,
            ..SendOptions::default()
        };
        let outcome = leader
            .send(&Message::new(TOPIC, 0, "", body), &options)
            .await;
        assert!(
            matches!(
                outcome,
                SendOutcome::Fail { .. } | SendOutcome::Info { code: Some(_), .. }
            ),
            "{outcome:?}"
        );
    }
    let mut many = Frame::request(code::ROUTE).with("topic", TOPIC);
    for at in 0..50_000 {
        many = many.with(&format!("field{at}"), at);
    }
    // Too many fields may close this connection, but no other.
    let _either = cluster.connect_leader().await.request(many).await;
    assert_eq!(
        leader.max_offset(TOPIC, 0).await,
        Ok(0),
        "nothing was stored"
    );
    let good = send(&leader, &Message::new(TOPIC, 0, "good", &b"x"[..])).await;
    assert_eq!(good.offset, 0);
}

/// Returns batch bodies with inconsistent lengths.
fn bad_batches() -> Vec<Vec<u8>> {
    let good = batch_body(&[Message::new(TOPIC, 0, "in-batch", &b"x"[..])]).to_vec();
    let mut cases: Vec<Vec<u8>> = (1..good.len()).map(|len| good[..len].to_vec()).collect();
    // Corrupt the body length. The leading total size is ignored, as in RocketMQ.
    for value in [u32::MAX, 1 << 30] {
        let mut bad = good.clone();
        bad[16..20].copy_from_slice(&value.to_be_bytes());
        cases.push(bad);
    }
    cases
}
