//! Latency and throughput between zones.

use quorumlog_drills::rng::Rng;
use quorumlog_sim::host::tcp::Zones;

use super::*;

const BODY_BYTES: usize = 16 << 10;
/// The keys of the deployment guide for a round trip of 200 ms.
const DISTANT_TIMERS: &str =
    "raftHeartbeatInterval=400\nraftElectionTimeoutMin=1200\nraftElectionTimeoutMax=2400\n";

pub(super) fn wide_zones(round_trip_ms: u64) -> Zones {
    Zones {
        machines: 3,
        delay_ms: round_trip_ms / 2,
        jitter_ms: 0,
        bytes_per_ms: 1_250_000,
        queue_ms: 0,
    }
}

pub(super) fn start_in(zones: Zones) -> Testbed {
    start_with(
        zones,
        if zones.delay_ms > 60 {
            DISTANT_TIMERS
        } else {
            ""
        },
    )
}

pub(super) fn start_with(zones: Zones, keys: &str) -> Testbed {
    let mut group = start(keys);
    let network = group.network();
    network.set_zones(Some(zones));
    // The sockets buffer what the link carries in half a second.
    network.set_buffers(Buffers {
        bytes: zones.bytes_per_ms * 500,
        short_write_percent: 0,
    });
    // A connection needs some seconds to notice a longer round trip.
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        network.reset(one, other);
    }
    group.run_for(2000);
    group
}

/// Returns the median latency of small sends that begin at random times.
fn median_ms(group: &mut Testbed, per_second: usize) -> u128 {
    const SENDS: usize = 300;
    let (interface, address) = (group.clients(), group.address(LEADER));
    let latencies = group.spawn(async move {
        let connection = &connect(&interface, address).await.unwrap();
        let mut rng = Rng::new(1);
        let starts_ms = (0..SENDS).map(|_| rng.below(1000 * SENDS / per_second));
        let timed = |start_ms| async move {
            sleep(Duration::from_millis(start_ms as u64)).await;
            let begun = Instant::now();
            connection.call(send(100)).await.unwrap();
            begun.elapsed().as_millis()
        };
        join_all(starts_ms.map(timed)).await
    });
    let mut latencies = group.join(&latencies);
    latencies.sort_unstable();
    latencies[SENDS / 2]
}

#[test]
fn a_send_takes_one_round_trip_under_load() {
    let mut group = start_in(wide_zones(20));
    let alone_ms = median_ms(&mut group, 20);
    for per_second in [200, 1000] {
        let loaded_ms = median_ms(&mut group, per_second);
        assert!(
            loaded_ms <= alone_ms + 2,
            "{loaded_ms} ms at {per_second} sends per second, and {alone_ms} ms alone"
        );
    }
}

/// A bisection of the log, instead of the follower's hint, would add at least 300 ms.
#[test]
fn a_failover_fails_no_send_if_the_other_follower_lacks_entries() {
    let mut group = start_in(wide_zones(50));
    let sends = paced(&mut group, FOLLOWER, 1000, 4, |_| send(8 << 10));
    group.run_for(2500);
    let (from, to) = (group.machine(LEADER), group.machine(OTHER_FOLLOWER));
    group.network().reset(from, to);
    group.kill(LEADER);
    group.join(&sends).assert_acknowledged_within(1200);
}

/// The election ends within `writeHoldTimeout`, but the new leader's takeover ends after it.
#[test]
fn no_send_is_refused_while_a_new_leader_takes_over() {
    for at in [FOLLOWER, OTHER_FOLLOWER] {
        let mut group = start_with(wide_zones(100), "writeHoldTimeout=650\n");
        let sends = paced(&mut group, at, 1000, 4, |_| send(100));
        group.run_for(2500);
        group.kill(LEADER);
        group.join(&sends).assert_acknowledged_within(2000);
    }
}

/// Lets the leader's links carry less than half of a load that lasts for `seconds`.
fn overload_leaders_links(group: &mut Testbed, seconds: u64) {
    limit_leaders_links(group, Some(150));
    paced(group, FOLLOWER, seconds * 100, 10, |_| send(4 << 10));
}

fn limit_leaders_links(group: &mut Testbed, bytes_per_ms: Option<usize>) {
    for follower in [FOLLOWER, OTHER_FOLLOWER] {
        let (from, to) = (group.machine(LEADER), group.machine(follower));
        group.network().set_bandwidth(from, to, bytes_per_ms);
    }
}

/// The statuses that the leader needs for its decision take the detour of a hedged request.
#[test]
fn a_slow_leader_gives_way_although_a_status_takes_longer_than_its_lease() {
    let short_timers =
        "raftHeartbeatInterval=20\nraftElectionTimeoutMin=50\nraftElectionTimeoutMax=100\n";
    for (round_trip_ms, keys) in [(110, ""), (10, short_timers)] {
        let mut group = start_with(wide_zones(round_trip_ms), keys);
        overload_leaders_links(&mut group, 15);
        group.run_for(12_000);
        let sends = paced(&mut group, FOLLOWER, 100, 20, |_| send(4 << 10));
        group.join(&sends).assert_acknowledged_within(1000);
    }
}

