//! Many clients with large messages are slowed down, and neither refused nor disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use quorumlog_chaos::requests::Subject;
use quorumlog_drills::wire::Pull;
use quorumlog_protocol::message::split_records;
use quorumlog_sim::host::tcp::{Interface, Zones};

use super::distance::{start_in, wide_zones};
use super::*;

const MIB: usize = 1 << 20;
const FIRST_MACHINE: usize = 100;
/// The bandwidth of a client above the documented reading rate, in bytes per ms.
const FAST: usize = 10_000;

type Call = Rc<Cell<Option<Result<(usize, Duration), String>>>>;

fn start_with_small_buffers(keys: &str) -> Testbed {
    let group = start(keys);
    group.network().set_buffers(Buffers {
        bytes: 128 << 10,
        short_write_percent: 0,
    });
    group
}

/// Adds the machine of a client, which receives `bytes_per_ms` from `node`.
fn attach(group: &Testbed, node: usize, client: u8, bytes_per_ms: usize) -> Interface {
    let (network, machine) = (group.network(), FIRST_MACHINE + usize::from(client));
    network.set_bandwidth(group.machine(node), machine, Some(bytes_per_ms));
    network.attach(machine, [10, 7, 0, client].into(), false)
}

/// Sends a request from a machine of its own. The result is the length of the response's body, and
/// the time.
fn call(group: &mut Testbed, node: usize, client: u8, bytes_per_ms: usize, request: Frame) -> Call {
    let interface = attach(group, node, client, bytes_per_ms);
    let address = group.address(node);
    group.spawn(async move {
        let connection = connect(&interface, address).await.unwrap();
        let begun = Instant::now();
        let response = connection
            .with_timeout(Duration::from_secs(30))
            .call(request)
            .await;
        Ok((
            response.map_err(|error| error.to_string())?.body.len(),
            begun.elapsed(),
        ))
    })
}

fn pull(_: u8) -> Frame {
    Pull {
        suspend: Some(Duration::from_secs(15)),
        ..Pull::new("g", "large", 0, 0)
    }
    .request()
}

fn pop(client: u8) -> Frame {
    let subject = Subject {
        topic: "large".into(),
        group: format!("g{client}"),
        ..Subject::default()
    };
    subject
        .request(request::POP_MESSAGE)
        .with("pollTime", 15_000)
        .with("invisibleTime", 60_000)
}

fn write(group: &mut Testbed, request: Frame) {
    let written = spawn(group, LEADER, async |client: &Client| {
        client.request(request).await
    });
    group.join(&written).assert_acknowledged_within(1000);
}

/// Sends one message of 1 MiB to 60 waiting consumers. The limit of their buffers is 32 MiB.
fn fan_out(
    group: &mut Testbed,
    node: usize,
    bytes_per_ms: impl Fn(u8) -> usize,
    poll: fn(u8) -> Frame,
) -> Vec<Call> {
    write(group, Topic::new("large", 1).request());
    let polls =
        (1..=60).map(|client| call(group, node, client, bytes_per_ms(client), poll(client)));
    let polls = polls.collect();
    group.run_for(200);
    write(
        group,
        send_request(&Message::new("large", 0, "key", vec![0; MIB])),
    );
    polls
}

const SMALL_LIMIT: &str = "maxClientBufferBytes=33554432\n";

#[test]
fn consumers_that_read_keep_their_connections() {
    for node in [LEADER, FOLLOWER] {
        for poll in [pull, pop] {
            let mut group = start_with_small_buffers(SMALL_LIMIT);
            for poll in fan_out(&mut group, node, |_| FAST / 4, poll) {
                assert!(group.join(&poll).unwrap().0 > MIB);
            }
        }
    }
}

/// A dropped response could not be fetched again after its invisible time.
#[test]
fn a_follower_fetches_the_messages_of_each_poll_once() {
    fetch_once(pull);
    fetch_once(pop);
}

fn fetch_once(poll: fn(u8) -> Frame) {
    let mut group = start_with_small_buffers(SMALL_LIMIT);
    let [leader, follower] = [LEADER, FOLLOWER].map(|node| group.address(node).ip());
    let bytes = Arc::new(AtomicUsize::new(0));
    let sent = bytes.clone();
    group.network().tap(move |written| {
        if (written.from, written.to) == (leader, follower) {
            sent.fetch_add(written.bytes.len(), Relaxed);
        }
    });
    for poll in fan_out(&mut group, FOLLOWER, |_| FAST / 4, poll) {
        assert!(group.join(&poll).unwrap().0 > MIB);
    }
    assert_eq!(bytes.load(Relaxed) / MIB, 61, "60 responses and one entry");
}

