//! One hostile client attacks each row of `docs/reference/limits.md`, while another client sends
//! messages.
//!
//! The limits on memory keep their defaults. The limits on counts are lowered, so that a debug
//! build reaches them in seconds.

mod capacity;
mod fan_out;
mod grpc;
mod strangers;
mod work;
mod write_rate;
mod write_stream;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use bytes::BytesMut;
use parking_lot::Mutex;
use quorumlog_chaos::requests::Subject;
use quorumlog_drills::wire::{self, HeaderKind};
use quorumlog_limits::Resource;
use quorumlog_protocol::codes::request;
use rustix::process::{self, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::fixture::*;
use crate::common::grpc::Client;
use crate::common::prelude::*;

/// The documented bound on the memory of a node, for each GiB of its machine.
const RESIDENT_MAX: u64 = 300 << 20;
/// The time for which an attack continues after it has reached its limit.
const SUSTAINED: Duration = Duration::from_millis(1500);
const REACHED_WITHIN: Duration = Duration::from_secs(60);
/// The time after which a read that waits for memory is refused.
const ASKS_AGAIN: Duration = Duration::from_secs(5);
const MIB: usize = 1 << 20;

/// The attacker's own runtime. On the test's runtime, hundreds of tasks that encode requests would
/// delay the well-behaved client before it reaches the server.
static ATTACKER: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap()
});

/// The way in which each connection of an attack behaves.
#[derive(Clone, Copy, PartialEq)]
enum Manner {
    /// Sends up to this many requests ahead of the responses.
    Pipelines(usize),
    /// Sends this many requests in each `ASKS_AGAIN`, and reads no response.
    Ignores(usize),
    /// Sends all but the last byte of a frame of 16 MiB.
    Stalls,
    /// Sends most of the largest TLS handshake message that the server accepts.
    StallsHandshake,
    /// Attacks the gRPC port instead, with this many calls at a time.
    Grpc(usize, grpc::Call),
}

struct Attack {
    /// The key of the limit that must stop the attack, or "" if the attack spends only time.
    key: &'static str,
    /// The lowered value of the limit.
    limit: Option<u64>,
    connections: usize,
    manner: Manner,
    /// Builds the request with a number. The topic `big` has large messages, `many` has 3,000 small
    /// ones, and `idle` has none.
    request: fn(usize) -> Frame,
}

/// Returns whether the server is a debug build, which needs more than ten times as long for the
/// same work. It gets longer election timeouts and smaller batches.
fn is_debug_server() -> bool {
    cfg!(debug_assertions) && other_server().is_none()
}

