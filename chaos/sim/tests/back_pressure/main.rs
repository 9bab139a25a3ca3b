//! Sends that lack replicas or bandwidth must not hold up the writes of other connections.

mod consumers;
mod distance;
mod pauses;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorumlog_drills::wire::{Connection, Frame, Message, Topic, code};
use quorumlog_protocol::codes::request;
use quorumlog_sim::clients::{connect, send_request};
use quorumlog_sim::host::tcp::Buffers;
use quorumlog_sim::worlds::writes::testbed::Testbed;
use serde_json::json;
use tokio::time::{Instant, sleep};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const OTHER_FOLLOWER: usize = 2;
const ALL_REPLICAS: &str = "totalReplicas=3\ninSyncReplicas=3\n";

/// The results of the requests of one connection.
#[derive(Debug, Default)]
struct Results {
    acknowledged: usize,
    refused: usize,
    unknown: usize,
    slowest_ms: u128,
    duration_ms: u128,
    last_error: String,
}

impl Results {
    #[track_caller]
    fn assert_acknowledged_within(&self, ms: u128) {
        assert!(
            self.refused + self.unknown == 0,
            "writes of another connection failed: {self:?}"
        );
        assert!(
            self.slowest_ms <= ms,
            "writes of another connection took over {ms} ms: {self:?}"
        );
    }
}

struct Client {
    connection: Connection,
    results: RefCell<Results>,
}

impl Client {
    async fn request(&self, request: Frame) {
        let begun = Instant::now();
        let response = self
            .connection
            .request_within(request, Duration::from_secs(5))
            .await
            .unwrap();
        let results = &mut *self.results.borrow_mut();
        results.slowest_ms = results.slowest_ms.max(begun.elapsed().as_millis());
        match response.code {
            code::SUCCESS => return results.acknowledged += 1,
            _ if response.remark_text().starts_with("[REFUSED]") => results.refused += 1,
            _ => results.unknown += 1,
        }
        results.last_error = format!("{} {}", response.code, response.remark_text());
    }
}

type Running = Rc<Cell<Option<Results>>>;

fn spawn(group: &mut Testbed, node: usize, work: impl AsyncFnOnce(&Client) + 'static) -> Running {
    let (interface, address) = (group.clients(), group.address(node));
    group.spawn(async move {
        let (connection, begun) = (connect(&interface, address).await.unwrap(), Instant::now());
        let client = Client {
            connection,
            results: RefCell::default(),
        };
        work(&client).await;
        Results {
            duration_ms: begun.elapsed().as_millis(),
            ..client.results.take()
        }
    })
}

/// Starts a client that sends `count` requests at a fixed interval, without waiting for responses.
fn paced(
    group: &mut Testbed,
    node: usize,
    count: u64,
    interval_ms: u64,
    request: fn(u64) -> Frame,
) -> Running {
    spawn(group, node, async move |client: &Client| {
        let requests = (0..count).map(|number| async move {
            sleep(Duration::from_millis(number * interval_ms)).await;
            client.request(request(number)).await;
        });
        join_all(requests).await;
    })
}

