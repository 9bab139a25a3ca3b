//! Every node serves every client: it forwards sends, serves reads and routes, and deduplicates
//! retries.

mod catch_up;
mod long_polls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::BytesMut;
use quorumlog_drills::simulator::connect;
use quorumlog_drills::wire::{HeaderKind, split};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::prelude::*;
use crate::messaging::semantics::send;

const PATIENCE: Duration = Duration::from_secs(20);

#[apply(simulated)]
async fn every_node_accepts_sends_and_serves_the_same_records() {
    let cluster = Setup::default().start("anywhere", 1).await;
    for at in 0..cluster.len() {
        let node = cluster.connect(at).await;
        let key = format!("via-{at}");
        let stored = send(&node, &Message::new("anywhere", 0, &key, key.clone())).await;
        assert_eq!(stored.offset, at as i64);
    }
    let mut all = Vec::new();
    for at in 0..cluster.len() {
        let node = cluster.connect(at).await;
        let pull = Pull::new("readers", "anywhere", 0, 0);
        let mut records = read_at_least(&node, pull, cluster.len(), PATIENCE).await;
        for record in &mut records {
            // Only the store host differs between nodes: it is the address of the serving node.
            assert_eq!(record.store_host.ip(), node.peer().ip());
            record.store_host = node.peer();
            record.store_host.set_port(0);
        }
        all.push(records);
    }
    assert_eq!(all[0], all[1]);
    assert_eq!(all[0], all[2]);
}

#[apply(simulated)]
async fn a_retry_is_deduplicated_even_after_a_failover() {
    let mut cluster = Setup::default().start("again", 1).await;
    let leader = cluster.connect_leader().await;
    let message = Message::new("again", 0, "once", &b"only once"[..]);
    let first = send(&leader, &message).await;
    assert_eq!(send(&leader, &message).await, first);
    for at in cluster.followers().await {
        let follower = cluster.connect(at).await;
        let again = send(&follower, &message).await;
        assert_eq!((again.queue, again.offset), (first.queue, first.offset));
        assert_eq!(again.position, first.position);
    }
    // The same key with a different body is a different message.
    let other = Message::new("again", 0, "once", &b"other bytes"[..]);
    assert_eq!(send(&leader, &other).await.offset, 1);
    // A pulled message that a consumer sends again is also new. Clients mark pulled messages with
    // MAX_OFFSET.
    let pulled = message.clone().with_property("MAX_OFFSET", "2");
    assert_eq!(send(&leader, &pulled).await.offset, 2);

    let dead = cluster.leader().await;
    cluster.kill(&[dead]);
    let at = cluster.leader().await;
    let again = send(&cluster.connect(at).await, &message).await;
    assert_eq!(
        (again.offset, again.position),
        (first.offset, first.position)
    );
    cluster.restart_dead().await;
    let leader = cluster.connect_leader().await;
    assert_eq!(leader.max_offset("again", 0).await, Ok(3));
}

#[apply(simulated)]
async fn a_lagging_follower_forwards_pulls_for_unknown_queues() {
    let cluster = Cluster::start().await;
    let leader = cluster.connect_leader().await;
    let follower = cluster.connect_follower().await;
    let applied = async |node: &Connection| {
        let table = node.runtime_info().await.expect("runtime info");
        table["raftApplied"].parse::<u64>().expect("an index")
    };
    let mut lagged = 0;
    for round in 0..20 {
        // The pull follows the leader's response immediately, before the follower has applied the
        // change.
        let name = format!("new-{round}");
        for queues in 1..=2 {
            let created = leader.create_topic(&Topic::new(&name, queues)).await;
            created.expect("a topic");
            let pull = Pull::new("readers", &name, queues - 1, 0);
            let (own, leaders, pulled) =
                tokio::join!(applied(&follower), applied(&leader), follower.pull(&pull));
            assert!(pulled.is_ok(), "{name}, queue {}: {pulled:?}", queues - 1);
            lagged += usize::from(own < leaders);
        }
    }
    assert!(lagged > 0, "the follower never lagged");
}