/// With these timers, an election pauses the sends for up to 4.8 s.
#[test]
fn a_leader_with_long_timers_gives_way_only_to_a_lasting_fault() {
    let mut group = start_with(wide_zones(2), DISTANT_TIMERS);
    for _ in 0..2 {
        overload_leaders_links(&mut group, 6);
        group.run_for(6000);
        limit_leaders_links(&mut group, None);
        let sends = paced(&mut group, FOLLOWER, 100, 20, |_| send(4 << 10));
        group.run_for(8000);
        group.join(&sends).assert_acknowledged_within(1000);
    }
    overload_leaders_links(&mut group, 20);
    group.run_for(17_000);
    let sends = paced(&mut group, FOLLOWER, 100, 20, |_| send(4 << 10));
    group.join(&sends).assert_acknowledged_within(1000);
}

/// The leader's link carries 8 Mbit/s. The first sends of the flood expire in the log.
#[test]
fn a_flood_on_a_very_narrow_link_settles_into_definite_results() {
    let mut group = start_in(Zones {
        bytes_per_ms: 1000,
        ..wide_zones(20)
    });
    spawn(&mut group, LEADER, async |client: &Client| {
        let repeat = |_| async {
            loop {
                client.request(send(16 << 10)).await;
            }
        };
        join_all((0..256).map(repeat)).await;
    });
    // Two leaders give way meanwhile, because they cannot know that all links are narrow.
    group.run_for(20_000);
    let sends = paced(&mut group, LEADER, 100, 50, |_| send(100));
    group.join(&sends).assert_acknowledged_within(1500);
}

/// A large message occupies the links for 3 s. The next send fills the pipeline, and the batch
/// behind it expires shortly before the end of that time.
#[test]
fn a_send_that_shares_its_batch_with_an_expired_send_is_repeated() {
    let mut group = start_in(Zones {
        bytes_per_ms: 2800,
        ..wide_zones(2)
    });
    paced(&mut group, LEADER, 1, 0, |_| send(4 << 20));
    group.run_for(100);
    let early = paced(&mut group, LEADER, 4, 20, |_| send(100));
    group.run_for(2300);
    let late = paced(&mut group, LEADER, 10, 20, |_| send(100));
    group.join(&late).assert_acknowledged_within(1000);
    let early = group.join(&early);
    assert!(early.refused > 0, "no batch has expired: {early:?}");
}

/// Starts a producer that keeps `bytes` of pending messages in flight.
fn flood(
    group: &mut Testbed,
    bytes: usize,
    rounds: usize,
    property: (&'static str, &'static str),
) -> Running {
    spawn(group, LEADER, async move |client: &Client| {
        let message = Message::new("t", 0, "key", vec![0; BODY_BYTES]);
        let request = send_request(&message.with_property(property.0, property.1));
        let repeat = |_| async {
            for _ in 0..rounds {
                client.request(request.clone()).await;
            }
        };
        join_all((0..bytes / BODY_BYTES).map(repeat)).await;
    })
}

/// Returns the times at which the topic grows beyond its first message, and by `count` messages.
fn deliveries(group: &mut Testbed, count: usize) -> Rc<Cell<Option<[Instant; 2]>>> {
    let (interface, address) = (group.clients(), group.address(LEADER));
    group.spawn(async move {
        let connection = connect(&interface, address).await.unwrap();
        let reach = async |offset: usize| {
            while connection.max_offset("t", 0).await.unwrap() < offset as i64 {}
            Instant::now()
        };
        [reach(2).await, reach(1 + count).await]
    })
}

const PENDING: [(&str, &str); 2] = [("TIMER_DELAY_SEC", "1"), ("DELAY", "1")];

/// After three rounds the messages become due when the flood has ended, and with ten rounds during
/// the flood.
#[test]
#[ignore = "is a long simulation"]
fn due_messages_are_delivered_as_fast_as_they_were_accepted() {
    let cases = |each| [(each, 8, 3, 50), (each, 8, 10, 50)];
    let distant = [("TIMER_DELAY_SEC", "10"), ("DELAY", "3")].map(|each| (each, 2, 20, 200));
    for (property, mib, rounds, round_trip_ms) in PENDING.into_iter().flat_map(cases).chain(distant)
    {
        let mut group = start_in(wide_zones(round_trip_ms));
        let count = rounds * (mib << 20) / BODY_BYTES;
        let sends = flood(&mut group, mib << 20, rounds, property);
        let delivered = deliveries(&mut group, count);
        let sends = group.join(&sends);
        assert_eq!(sends.acknowledged, count, "{sends:?}");
        let [first, last] = group.join(&delivered);
        let (accepted_ms, delivered_ms) = (sends.duration_ms, (last - first).as_millis());
        assert!(
            delivered_ms <= accepted_ms * 11 / 10,
            "{count} of {property:?}: accepted in {accepted_ms} ms, delivered in {delivered_ms} ms"
        );
    }
}

/// Each pop is a commit, and the pops of one queue follow each other.
#[test]
fn a_queue_delivers_almost_one_full_pop_in_each_round_trip() {
    let mut group = start_in(wide_zones(20));
    let acks = spawn(&mut group, LEADER, async |client: &Client| {
        join_all((0..2000).map(|_| client.request(send(1)))).await;
        let first = Frame::pop("g", "t", 1, Duration::from_secs(60));
        client.request(first).await;
        let rate = pop_rate(client, 1).await;
        assert!(rate >= 1300, "{rate} messages per second");
    });
    group.join(&acks).assert_acknowledged_within(1000);
}