#[test]
fn filtered_pops_keep_their_connections_at_a_follower() {
    let tagged = |tag, bytes| {
        send_request(&Message::new("large", 0, tag, vec![0; bytes]).with_property("TAGS", tag))
    };
    for (kind, expression) in [("TAG", "B"), ("SQL92", "TAGS = 'B'")] {
        let mut group =
            start_with_small_buffers(&format!("{SMALL_LIMIT}enablePropertyFilter=true\n"));
        write(&mut group, Topic::new("large", 1).request());
        write(&mut group, tagged("A", 50));
        write(&mut group, tagged("B", MIB + 1));
        let filtered = |client| pop(client).with("expType", kind).with("exp", expression);
        let pops: Vec<_> = (1..=60)
            .map(|client| call(&mut group, FOLLOWER, client, FAST / 4, filtered(client)))
            .collect();
        for pop in pops {
            assert!(group.join(&pop).unwrap().0 > MIB, "{kind}");
        }
    }
}

#[test]
fn ordinary_pulls_pass_large_responses_that_wait() {
    for node in [LEADER, FOLLOWER] {
        let mut group = start_with_small_buffers(SMALL_LIMIT);
        write(&mut group, send(128 << 10));
        let _stalled = fan_out(&mut group, node, |_| 1, pull);
        group.run_for(500);
        for (offset, bytes) in [(0, 128 << 10), (1, 0)] {
            let request = Pull::new("g", "t", 0, offset).request();
            let pulled = call(&mut group, node, 98 + offset as u8, FAST, request);
            let (length, time) = group.join(&pulled).unwrap();
            assert!(
                length >= bytes && time.as_millis() < 100,
                "{length} B in {time:?}"
            );
        }
    }
}

/// Starts a consumer that keeps 32 pulls of 256 KiB in flight, and receives `bytes_per_ms`.
fn read_slowly(
    group: &mut Testbed,
    node: usize,
    client: u8,
    bytes_per_ms: usize,
) -> Rc<Cell<usize>> {
    let interface = attach(group, node, client, bytes_per_ms);
    let (address, received) = (group.address(node), Rc::new(Cell::new(0)));
    let counted = received.clone();
    group.spawn(async move {
        let connection = connect(&interface, address).await.unwrap();
        let connection = connection.with_timeout(Duration::from_secs(30));
        let repeat = |_| async {
            loop {
                let response = connection.call(pull(client)).await.unwrap();
                counted.set(counted.get() + response.body.len());
            }
        };
        join_all((0..32).map(repeat)).await;
    });
    received
}

/// The limit of the buffers is the default on a machine with 2 GiB.
fn pull_beside_slow_consumers(node: usize, consumers: u8, bytes_per_ms: usize, bytes: usize) {
    let mut group = start_with_small_buffers("maxClientBufferBytes=134217728\n");
    write(&mut group, Topic::new("large", 1).request());
    let message = Message::new("large", 0, "key", vec![0; 255 << 10]);
    write(&mut group, send_request(&message));
    write(&mut group, send(bytes));
    let slow = (1..=consumers).map(|client| {
        // Real consumers do not finish their responses in the same millisecond.
        group.run_for(7);
        read_slowly(&mut group, node, client, bytes_per_ms)
    });
    let slow: Vec<_> = slow.collect();
    group.run_for(1000);
    let mut times = Vec::new();
    for client in 100..121 {
        let request = Pull::new("g", "t", 0, 1).request();
        let pulled = call(&mut group, node, client, 10 * FAST, request);
        times.push(group.join(&pulled).unwrap().1);
        group.run_for(100);
    }
    times.sort_unstable();
    assert!(times[10].as_millis() < 50, "at node {node}: {times:?}");
    for received in slow {
        assert!(received.get() >= bytes_per_ms * 2000, "{received:?} bytes");
    }
}