#[apply(simulated)]
async fn pipelined_requests_through_a_follower_take_effect_in_order() {
    const BURST: i64 = 200;
    let cluster = Setup::default().start("in-turn", 1).await;
    let leader = cluster.connect_leader().await;
    // This pull creates the consumer group.
    let pull = Pull::new("readers", "in-turn", 0, 0);
    leader.pull(&pull).await.expect("an answer");
    let follower = cluster.address(cluster.followers().await[0]);
    for round in 0..5 {
        let numbers = round * BURST..(round + 1) * BURST;
        let commit = |offset| {
            Frame::request(code::UPDATE_OFFSET)
                .with("consumerGroup", "readers")
                .with("topic", "in-turn")
                .with("queueId", 0)
                .with("commitOffset", offset)
        };
        for reply in in_one_write(follower, numbers.clone().map(commit)).await {
            assert_eq!(reply.code, code::SUCCESS, "{reply:?}");
        }
        let offset = leader.consumer_offset("readers", "in-turn", 0).await;
        assert_eq!(offset, Ok(Some(numbers.end - 1)));

        let send = |at| {
            let key = format!("in-turn-{at}");
            send_request(&Message::new("in-turn", 0, &key, key.clone()))
        };
        let replies = in_one_write(follower, numbers.clone().map(send)).await;
        let offsets = replies.iter().map(|reply| reply.number("queueOffset"));
        assert_eq!(
            offsets.collect::<Vec<_>>(),
            numbers.map(Some).collect::<Vec<_>>()
        );
    }
}

#[apply(simulated)]
async fn a_pull_through_a_follower_does_not_overtake_an_earlier_commit() {
    let setup = Setup::default().with("slaveReadEnable", "false");
    let cluster = setup.start("commits", 1).await;
    let leader = cluster.connect_leader().await;
    send(&leader, &Message::new("commits", 0, "key", "body")).await;
    let pull = Pull::new("readers", "commits", 0, 0);
    leader.pull(&pull).await.expect("an answer");
    let follower = cluster.address(cluster.followers().await[0]);
    let commit = Frame::request(code::UPDATE_OFFSET)
        .with("consumerGroup", "readers")
        .with("topic", "commits")
        .with("queueId", 0)
        .with("commitOffset", 5);
    let pull = Pull {
        commit: Some(10),
        ..pull
    }
    .request();
    in_one_write(follower, [commit, pull].into_iter()).await;
    // The pull's commit is written after its response.
    sleep(Duration::from_millis(200)).await;
    let offset = leader.consumer_offset("readers", "commits", 0).await;
    assert_eq!(offset, Ok(Some(10)));
}

/// Returns a group whose sends wait for a paused replica, and its running follower.
async fn with_waiting_sends(setup: Setup, topic: &str) -> (Cluster, usize) {
    let setup = setup.with("totalReplicas", "3");
    let mut cluster = setup.with("inSyncReplicas", "3").start(topic, 1).await;
    let followers = cluster.followers().await;
    let follower = cluster.connect(followers[0]).await;
    until_stored(&follower, topic).await;
    cluster.pause(followers[1]);
    (cluster, followers[0])
}