/// Lets the test open thousands of connections.
fn raise_descriptor_limit() {
    let mut limit = getrlimit(process::Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(process::Resource::Nofile, limit).unwrap();
}

fn about(topic: &str, group: &str, number: usize) -> Subject {
    Subject {
        topic: topic.into(),
        group: group.into(),
        client: format!("c{number}"),
        ..named("")
    }
}

fn numbered(number: usize) -> Subject {
    named(&format!("{number:x<120}"))
}

fn long_poll(_: usize) -> Frame {
    let pull = about("idle", "g", 0).request(11);
    pull.with("sysFlag", 6).with("suspendTimeoutMillis", 60_000)
}

fn large_send(_: usize) -> Frame {
    named("many").request(310).with_body(vec![0; MIB])
}

fn lock(number: usize) -> Frame {
    let queue = |id| json!({"brokerName": BROKER, "queueId": id, "topic": "wide"});
    let group = format!("g{}", number % 20);
    let queues: Vec<_> = (0..256).map(queue).collect();
    let body = json!({"clientId": "c", "consumerGroup": group, "mqSet": queues});
    Frame::request(request::LOCK_BATCH_MQ).with_body(body.to_string())
}

fn half_message(_: usize) -> Frame {
    let properties = vec![
        ("TRAN_MSG".into(), "true".into()),
        ("PGROUP".into(), "g".into()),
    ];
    Subject {
        properties,
        ..named("many")
    }
    .request(310)
}

fn costly_filter(number: usize) -> Frame {
    let sql = Vec::from_iter((0..1000).map(|at| format!("p{at}='{number}'"))).join(" OR ");
    let pull = long_poll(number)
        .with("topic", "many")
        .with("expressionType", "SQL92");
    pull.with("subscription", sql)
}

#[rustfmt::skip]
fn attacks() -> Vec<Attack> {
    use Manner::*;
    let attack = |key, limit, connections, manner, request| {
        Attack { key, limit, connections, manner, request }
    };
    vec![
        attack("maxClientConnections", Some(200), 250, Ignores(1), |_| Frame::request(request::GET_BROKER_CLUSTER_INFO)),
        attack("maxClientBufferBytes", None, 16, Stalls, |_| Frame::request(request::SEND_MESSAGE_V2)),
        attack("maxClientBufferBytes", None, 150, Ignores(200), |_| {
            about("big", "g", 0).request(11)
        }),
        attack("maxClientBufferBytes", None, 150, Ignores(200), |at| {
            long_poll(at).with("topic", "big")
        }),
        attack("maxWriteQueueBytes", Some(24 << 20), 24, Pipelines(8), large_send),
        attack("maxQueuedReads", Some(200), 8, Pipelines(500), |_| {
            Subject { key: "k".into(), ..named("many") }.request(12)
        }),
        attack("maxLongPollBytes", None, 16, Pipelines(4000), long_poll),
        attack("", None, 1, Pipelines(4000), |at| long_poll(at).with_body(vec![0; 127 << 10])),
        attack("maxRegistrationBytes", None, 64, Pipelines(4), |at| {
            let group = |id| json!({"groupName": format!("p{at}-{id}")});
            let groups: Vec<_> = (0..200).map(group).collect();
            let body = json!({"clientID": format!("c{at}"), "producerDataSet": groups});
            Frame::request(request::HEART_BEAT).with_body(body.to_string())
        }),
        attack("maxSendBytesPerSecond", Some(4 << 20), 2, Pipelines(2), large_send),
        attack("maxTopics", Some(300), 2, Pipelines(8), |at| numbered(at).request(17)),
        attack("maxQueues", Some(5000), 2, Pipelines(8), |at| {
            numbered(at).request(17).with("readQueueNums", 64)
        }),
        attack("maxGroups", Some(300), 2, Pipelines(8), |at| numbered(at).request(200)),
        attack("maxAutoCreateTopics", Some(300), 2, Pipelines(8), |at| numbered(at).request(310)),
        attack("maxAutoCreateGroups", Some(300), 2, Pipelines(8), |at| {
            about("idle", &format!("{at:x<120}"), 0).request([34, 11][at % 2])
        }),
        attack("maxConsumerOffsets", Some(2000), 2, Pipelines(8), |at| {
            about("wide", &format!("g{}", at % 20), 0).request(15)
                .with("queueId", at / 20 % 256).with("commitOffset", 0)
        }),
        attack("maxConsumedTopics", Some(20), 2, Pipelines(8), |at| {
            about("wide", &format!("g{}", at % 20), 0).request(15).with("commitOffset", 0)
        }),
        attack("maxQueueLocks", Some(3000), 2, Pipelines(2), lock),
        attack("maxOpenTransactions", Some(2000), 2, Pipelines(32), half_message),
        attack("maxPopInFlight", Some(1000), 2, Pipelines(2), |at| {
            about("many", &format!("g{}", at % 20), 0).request(200_050).with("maxMsgNums", 32)
        }),
        attack("maxPendingBytes", Some(8 << 20), 2, Pipelines(2), |_| {
            let properties = vec![("DELAY".into(), "18".into())];
            Subject { properties, ..named("many") }.request(310).with_body(vec![0; MIB / 8])
        }),
        attack("", None, 2, Pipelines(2), |_| {
            let item = wire::batch_body(&[wire::Message::new("many", 0, "", "x")]);
            let count = if is_debug_server() { 4_096 } else { 32_768 };
            named("many").request(320).with_body(item.repeat(count))
        }),
        attack("", None, 4, Pipelines(2), |_| Frame::request(request::HEART_BEAT).with_body(format!(r#"{{"consumerDataSet":[{}{{}}]}}"#, "{},".repeat(MIB)))),
        attack("", None, 4, Pipelines(100), costly_filter),
        attack("maxClientBufferBytes", None, 4, Grpc(200, grpc::Call::Stalled), long_poll),
        attack("maxClientBufferBytes", None, 8, Grpc(4000, grpc::Call::LongPoll), long_poll),
        attack("", None, 2, Grpc(20, grpc::Call::LargeSend), long_poll),
        attack("", None, 2, Grpc(4, grpc::Call::ManyFields), long_poll),
        attack("", None, 2, Grpc(500, grpc::Call::CancelledSend), long_poll),
        // One address may have 2,184 connections on a machine with 1 GiB.
        attack("", None, 2200, StallsHandshake, long_poll),
    ]
}

#[derive(Default)]
struct Progress {
    requests: AtomicUsize,
    remarks: Mutex<BTreeSet<String>>,
}

async fn connect_as_attacker(to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, 2], 0).into())?;
    socket.connect(to).await
}

/// Runs one connection of an attack until the server closes it.
async fn misbehave(attack: &Attack, to: SocketAddr, progress: &Progress) -> std::io::Result<()> {
    if let Manner::Grpc(calls, call) = attack.manner {
        let stream = connect_as_attacker(SocketAddr::new(to.ip(), to.port() + 2)).await?;
        if let Some(client) = Client::over(stream, "attacker").await {
            grpc::misbehave(client, calls, call, &progress.requests).await;
        }
        return Ok(());
    }
    let (mut read, mut write) = connect_as_attacker(to).await?.into_split();
    let next =
        || (attack.request)(progress.requests.fetch_add(1, Relaxed)).encode(HeaderKind::Json);
    let window = match attack.manner {
        Manner::Pipelines(window) | Manner::Ignores(window) => tokio::sync::Semaphore::new(window),
        Manner::StallsHandshake => {
            // Each record has 16,000 bytes, and the first announces a hello of 65,520 bytes.
            let mut record = vec![0x16, 3, 1, 0x3e, 0x80, 1, 0, 0xff, 0xf0];
            record.resize(16_005, 0);
            write.write_all(&record.repeat(4)).await?;
            return read.read_u8().await.map(drop);
        }
        Manner::Grpc(..) | Manner::Stalls => {
            let frame = (attack.request)(0)
                .with_body(vec![0; 16 * MIB - 1024])
                .encode(HeaderKind::Json);
            write.write_all(&frame[..frame.len() - 1]).await?;
            return read.read_u8().await.map(drop);
        }
    };
    let writing = async {
        loop {
            window.acquire().await.unwrap().forget();
            write.write_all(&next()).await?;
        }
    };
    let reading = async {
        let mut input = BytesMut::new();
        while let Manner::Ignores(requests) = attack.manner {
            sleep(ASKS_AGAIN).await;
            window.add_permits(requests);
        }
        loop {
            if read.read_buf(&mut input).await? == 0 {
                return Ok(());
            }
            while let Some(response) = wire::split(&mut input).unwrap() {
                window.add_permits(response.is_response().into());
                let remark = response.remark_text().replace(char::is_numeric, "");
                progress.remarks.lock().insert(remark);
            }
        }
    };
    tokio::select! {
        failed = writing => failed,
        ended = reading => ended,
    }
}

async fn populated(attack: &Attack, memory_gib: u64) -> Cluster {
    let mut setup = Setup::default()
        .with_memory_gib(memory_gib)
        .with("enablePropertyFilter", "true");
    if let Some(limit) = attack.limit {
        setup = setup.with(attack.key, &limit.to_string());
    }
    if is_debug_server() {
        setup = setup.with_slow_elections();
    }
    let mut cluster = prepare(setup).await;
    cluster.restart_dead().await;
    for (topic, queues) in [
        ("victim", 1),
        ("big", 1),
        ("many", 1),
        ("idle", 1),
        ("wide", 256),
    ] {
        cluster.create_topic(topic, queues).await;
    }
    let admin = cluster.connect_leader().await;
    for group in (0..20).map(|at| format!("g{at}")).chain(["g".into()]) {
        admin.call(named(&group).request(200)).await.unwrap();
    }
    admin.call(large_send(0).with("b", "big")).await.unwrap();
    let message = wire::Message::new("many", 0, "", "text").with_property("KEYS", "k");
    let batch = named("many")
        .request(320)
        .with_body(wire::batch_body(&vec![message; 3000]));
    admin.call(batch).await.unwrap();
    cluster
}

async fn rejections(cluster: &Cluster, at: usize, key: &str) -> u64 {
    let (_, metrics) = http(web(cluster, at), "/metrics", None).await;
    let is_wanted =
        |line: &&str| line.starts_with("quorumlog_limit_rejections") && line.contains(key);
    let line = metrics.lines().find(is_wanted).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// Sends messages of 10 kB to each node in turn, over new connections and with the Java client's
/// timeout. Returns the first failure.
async fn behave(cluster: &Cluster) -> String {
    for at in (0..3).cycle() {
        let client = cluster
            .connect(at)
            .await
            .with_timeout(Duration::from_secs(3));
        for _ in 0..5 {
            if let Err(error) = client
                .call(named("victim").request(310).with_body(vec![0; 10_000]))
                .await
            {
                return format!("a send to n{at} failed: {error}");
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
    unreachable!("the cycle does not end")
}

/// Returns the Raft term of each node.
async fn terms(cluster: &Cluster) -> Vec<Option<u64>> {
    let views = cluster.views().await.into_iter();
    views.map(|(_, view)| Some(view?.term)).collect()
}

/// Runs an attack on the leader and on a follower at once.
async fn withstand(attack: Attack, memory_gib: u64) {
    raise_descriptor_limit();
    let (attack, progress) = (Arc::new(attack), Arc::new(Progress::default()));
    let (cluster, key) = (populated(&attack, memory_gib).await, attack.key);
    let targets = [cluster.leader().await, cluster.followers().await[0]];
    let (terms_before, mut attackers) = (terms(&cluster).await, JoinSet::new());
    for to in targets
        .repeat(attack.connections)
        .into_iter()
        .map(|at| cluster.address(at))
    {
        let (attack, progress) = (attack.clone(), progress.clone());
        attackers.spawn_on(
            async move {
                loop {
                    let _closed = misbehave(&attack, to, &progress).await;
                    sleep(Duration::from_millis(100)).await;
                }
            },
            ATTACKER.handle(),
        );
    }
    let observe = async {
        let is_reached = async || {
            let is_reached = key.is_empty() || rejections(&cluster, targets[0], key).await > 0;
            is_reached.ok_or(&progress.remarks)
        };
        let reached = retry(REACHED_WITHIN, Duration::from_millis(200), is_reached).await;
        reached.expect(key);
        sleep(SUSTAINED * if key.is_empty() { 3 } else { 1 }).await;
    };
    tokio::select! {
        failure = behave(&cluster) => panic!("{key}: {failure}"),
        () = observe => {}
    }
    if matches!(attack.manner, Manner::Pipelines(_)) && !key.is_empty() {
        let remarks = progress.remarks.lock().clone();
        assert!(
            remarks.iter().any(|remark| remark.contains(key)),
            "{key}: {remarks:?}"
        );
    }
    attackers.shutdown().await;
    let peak = (0..3).map(|at| cluster.peak_resident(at)).max().unwrap();
    println!(
        "{key:<24} {:>7} requests, peak {} MiB, at the leader {} MiB",
        progress.requests.load(Relaxed),
        peak >> 20,
        cluster.peak_resident(targets[0]) >> 20
    );
    assert!(
        cluster[targets[0]].log().contains(key),
        "{key} is not logged"
    );
    assert_eq!(terms(&cluster).await, terms_before, "{key}: an election");
    assert!(peak <= memory_gib * RESIDENT_MAX, "{key}");
}

#[test]
fn every_limit_has_a_row_in_the_documentation_and_an_attack() {
    let rows = include_str!("../../../docs/reference/limits.md").lines();
    let documented =
        BTreeSet::from_iter(rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()));
    let attacked = BTreeSet::from_iter(
        attacks()
            .iter()
            .map(|attack| attack.key)
            .filter(|key| !key.is_empty()),
    );
    assert_eq!(documented, BTreeSet::from(Resource::ALL.map(Resource::key)));
    assert_eq!(documented, attacked);
}

fn is_selected(attack: usize) -> bool {
    let list = std::env::var("ATTACKS").ok();
    list.is_none_or(|list| list.split(',').any(|index| index == attack.to_string()))
}

/// Uses the defaults of a machine with 1 GiB. `ATTACKS=3,4` selects attacks by their index.
#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_hostile_client_does_not_harm_other_clients() {
    for (at, attack) in attacks().into_iter().enumerate() {
        if is_selected(at) {
            withstand(attack, 1).await;
        }
    }
}

/// Repeats the attacks on the limits that follow the machine, with the defaults of 4 GiB.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "fills the limits of a machine with 4 GiB"]
async fn a_hostile_client_stays_within_the_bound_of_a_larger_machine() {
    for (at, mut attack) in attacks().into_iter().enumerate() {
        if attack.key == Resource::Buffers.key() {
            attack.connections *= 3;
        }
        if is_selected(at) && !attack.key.is_empty() && attack.limit.is_none() {
            withstand(attack, 4).await;
        }
    }
}
