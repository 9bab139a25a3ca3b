//! Cost of a message in a group of three nodes. The costs are counted, not timed, so they do not
//! depend on machine load. A commit that raises a cost must explain why in its message.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_drills::wire::{Frame, Message, Pull, SendForm, SendOptions, Topic, batch_body};
use quorumlog_runtime::env::faulty::Op;
use quorumlog_sim::clients::connect;
use quorumlog_sim::host::scheduler::{elapsed, task_polls};
use quorumlog_sim::host::simulation::Simulation;
use quorumlog_sim::host::tcp::Interface;
use quorumlog_sim::host::voter::{Host, clients_interface, leader};
use quorumlog_sim::plan::{NORMAL_RATE, Plan};

const TOPIC: &str = "costs";
const WRITES: u64 = 200;

/// Totals over all nodes. `allocated` also includes the clients and the simulated disks and
/// network.
#[derive(Clone, Copy)]
struct Costs {
    messages: u64,
    syncs: u64,
    written: u64,
    allocated: u64,
}

/// Returns a plan without faults or latency, whose heartbeat interval is much longer than a write.
fn plan() -> Plan {
    Plan {
        nodes: 3,
        segment_bytes: 8 << 20,
        cache_bytes: 1 << 20,
        latency_max_ms: 0,
        disk_latency: (Duration::ZERO, Duration::ZERO),
        cache_miss_percent: 0,
        heartbeat: Duration::from_millis(500),
        election: (Duration::from_millis(1000), Duration::from_millis(1500)),
        deduplication: false,
        follower_reads: false,
        clock_rates: vec![NORMAL_RATE; 3],
        faults: Vec::new(),
        ..Plan::new(1, 20)
    }
}

/// Sends `count` messages of `body` bytes, one at a time.
async fn send(from: &Interface, target: SocketAddr, producer: u64, count: u64, body: usize) {
    let connection = connect(from, target).await.unwrap();
    for number in 0..count {
        let key = format!("{producer:04}-{number:04}");
        let message = Message::new(TOPIC, 0, &key, vec![b'x'; body]);
        let request = SendOptions::default().request(&message);
        connection.call(request).await.unwrap();
    }
}

/// Counts peer frames in a byte stream that is written in arbitrary pieces.
#[derive(Default)]
struct FrameCounter {
    /// Bytes of the current frame's length field written so far.
    length: Vec<u8>,
    /// Number of bytes that remain of the frame that was counted last.
    rest: usize,
}

impl FrameCounter {
    /// Consumes `bytes` and returns the number of length fields that they complete.
    fn add(&mut self, mut bytes: &[u8]) -> u64 {
        let mut frames = 0;
        while !bytes.is_empty() {
            if self.rest == 0 {
                self.length.push(bytes[0]);
                bytes = &bytes[1..];
                if let Ok(length) = self.length.as_slice().try_into() {
                    // A 4-byte checksum lies between the length field and the payload.
                    self.rest = 4 + u32::from_le_bytes(length) as usize;
                    self.length.clear();
                    frames += 1;
                }
            } else {
                let known = self.rest.min(bytes.len());
                self.rest -= known;
                bytes = &bytes[known..];
            }
        }
        frames
    }
}

/// Returns a counter of all frames that the nodes send to each other from now on.
fn count_peer_frames(simulation: &Simulation, hosts: &[Host]) -> Arc<AtomicU64> {
    let nodes: Vec<_> = hosts
        .iter()
        .map(|host| host.address().address.ip())
        .collect();
    let frames = Arc::new(AtomicU64::new(0));
    let (total, mut counters) = (frames.clone(), BTreeMap::<u64, FrameCounter>::new());
    simulation.network.tap(move |written| {
        if nodes.contains(&written.from) && nodes.contains(&written.to) {
            let counter = counters.entry(written.socket).or_default();
            total.fetch_add(counter.add(written.bytes), Ordering::Relaxed);
        }
    });
    frames
}

fn step(simulation: &mut Simulation) {
    assert!(elapsed() < Duration::from_secs(60), "the group is stuck");
    simulation.step(1);
}

/// Runs `client` in a process of its own, until it returns.
fn run_client(simulation: &mut Simulation, client: impl Future<Output = ()> + 'static) {
    let running = Rc::new(());
    let held = running.clone();
    simulation.scheduler.spawn(async move {
        client.await;
        drop(held);
    });
    while Rc::strong_count(&running) > 1 {
        step(simulation);
    }
}

