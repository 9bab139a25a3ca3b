//! Cost of an acknowledged write in a group of three nodes. The costs are counted, not timed, so
//! they do not depend on machine load. A commit that raises a cost must explain why in its message.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_chaos::wire::{Message, SendOptions, Topic, WireError};
use quorumlog_raft::env::faulty::Op;
use quorumlog_sim::clients::connect;
use quorumlog_sim::host::{self, Host};
use quorumlog_sim::plan::{NORMAL_RATE, Plan};
use quorumlog_sim::trace::Trace;

const TOPIC: &str = "costs";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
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
        latency: (Duration::ZERO, Duration::ZERO),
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
async fn send(target: SocketAddr, producer: u64, count: u64, body: usize) -> Result<(), WireError> {
    let connection = connect(target, REQUEST_TIMEOUT).await?;
    for number in 0..count {
        let key = format!("{producer:04}-{number:04}");
        let message = Message::new(TOPIC, 0, &key, vec![b'x'; body]);
        connection
            .call(SendOptions::default().request(&message))
            .await?;
    }
    Ok(())
}

/// The node to which the producers connect.
#[derive(Clone, Copy)]
enum Via {
    Leader,
    Follower,
}

/// Measures the cost of `WRITES` messages sent by `producers` concurrent producers.
fn measure(via: Via, producers: u64, body: usize) -> Costs {
    let trace = Arc::new(Trace::new(None).unwrap());
    let mut sim = turmoil::Builder::new()
        .rng_seed(1)
        .tick_duration(Duration::from_millis(1))
        .simulation_duration(Duration::from_secs(600))
        .min_message_latency(Duration::ZERO)
        .max_message_latency(Duration::ZERO)
        .tcp_capacity(1024)
        .build();
    let hosts = host::add_nodes(&mut sim, &plan(), &trace);
    let target = loop {
        sim.step().unwrap();
        if let Some(node) = host::leader(&hosts) {
            let at = match via {
                Via::Leader => node as usize - 1,
                Via::Follower => node as usize % hosts.len(),
            };
            break hosts[at].address().address;
        }
    };
    sim.client("first", async move {
        let topic = Topic::new(TOPIC, 1);
        while connect(target, REQUEST_TIMEOUT)
            .await?
            .create_topic(&topic)
            .await
            .is_err()
        {}
        send(target, 0, 10, body).await?;
        // Let the nodes finish their own startup writes.
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(())
    });
    sim.run().unwrap();
    for producer in 1..=producers {
        let load = send(target, producer, WRITES / producers, body);
        sim.client(format!("p{producer}"), async { Ok(load.await?) });
    }
    let before = totals(&hosts);
    let allocated = allocation_counter::measure(|| sim.run().unwrap()).bytes_total;
    let after = totals(&hosts);
    Costs {
        messages: after.messages - before.messages,
        syncs: after.syncs - before.syncs,
        written: after.written - before.written,
        allocated,
    }
}

fn totals(hosts: &[Arc<Host>]) -> Costs {
    Costs {
        messages: hosts[0].connections.frames(),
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

/// Asserts upper bounds for the costs of [`per_write`]. The runtime randomizes the order of tasks,
/// which changes the batches and the number of periodic writes, so exact values would vary.
#[track_caller]
fn assert_costs(via: Via, producers: u64, most: [f64; 4]) {
    let costs = per_write(via, producers);

    let within = costs.iter().zip(most).all(|(cost, most)| *cost <= most);
    assert!(within, "{costs:?} is more than {most:?}");
}

/// Each of the two followers receives one append request and sends one response. The request
/// carries the previous entry's commit index. The remaining messages are heartbeats, and
/// the followers' periodic queries for the time without writes. Each node writes whole blocks of
/// 4 KiB, and zeroes each block once before that.
#[test]
fn cost_of_a_write_with_one_producer() {
    assert_costs(Via::Leader, 1, [4.2, 3.05, 20_500.0, 12.0]);
}

#[test]
fn cost_of_a_write_with_twenty_producers() {
    assert_costs(Via::Leader, 20, [1.2, 0.6, 11_500.0, 16.0]);
}

/// Forwarding adds one call and its response.
#[test]
fn cost_of_a_forwarded_write_with_one_producer() {
    assert_costs(Via::Follower, 1, [6.3, 3.05, 20_500.0, 15.0]);
}

/// Concurrent writes share their calls, so forwarding adds far fewer than two messages to each.
#[test]
fn cost_of_a_forwarded_write_with_twenty_producers() {
    assert_costs(Via::Follower, 20, [0.6, 0.3, 8_500.0, 19.0]);
}
