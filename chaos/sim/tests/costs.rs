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
async fn send(leader: SocketAddr, producer: u64, count: u64, body: usize) -> Result<(), WireError> {
    let connection = connect(leader, REQUEST_TIMEOUT).await?;
    for number in 0..count {
        let key = format!("{producer:04}-{number:04}");
        let message = Message::new(TOPIC, 0, &key, vec![b'x'; body]);
        connection
            .call(SendOptions::default().request(&message))
            .await?;
    }
    Ok(())
}

/// Measures the cost of `WRITES` messages sent by `producers` concurrent producers.
fn measure(producers: u64, body: usize) -> Costs {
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
    let leader = loop {
        sim.step().unwrap();
        if let Some(node) = host::leader(&hosts) {
            break hosts[node as usize - 1].address().address;
        }
    };
    sim.client("first", async move {
        let topic = Topic::new(TOPIC, 1);
        while connect(leader, REQUEST_TIMEOUT)
            .await?
            .create_topic(&topic)
            .await
            .is_err()
        {}
        send(leader, 0, 10, body).await?;
        // Let the nodes finish their own startup writes.
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(())
    });
    sim.run().unwrap();
    for producer in 1..=producers {
        let load = send(leader, producer, WRITES / producers, body);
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
fn per_write(producers: u64) -> [f64; 4] {
    const SHORT: usize = 1 << 10;
    const MORE: usize = 16 << 10;
    let (short, long) = (measure(producers, SHORT), measure(producers, SHORT + MORE));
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
fn assert_costs(producers: u64, most: [f64; 4]) {
    let costs = per_write(producers);
    let within = costs.iter().zip(most).all(|(cost, most)| *cost <= most);
    assert!(within, "{costs:?} is more than {most:?}");
}

/// Each of the two followers receives one append request and sends one response. The request
/// carries the previous entry's commit index. The remaining messages are heartbeats, and
/// the followers' periodic queries for the time without writes.
#[test]
fn cost_of_a_write_with_one_producer() {
    assert_costs(1, [4.2, 3.05, 3980.0, 11.0]);
}

#[test]
fn cost_of_a_write_with_twenty_producers() {
    assert_costs(20, [1.2, 0.6, 3830.0, 15.0]);
}