/// The node to which the producers connect.
#[derive(Clone, Copy)]
enum Via {
    Leader,
    Follower,
}

/// A group with its topic, after its start.
struct Group {
    simulation: Simulation,
    hosts: Vec<Host>,
    frames: Arc<AtomicU64>,
    target: SocketAddr,
}

fn start(plan: &Plan, via: Via, body: usize) -> Group {
    let mut hosts: Vec<Host> = (1..=plan.nodes).map(|node| Host::new(plan, node)).collect();
    let mut simulation = Simulation::new(plan.seed, plan.latency_max_ms);
    let frames = count_peer_frames(&simulation, &hosts);
    for host in &mut hosts {
        host.start(&mut simulation, plan);
    }
    let target = loop {
        step(&mut simulation);
        if let Some(node) = leader(&hosts) {
            let at = match via {
                Via::Leader => node as usize - 1,
                Via::Follower => node as usize % hosts.len(),
            };
            break hosts[at].address().address;
        }
    };
    let from = clients_interface(&simulation);
    run_client(&mut simulation, async move {
        let (connection, topic) = (connect(&from, target).await.unwrap(), Topic::new(TOPIC, 1));
        while connection.create_topic(&topic).await.is_err() {}
        send(&from, target, 0, 10, body).await;
        // Let the nodes finish their own startup writes.
        tokio::time::sleep(Duration::from_secs(2)).await;
    });
    Group {
        simulation,
        hosts,
        frames,
        target,
    }
}

/// Measures the cost of `WRITES` messages sent by `producers` concurrent producers.
fn measure(via: Via, producers: u64, body: usize) -> Costs {
    let Group {
        hosts,
        mut simulation,
        frames,
        target,
    } = start(&plan(), via, body);
    let from = clients_interface(&simulation);
    let load = async move {
        let produce = |producer| send(&from, target, producer, WRITES / producers, body);
        join_all((1..=producers).map(produce)).await;
    };
    let before = totals(&hosts, &frames);
    let allocated = allocation_counter::measure(|| run_client(&mut simulation, load)).bytes_total;
    let after = totals(&hosts, &frames);
    Costs {
        messages: after.messages - before.messages,
        syncs: after.syncs - before.syncs,
        written: after.written - before.written,
        allocated,
    }
}

fn totals(hosts: &[Host], frames: &AtomicU64) -> Costs {
    Costs {
        messages: frames.load(Ordering::Relaxed),
        syncs: hosts.iter().map(|host| host.disk.count(Op::Sync)).sum(),
        written: hosts.iter().map(|host| host.disk.written()).sum(),
        allocated: 0,
    }
}

/// Returns the costs per write: peer messages, fsyncs, bytes written, and copies of the body. The
/// number of copies is derived from the extra allocation for a larger body.
fn per_write(via: Via, producers: u64) -> [f64; 4] {
    const SHORT: usize = 1 << 10;
    const MORE: usize = 16 << 10;
    let (short, long) = (
        measure(via, producers, SHORT),
        measure(via, producers, SHORT + MORE),
    );
    let each = |total: u64| total as f64 / WRITES as f64;
    [
        each(short.messages),
        each(short.syncs),
        each(short.written).round(),
        (each(long.allocated - short.allocated) / MORE as f64).round(),
    ]
}

/// Asserts upper bounds for the costs of [`per_write`]. Any change in the order of tasks changes
/// the batches and the number of periodic writes, so the bounds are not exact.
#[track_caller]
fn assert_costs(via: Via, producers: u64, most: [f64; 4]) {
    let costs = per_write(via, producers);
    let within = costs.iter().zip(most).all(|(cost, most)| *cost <= most);
    assert!(within, "{costs:?} is more than {most:?}");
}

/// Each of the two followers receives one append request and sends one response. The request
/// carries the previous entry's commit index. The remaining messages are heartbeats, and
/// the followers' periodic queries for the time without writes. Each node writes whole blocks of
/// 4 KiB, and zeros ahead of them. The copies include the simulated disk's copies of those zeros, and
/// the receive buffer of the client connection, which starts small and grows with each request.
#[test]
fn cost_of_a_write_with_one_producer() {
    assert_costs(Via::Leader, 1, [4.2, 3.05, 16_400.0, 17.0]);
}