fn start(keys: &str) -> Testbed {
    let mut group = Testbed::start(keys);
    group.run_for(500);
    let setup = spawn(&mut group, FOLLOWER, async |client: &Client| {
        let put_group = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        client
            .request(put_group.with_body(r#"{"groupName":"g"}"#))
            .await;
        client.request(Topic::new("t", 1).request()).await;
        client.request(send(1)).await;
    });
    group.join(&setup).assert_acknowledged_within(1000);
    group
}

fn send(bytes: usize) -> Frame {
    send_request(&Message::new("t", 0, "key", vec![0; bytes]))
}

fn commit_or_lock(number: u64) -> Frame {
    if number % 4 == 3 {
        let queue = json!({"brokerName": "sim", "queueId": 0, "topic": "t"});
        let body = json!({"clientId": "c", "consumerGroup": "g", "mqSet": [queue]});
        return Frame::request(request::LOCK_BATCH_MQ).with_body(body.to_string());
    }
    Frame::request(request::UPDATE_CONSUMER_OFFSET)
        .with("consumerGroup", "g")
        .with("topic", "t")
        .with("queueId", 0)
        .with("commitOffset", number)
}

#[test]
fn commits_and_locks_pass_sends_that_lack_replicas() {
    for node in [LEADER, FOLLOWER] {
        let mut group = start(ALL_REPLICAS);
        let sends = paced(&mut group, node, 150, 10, |_| send(100));
        let commits = paced(&mut group, node, 60, 25, commit_or_lock);
        group.run_for(200);
        group.kill(OTHER_FOLLOWER);
        group.join(&commits).assert_acknowledged_within(100);
        let sends = group.join(&sends);
        assert!(sends.acknowledged > 0 && sends.refused > 100, "{sends:?}");
    }
}

#[test]
fn commits_and_locks_outlast_a_slow_election_behind_sends_that_lack_replicas() {
    let timers = "writeHoldTimeout=2000\nraftElectionTimeoutMin=600\nraftElectionTimeoutMax=900\n";
    let mut group = start(&format!("{ALL_REPLICAS}{timers}"));
    let commits = [FOLLOWER, OTHER_FOLLOWER].map(|node| {
        paced(&mut group, node, 150, 20, |_| send(100));
        paced(&mut group, node, 60, 50, commit_or_lock)
    });
    group.run_for(200);
    group.kill(LEADER);
    for commits in commits {
        group.join(&commits).assert_acknowledged_within(2000);
    }
}

#[test]
fn sends_that_lack_replicas_are_not_transmitted_repeatedly() {
    let mut group = start(ALL_REPLICAS);
    let link = (group.address(FOLLOWER).ip(), group.address(LEADER).ip());
    let transmitted = Arc::new(AtomicUsize::new(0));
    let counter = transmitted.clone();
    group.network().tap(move |written| {
        if (written.from, written.to) == link {
            counter.fetch_add(written.bytes.len(), Ordering::Relaxed);
        }
    });
    group.kill(OTHER_FOLLOWER);
    group.run_for(5);
    let sends = paced(&mut group, FOLLOWER, 32, 0, |_| send(256 << 10));
    let sends = group.join(&sends);
    assert_eq!(sends.refused, 32, "{sends:?}");
    let bytes = transmitted.load(Ordering::Relaxed);
    assert!(bytes <= 16 << 20, "{bytes} bytes for 8 MiB of sends");
}

/// Keeps 12 MiB in flight at a follower whose link to the leader carries 3 MB/s.
fn overload_thin_link(body_bytes: usize, commit_max_ms: u128) {
    let mut group = start("");
    let network = group.network();
    network.set_buffers(Buffers {
        bytes: 1 << 20,
        short_write_percent: 0,
    });
    network.set_bandwidth(group.machine(FOLLOWER), group.machine(LEADER), Some(3000));
    let sends = spawn(&mut group, FOLLOWER, async move |client: &Client| {
        let (begun, request) = (Instant::now(), send(body_bytes));
        let repeat = |_| async {
            while begun.elapsed() < Duration::from_secs(5) {
                tokio::join!(
                    client.request(request.clone()),
                    sleep(Duration::from_millis(200))
                );
            }
        };
        join_all((0..(12 << 20) / body_bytes).map(repeat)).await;
    });
    let commits = paced(&mut group, FOLLOWER, 50, 100, commit_or_lock);
    let sends = group.join(&sends);
    assert_eq!(sends.unknown, 0, "sends expired on the link: {sends:?}");
    let rate = sends.acknowledged * body_bytes / sends.duration_ms as usize;
    assert!(rate >= 2500 && sends.refused > 0, "{rate} kB/s: {sends:?}");
    group
        .join(&commits)
        .assert_acknowledged_within(commit_max_ms);
}

#[test]
fn a_thin_link_carries_small_sends_at_its_rate_and_the_rest_is_refused() {
    overload_thin_link(64 << 10, 1000);
}

#[test]
fn a_thin_link_carries_large_sends_at_its_rate_and_the_rest_is_refused() {
    overload_thin_link(1 << 20, 1000);
}

/// A commit waits for the transfer of one message, which takes 1.4 s.
#[test]
fn a_thin_link_carries_the_largest_sends_at_its_rate_and_the_rest_is_refused() {
    overload_thin_link(4 << 20, 1500);
}

#[test]
fn sends_that_wait_for_a_paused_replica_do_not_delay_commits_at_a_follower() {
    let mut group = start("allAckInSyncStateSet=true\n");
    let sends = paced(&mut group, FOLLOWER, 3000, 1, |_| send(100));
    let commits = [LEADER, FOLLOWER].map(|node| paced(&mut group, node, 60, 50, commit_or_lock));
    group.run_for(100);
    group.pause(OTHER_FOLLOWER);
    for commits in commits {
        group.join(&commits).assert_acknowledged_within(70);
    }
    let sends = group.join(&sends);
    assert!(sends.slowest_ms > 1500, "no send has waited: {sends:?}");
}

/// Returns the rate in messages per second at which one consumer pops and acknowledges a backlog.
async fn pop_rate(client: &Client, seconds: usize) -> usize {
    let (begun, mut count) = (Instant::now(), 0);
    let (sender, mut batches) = tokio::sync::mpsc::unbounded_channel();
    let pops = async {
        while begun.elapsed().as_secs() < seconds as u64 {
            let pop = Frame::pop("g", "t", 32, Duration::from_secs(60));
            let response = client.connection.call(pop).await.unwrap();
            for popped in response.popped("g").unwrap() {
                count += 1;
                // Offset 0 was popped before.
                let offset = popped.record.offset as usize;
                assert_eq!(offset, count, "a message was skipped or repeated");
                sender.send(popped.acknowledge()).unwrap();
            }
        }
        drop(sender);
    };
    let acks = stream::poll_fn(|task| batches.poll_recv(task));
    tokio::join!(
        pops,
        acks.for_each_concurrent(None, |ack| client.request(ack))
    );
    count / seconds
}

/// The replicas receive 20 MB/s, and a producer keeps 24 MiB in flight.
#[test]
#[ignore = "is a long simulation"]
fn a_pop_consumer_keeps_its_share_of_a_saturated_log() {
    const BODY_BYTES: usize = 16 << 10;
    for node in [LEADER, FOLLOWER] {
        let mut group = start("");
        let backlog = spawn(&mut group, node, async |client: &Client| {
            join_all((0..2000).map(|_| client.request(send(1)))).await;
            let first = Frame::pop("g", "t", 1, Duration::from_secs(60));
            client.request(first).await;
        });
        group.join(&backlog).assert_acknowledged_within(1000);
        for replica in [FOLLOWER, OTHER_FOLLOWER] {
            let (from, to) = (group.machine(LEADER), group.machine(replica));
            group.network().set_bandwidth(from, to, Some(20_000));
        }
        let sends = spawn(&mut group, node, async |client: &Client| {
            let repeat = |_| async {
                for _ in 0..2 {
                    client.request(send(BODY_BYTES)).await;
                }
            };
            join_all((0..(24 << 20) / BODY_BYTES).map(repeat)).await;
        });
        group.run_for(200);
        let acks = spawn(&mut group, node, async move |client: &Client| {
            let rate = pop_rate(client, 2).await;
            // A pop waits for 2 MiB. Behind all 8 MiB of the stream, the rate would be below 80.
            assert!(rate >= 200, "{rate} messages per second at node {node}");
        });
        group.join(&acks).assert_acknowledged_within(600);
        let sends = group.join(&sends);
        let rate = sends.acknowledged * BODY_BYTES / sends.duration_ms as usize;
        assert!(rate >= 17_000, "{rate} kB/s: {sends:?}");
        assert_eq!(sends.refused + sends.unknown, 0, "{sends:?}");
    }
}