#[test]
fn a_prompt_consumer_does_not_wait_for_slow_consumers_at_the_leader() {
    pull_beside_slow_consumers(LEADER, 10, 2100, 32 << 10);
    pull_beside_slow_consumers(LEADER, 30, 525, 32 << 10);
}

#[test]
fn a_prompt_consumer_does_not_wait_for_slow_consumers_at_a_follower() {
    pull_beside_slow_consumers(FOLLOWER, 10, 2100, 32 << 10);
    pull_beside_slow_consumers(FOLLOWER, 30, 525, 32 << 10);
}

#[test]
fn a_prompt_consumer_of_large_responses_does_not_wait_for_slow_consumers() {
    pull_beside_slow_consumers(LEADER, 60, 525, MIB);
}

/// The consumers of a follower receive their messages over the leader's link of 100 Mbit/s.
#[test]
fn slow_consumers_at_both_followers_fail_no_send_in_a_failover_between_zones() {
    for round_trip_ms in [2, 20, 50] {
        let mut group = start_in(Zones {
            bytes_per_ms: 12_500,
            queue_ms: 50,
            ..wide_zones(round_trip_ms)
        });
        write(&mut group, Topic::new("large", 1).request());
        let message = Message::new("large", 0, "key", vec![0; 255 << 10]);
        write(&mut group, send_request(&message));
        let nodes = [FOLLOWER, OTHER_FOLLOWER];
        let slow = (1..=10).map(|client| {
            group.run_for(7);
            read_slowly(&mut group, nodes[usize::from(client % 2)], client, 525)
        });
        let slow: Vec<_> = slow.collect();
        let sends = nodes.map(|node| paced(&mut group, node, 400, 20, |_| send(1 << 10)));
        group.run_for(3000);
        group.kill(LEADER);
        group.run_for(2000);
        let before: Vec<_> = slow.iter().map(|received| received.get()).collect();
        for sends in sends {
            group.join(&sends).assert_acknowledged_within(1500);
        }
        for (received, before) in slow.iter().zip(before) {
            let bytes = received.get() - before;
            assert!(bytes > MIB, "{bytes} bytes at {round_trip_ms} ms");
        }
    }
}

#[test]
fn a_poll_at_a_follower_that_lags_gets_a_large_message_promptly() {
    let mut group = start("");
    write(&mut group, Topic::new("large", 1).request());
    group.run_for(200);
    group.set_disk_time(FOLLOWER, 20_000);
    write(&mut group, send(1));
    group.run_for(4000);
    for offset in 0..3 {
        let poll = pull(1).with("queueOffset", offset);
        let poll = call(&mut group, FOLLOWER, 1 + offset, FAST, poll);
        group.run_for(1000);
        let message = Message::new("large", 0, "key", vec![0; 128 << 10]);
        write(&mut group, send_request(&message));
        let (length, time) = group.join(&poll).unwrap();
        assert!(length > 128 << 10 && time.as_millis() < 1700, "{time:?}");
    }
}

#[test]
fn the_pops_of_a_stalled_connection_take_no_messages() {
    for node in [LEADER, FOLLOWER] {
        let mut group = start_with_small_buffers("");
        write(&mut group, Topic::new("large", 1).request());
        let message = Message::new("large", 0, "key", vec![0; 255 << 10]);
        write(&mut group, send_request(&message));
        let small_pop = || pop(1).with("topic", "t").with("pollTime", 3000);
        let first = call(&mut group, node, 2, FAST, small_pop());
        assert!(group.join(&first).unwrap().0 > 0);

        let (interface, address) = (attach(&group, node, 1, 1), group.address(node));
        group.spawn(async move {
            let connection = connect(&interface, address).await.unwrap();
            let connection = connection.with_timeout(Duration::from_secs(30));
            let pulls = join_all((0..32).map(|_| connection.call(pull(1))));
            let later_pop = async {
                sleep(Duration::from_millis(500)).await;
                connection.call(small_pop()).await
            };
            drop(tokio::join!(pulls, later_pop));
        });
        group.run_for(1000);
        write(&mut group, send(1));
        group.run_for(200);
        let healthy = call(&mut group, node, 3, FAST, small_pop());
        assert!(group.join(&healthy).unwrap().0 > 0, "at node {node}");
    }
}