#[test]
fn cost_of_a_write_with_twenty_producers() {
    assert_costs(Via::Leader, 20, [1.2, 0.6, 9_500.0, 16.0]);
}

/// Forwarding adds one call and its response.
#[test]
fn cost_of_a_forwarded_write_with_one_producer() {
    assert_costs(Via::Follower, 1, [6.3, 3.05, 16_400.0, 20.0]);
}

/// Concurrent writes share their calls, so forwarding adds far fewer than two messages to each.
#[test]
fn cost_of_a_forwarded_write_with_twenty_producers() {
    assert_costs(Via::Follower, 20, [0.6, 0.3, 8_400.0, 19.0]);
}

/// A load of [`MESSAGES`] messages of 1 KiB, and its last recorded costs for each message. The
/// allocations include those of the client and of the simulation.
struct Load {
    name: &'static str,
    requests: fn() -> Vec<Frame>,
    /// The number of requests that are sent together.
    in_flight: usize,
    allocations: f64,
    /// The polls of the tasks of the nodes and of the client.
    polls: f64,
    /// The count on x86-64, in the profile `test`.
    instructions: f64,
}

const MESSAGES: usize = 2048;
const BATCH: usize = 32;
const IN_FLIGHT: usize = 16;
const GROWTH_MAX: f64 = 1.1;

const LOADS: [Load; 4] = [
    Load {
        name: "single sends",
        requests: singles,
        in_flight: IN_FLIGHT,
        polls: 3.8,
        allocations: 91.3,
        instructions: 203_300.0,
    },
    Load {
        name: "batches",
        requests: batches,
        in_flight: IN_FLIGHT,
        polls: 0.25,
        allocations: 5.4,
        instructions: 33_200.0,
    },
    Load {
        name: "pulls",
        requests: pulls,
        in_flight: IN_FLIGHT,
        polls: 0.12,
        allocations: 4.0,
        instructions: 8_470.0,
    },
    Load {
        name: "sends that are alone",
        requests: lone_sends,
        in_flight: 1,
        allocations: 256.6,
        polls: 54.4,
        instructions: 1_325_800.0,
    },
];

fn message(number: usize) -> Message {
    Message::new(TOPIC, 0, &format!("{number:F>32}"), vec![b'x'; 1024]).with_tag("tag")
}

fn singles() -> Vec<Frame> {
    let request = |number| SendOptions::default().request(&message(number));
    (0..MESSAGES).map(request).collect()
}

fn lone_sends() -> Vec<Frame> {
    let request = |number| SendOptions::default().request(&message(number));
    (2 * MESSAGES..3 * MESSAGES).map(request).collect()
}

fn batches() -> Vec<Frame> {
    let options = SendOptions {
        form: SendForm::Batch,
        ..SendOptions::default()
    };
    let messages: Vec<_> = (MESSAGES..2 * MESSAGES).map(message).collect();
    let request = |batch| options.request(&Message::new(TOPIC, 0, "batch", batch_body(batch)));
    messages.chunks(BATCH).map(request).collect()
}

fn pulls() -> Vec<Frame> {
    let request = |offset| Pull::new("costs", TOPIC, 0, offset).request();
    (0..MESSAGES as i64).step_by(BATCH).map(request).collect()
}

/// Callgrind counts the instructions of each call of this function.
#[inline(never)]
fn counted_load(group: &mut Group, requests: Vec<Frame>, in_flight: usize) {
    let from = clients_interface(&group.simulation);
    let target = group.target;
    run_client(&mut group.simulation, async move {
        let connection = connect(&from, target).await.unwrap();
        let mut requests = requests.into_iter();
        while requests.len() > 0 {
            let together = requests.by_ref().take(in_flight);
            for response in join_all(together.map(|request| connection.call(request))).await {
                response.unwrap();
            }
        }
    });
}

/// Prints the totals of [`LOADS`] for each message. Returns the costs that exceed their record.
fn grown(unit: &str, totals: [u64; LOADS.len()], recorded: fn(&Load) -> f64) -> Vec<String> {
    let mut grown = Vec::new();
    for (load, total) in LOADS.iter().zip(totals) {
        let count = total as f64 / MESSAGES as f64;
        println!(
            "{}: {count:.2} {unit} per message, recorded {}",
            load.name,
            recorded(load)
        );
        assert!(count > 0.0, "nothing was counted");
        if count >= GROWTH_MAX * recorded(load) {
            grown.push(format!("{unit} of {}", load.name));
        }
    }
    grown
}