#[apply(simulated)]
async fn a_forwarded_send_without_wait_is_not_held_by_its_neighbours() {
    let (cluster, follower) = with_waiting_sends(Setup::default(), "mixed").await;
    let mut bytes = BytesMut::new();
    for (opaque, waits) in [(1, "true"), (2, "false")] {
        let message = Message::new("mixed", 0, waits, "body").with_property("WAIT", waits);
        let mut request = send_request(&message);
        request.opaque = opaque;
        bytes.extend_from_slice(&request.encode(HeaderKind::Json));
    }
    let mut stream = connect(cluster.address(follower)).await.unwrap();
    stream.write_all(&bytes.split()).await.expect("a write");
    let first = loop {
        assert!(stream.read_buf(&mut bytes).await.expect("a reply") > 0);
        if let Some(reply) = split(&mut bytes).expect("a frame") {
            break reply;
        }
    };
    assert_eq!((first.opaque, first.code), (2, code::SUCCESS));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_waiting_send_does_not_keep_a_large_frame_in_memory() {
    const LARGE: usize = 8 << 20;
    let setup = Setup::default().with_slow_elections();
    let (cluster, follower) = with_waiting_sends(setup, "small").await;
    let before = cluster.peak_resident(follower);
    let unknown = Frame::request(9_999).with_body(vec![0; LARGE]);
    let small = send_request(&Message::new("small", 0, "key", "x"));
    let pairs = std::iter::repeat_n([unknown, small], 30).flatten();
    in_one_write(cluster.address(follower), pairs).await;
    let grown = cluster.peak_resident(follower) - before;
    assert!(grown < 12 * LARGE as u64, "{grown} bytes");
}

/// Sends all requests in one TCP write, and returns the responses in request order.
pub async fn in_one_write(to: SocketAddr, requests: impl Iterator<Item = Frame>) -> Vec<Frame> {
    let mut bytes = BytesMut::new();
    let mut waiting = 0;
    for mut request in requests {
        request.opaque = waiting;
        bytes.extend_from_slice(&request.encode(HeaderKind::Json));
        waiting += 1;
    }
    let exchange = async {
        let mut stream = connect(to).await.expect("a connection");
        stream.write_all(&bytes).await.expect("a write");
        let (mut input, mut replies) = (BytesMut::new(), BTreeMap::new());
        while replies.len() < waiting as usize {
            let read = stream.read_buf(&mut input).await.expect("a reply");
            assert!(read > 0, "closed after {} replies", replies.len());
            while let Some(reply) = split(&mut input).expect("a frame") {
                replies.insert(reply.opaque, reply);
            }
        }
        replies.into_values().collect()
    };
    let replies = tokio::time::timeout(PATIENCE, exchange).await;
    replies.expect("all replies in time")
}

#[apply(simulated)]
async fn a_send_creates_its_topic_and_every_name_server_routes_it() {
    let cluster = Cluster::start().await;
    let follower = cluster.connect_follower().await;
    let message = Message::new("made_by_a_send", 3, "k", &b"x"[..]);
    let stored = send(&follower, &message).await;
    assert_eq!((stored.queue, stored.offset), (3, 0));
    let leader = cluster.address(cluster.leader().await).to_string();
    for at in 0..cluster.len() {
        let route = cluster
            .wait_route_where(at, "made_by_a_send", |route| {
                route.broker(BROKER).is_some_and(|broker| {
                    broker.broker_addrs.get(&0) == Some(&leader)
                        && broker.broker_addrs.len() == cluster.len()
                })
            })
            .await;
        let queues = route.queues(BROKER).expect("the group's queues");
        assert_eq!((queues.read_queue_nums, queues.write_queue_nums), (4, 4));
    }
}

#[apply(simulated)]
async fn every_write_front_accepts_all_queues_one_to_one() {
    let cluster = Setup::default().start("fronts", 4).await;
    let route = cluster
        .wait_route_where(0, "fronts", |route| {
            route.broker_datas.len() == 1 + cluster.len()
        })
        .await;
    let idle = format!("{BROKER}-front-n0");
    let mut addresses = BTreeSet::new();
    let mut sent = 0;
    for front in &route.broker_datas {
        if front.broker_name == BROKER {
            continue;
        }
        let queues = route.queues(&front.broker_name).expect("its queues");
        let offered = if front.broker_name == idle { 0 } else { 4 };
        assert_eq!((queues.write_queue_nums, queues.perm), (offered, 2));
        let address = front.broker_addrs.get(&0).expect("its address");
        addresses.insert(address.clone());
        let address = address.parse().expect("an address");
        let node = Connection::open(address, PATIENCE).await.expect("a front");
        // Only Java clients send the broker name.
        let options = SendOptions {
            broker_name: (sent == 0).then(|| front.broker_name.clone()),
            ..SendOptions::default()
        };
        for queue in 0..4 {
            let key = format!("front-{sent}-{queue}");
            let outcome = node
                .send(&Message::new("fronts", queue, &key, key.clone()), &options)
                .await;
            assert!(outcome.stored().is_some(), "{outcome:?}");
        }
        sent += 1;
    }
    assert_eq!(addresses.len(), cluster.len(), "one front a node");
    let leader = cluster.connect_leader().await;
    for queue in 0..4 {
        let stored = leader.max_offset("fronts", queue).await.expect("an offset");
        assert_eq!(stored, sent, "queue {queue}");
    }
}

/// A follower checks its freshness once a second, and can begin to serve between two checks.
#[apply(simulated)]
async fn a_follower_accepts_long_polls_as_soon_as_it_serves_again() {
    let mut cluster = Setup::default().start("idle", 1).await;
    let paused = cluster.followers().await[0];
    let follower = cluster.connect(paused).await;
    let pull = Pull {
        suspend: Some(Duration::from_millis(100)),
        ..Pull::new("readers", "idle", 0, 0)
    };
    follower.pull(&pull).await.unwrap();
    for _ in 0..3 {
        cluster.pause(paused);
        sleep(Duration::from_secs(6)).await;
        cluster.resume(paused);
        sleep(Duration::from_millis(300)).await;
        for _ in 0..10 {
            assert!(follower.pull(&pull).await.unwrap().records.is_empty());
        }
    }
}