#[test]
fn a_pull_gets_the_batch_that_it_asks_for() {
    let mut group = start("");
    let backlog = spawn(&mut group, LEADER, async |client: &Client| {
        join_all((0..1100).map(|_| client.request(send(1)))).await;
    });
    group.join(&backlog).assert_acknowledged_within(1000);
    for node in [LEADER, FOLLOWER] {
        let pulls = spawn(&mut group, node, async |client: &Client| {
            for (asked, expected) in [(10, 10), (512, 512), (2000, 1024)] {
                let pull = Pull::new("g", "t", 0, 0).request();
                let response = client.connection.call(pull.with("maxMsgNums", asked)).await;
                let records = split_records(response.unwrap().body);
                assert_eq!(records.count(), expected);
            }
        });
        group.join(&pulls);
    }
}

#[test]
fn a_pop_whose_response_times_out_on_the_link_is_repeated() {
    let mut group = start_with_small_buffers("");
    let [leader, follower] = [LEADER, FOLLOWER].map(|node| group.machine(node));
    write(&mut group, Topic::new("large", 1).request());
    let message = Message::new("large", 0, "key", vec![0; MIB]);
    write(&mut group, send_request(&message));
    group.run_for(200);
    group.network().set_bandwidth(leader, follower, Some(1500));
    let pops: Vec<_> = (1..=10)
        .map(|client| call(&mut group, FOLLOWER, client, FAST, pop(client)))
        .collect();
    for pop in pops {
        assert!(group.join(&pop).unwrap().0 > MIB);
    }
}

#[test]
fn consumers_that_do_not_read_delay_the_others_for_a_bounded_time() {
    let mut group = start_with_small_buffers(SMALL_LIMIT);
    let polls = fan_out(
        &mut group,
        LEADER,
        |client| if client % 3 == 0 { FAST } else { 1 },
        pull,
    );
    let small = call(
        &mut group,
        LEADER,
        99,
        FAST,
        Pull::new("g", "t", 0, 0).request(),
    );
    assert!(group.join(&small).unwrap().1 < Duration::from_millis(50));
    // Seven of the 40 stalled responses fit at a time, and each has 2.5 s.
    for poll in polls.iter().skip(2).step_by(3) {
        assert!(group.join(poll).unwrap().1 < Duration::from_secs(16));
    }
}

#[test]
fn a_link_that_carries_only_responses_stays_open() {
    let mut group = start_with_small_buffers("");
    let [leader, follower] = [LEADER, FOLLOWER].map(|node| group.machine(node));
    let opened = group.network().link_since(follower, leader);
    let polls = fan_out(&mut group, FOLLOWER, |_| FAST, pull);
    group.network().set_bandwidth(leader, follower, Some(5000));
    group.run_for(8000);
    let sends = paced(&mut group, FOLLOWER, 20, 100, |_| send(1));
    group.join(&sends).assert_acknowledged_within(600);
    for poll in polls {
        group.join(&poll).unwrap();
    }
    assert_eq!(group.network().link_since(follower, leader), opened);
}

#[test]
fn a_one_way_link_leaves_no_memory_reserved() {
    for poll in [pull, pop] {
        let mut group = start_with_small_buffers(SMALL_LIMIT);
        let [leader, follower] = [LEADER, FOLLOWER].map(|node| group.machine(node));
        let polls = fan_out(&mut group, FOLLOWER, |_| FAST / 4, poll);
        group.network().cut_one_way(leader, follower);
        group.run_for(8000);
        group.network().restore_one_way(leader, follower);
        for poll in polls {
            if let Err(error) = group.join(&poll) {
                assert!(error.starts_with("code "), "no response: {error}");
            }
        }
        group.run_for(5000);
        let later = (61..=90).map(|client| call(&mut group, FOLLOWER, client, FAST, pull(client)));
        for pulled in later.collect::<Vec<_>>() {
            let (length, time) = group.join(&pulled).unwrap();
            assert!(length > MIB && time.as_secs() < 2, "{length} B in {time:?}");
        }
    }
}

#[test]
fn large_sends_from_many_addresses_wait_for_the_write_queue() {
    for node in [LEADER, FOLLOWER] {
        let mut group = start("");
        let sends: Vec<_> = (1..=16)
            .map(|client| call(&mut group, node, client, FAST, send(4 * MIB - 1024)))
            .collect();
        for sent in sends {
            group.join(&sent).unwrap();
        }
    }
}