#[test]
fn the_pulls_of_a_backlog_share_their_offset_commits() {
    let mut group = start(&plan(), Via::Leader, 1);
    counted_load(&mut group, batches(), IN_FLIGHT);
    let before = totals(&group.hosts, &group.frames).syncs;
    let from = clients_interface(&group.simulation);
    run_client(&mut group.simulation, async move {
        let connection = connect(&from, group.target).await.unwrap();
        for offset in (0..=1600).step_by(BATCH) {
            let pull = Pull {
                commit: Some(offset),
                ..Pull::new("costs", TOPIC, 0, offset)
            };
            connection.pull(&pull).await.unwrap();
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        tokio::time::sleep(Duration::from_millis(110)).await;
        let stored = connection.consumer_offset("costs", TOPIC, 0).await;
        assert_eq!(stored.unwrap(), Some(1600));
    });
    let entries = (totals(&group.hosts, &group.frames).syncs - before) / 3;
    assert!(entries <= 10, "{entries} entries for 51 pulls");
}

#[test]
fn allocations_and_polls_per_message() {
    let plan = Plan {
        deduplication: true,
        ..plan()
    };
    let mut group = start(&plan, Via::Leader, 1);
    let totals = LOADS.map(|load| {
        let requests = (load.requests)();
        let polls_before = task_polls();
        let run = || counted_load(&mut group, requests, load.in_flight);
        let allocations = allocation_counter::measure(run).count_total;
        (allocations, task_polls() - polls_before)
    });
    let grown = [
        grown("allocations", totals.map(|total| total.0), |load| {
            load.allocations
        }),
        grown("task polls", totals.map(|total| total.1), |load| load.polls),
    ];
    assert_eq!(grown.concat(), [""; 0], "these costs have grown");
}

/// The largest costs that a real node does not have. None of these functions calls another.
const UNCOUNTED: [&str; 6] = [
    "<openraft::raft_state::RaftState<*> as validit::validate::Validate>::validate",
    "<quorumlog_drills::wire::connection::Connection>::encode",
    "quorumlog_drills::wire::frame::split",
    "quorumlog_drills::workload::payload::hash",
    "<*FaultyFile as *>::write_all_at",
    "<*FaultyFile as *>::sync_data",
];

/// Leaves one profile for each load, for `callgrind_annotate`.
#[test]
#[ignore = "needs Valgrind"]
fn instructions_per_message() {
    let profile = concat!(env!("CARGO_TARGET_TMPDIR"), "/callgrind");
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind"])
        .args([
            "--zero-before=costs::counted_load",
            "--dump-after=costs::counted_load",
        ])
        .args(UNCOUNTED.map(|function| format!("--toggle-collect={function}")))
        .arg("--collect-atstart=yes")
        // Valgrind counts `rep movsb` once for each byte.
        .env("GLIBC_TUNABLES", "glibc.cpu.hwcaps=-ERMS,-FSRM")
        .arg(format!("--callgrind-out-file={profile}"))
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "allocations_and_polls_per_message",
            "--nocapture",
        ])
        .status();
    assert!(status.expect("Valgrind is installed").success());
    let totals = [1, 2, 3, 4].map(|number| {
        let text = std::fs::read_to_string(format!("{profile}.{number}")).unwrap();
        let total = text.lines().find_map(|line| line.strip_prefix("summary: "));
        total.unwrap().parse().unwrap()
    });
    let grown = grown("instructions", totals, |load| load.instructions);
    assert_eq!(grown, [""; 0], "these costs have grown");
}

#[test]
fn frame_count_does_not_depend_on_write_boundaries() {
    let mut sent = Vec::new();
    for payload in [0, 3, 300] {
        sent.extend_from_slice(&u32::to_le_bytes(payload));
        sent.extend(vec![7; 4 + payload as usize]);
    }
    for pieces in 1..sent.len() {
        let mut counter = FrameCounter::default();
        let frames: u64 = sent.chunks(pieces).map(|piece| counter.add(piece)).sum();
        assert_eq!(frames, 3, "in pieces of {pieces} bytes");
    }
}
