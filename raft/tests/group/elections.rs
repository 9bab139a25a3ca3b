//! Tests of the timing of elections, on slow links and disks.

mod combinations;

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumlog_raft::{NodeId, RaftConfig, WriteKind};
use quorumlog_runtime::env::seeded_tokio;
use tokio::time::{Instant, sleep};

use crate::support::net::Uplink;
use crate::support::{Cluster, eventually};

const WITNESS: NodeId = 3;

/// Returns a group whose witness has `uplink`, its leader, and the other data node.
async fn start_with_witness(uplink: Uplink) -> (Cluster, NodeId, NodeId) {
    let mut cluster = Cluster::new(3);
    cluster.cuts.set_uplink(WITNESS, uplink);
    for node in 1..=3 {
        let config = RaftConfig {
            is_witness: node == WITNESS,
            ..cluster.config(node)
        };
        cluster.start_node_with(node, config).await;
    }
    let view = cluster.group(WITNESS).view();
    eventually("the roles", || view.borrow().witnesses == [WITNESS]).await;
    let leader = cluster.leader().await;
    (cluster, leader, 3 - leader)
}

fn term(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.group(node).view().borrow().term
}

/// With nearly equal election timeouts, the nodes campaign within one round trip. Unless one of
/// them yields, they split the vote again and again.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn crossing_pre_votes_cause_one_election() {
    let uplink = Uplink {
        delay: Duration::from_millis(25),
        bytes_per_ms: None,
    };
    let mut cluster = Cluster::new(3);
    (1..=3).for_each(|node| cluster.cuts.set_uplink(node, uplink));
    for node in 1..=3 {
        let mut config = cluster.config(node);
        config.timers.election_min = config.timers.election_max - Duration::from_millis(1);
        cluster.start_node_with(node, config).await;
    }
    for number in 0..5 {
        cluster.acknowledge(&[number]).await;
        cluster.all_have(number + 1).await;
        let leader = cluster.leader().await;
        let before = term(&cluster, leader);
        cluster.cuts.isolate(leader);
        sleep(Duration::from_secs(2)).await;
        let followers: Vec<_> = (1..=3).filter(|node| *node != leader).collect();
        let latest = followers.iter().map(|node| term(&cluster, *node)).max();
        assert_eq!(latest, Some(before + 1), "one election");
        cluster.leader_among(&followers).await;
        cluster.cuts.heal();
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_distant_witness_keeps_the_lease_of_an_idle_leader() {
    for (round_trip_ms, stops_leader) in [(48, true), (60, false), (120, false), (120, true)] {
        let uplink = Uplink {
            delay: Duration::from_millis(round_trip_ms / 2),
            bytes_per_ms: None,
        };
        let (mut cluster, leader, other) = start_with_witness(uplink).await;
        let stopped = if stops_leader { leader } else { other };
        cluster.cuts.isolate(stopped);
        cluster.stop_node(stopped).await;
        sleep(Duration::from_secs(3)).await;
        let survivor = cluster.group(3 - stopped);
        for _ in 0..200 {
            assert_eq!(survivor.gate(WriteKind::Messages), Ok(()));
            assert!(survivor.lease_read().is_ok() || round_trip_ms > 50);
            sleep(Duration::from_millis(7)).await;
        }
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_witness_passes_its_tail_over_a_slow_link_in_one_term() {
    let uplink = |bytes_per_ms| Uplink {
        delay: Duration::from_millis(1),
        bytes_per_ms,
    };
    let (mut cluster, leader, other) = start_with_witness(uplink(None)).await;
    cluster.stop_node(other).await;
    for number in 0..3 {
        cluster.acknowledge(&vec![number; 3500 << 10]).await;
    }
    cluster.stop_node(leader).await;
    // At 10 Mbit/s, each entry takes 2.9 s.
    cluster.cuts.set_uplink(WITNESS, uplink(Some(1250)));
    let before = term(&cluster, WITNESS);
    let begun = Instant::now();
    cluster.start_node(other).await;
    assert_eq!(cluster.leader().await, other);
    assert!(begun.elapsed() < Duration::from_secs(18));
    assert_eq!(term(&cluster, other), before + 2);
    assert_eq!(cluster.numbers(other), [0, 1, 2]);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_stall_of_all_disks_causes_no_election() {
    let cluster = Cluster::start(3).await;
    cluster.acknowledge(&[0]).await;
    let leader = cluster.leader().await;
    let before = term(&cluster, leader);
    for disk in cluster.disks.values() {
        disk.write_ms.store(1000, Ordering::SeqCst);
    }
    let proposal = cluster.propose(leader, &[1]).await.unwrap();
    for _ in 0..100 {
        sleep(Duration::from_millis(20)).await;
        assert_eq!(cluster.group(leader).lease_read(), Ok(()));
    }
    proposal.result().await.unwrap();
    assert_eq!(term(&cluster, leader), before);
}

/// The other voters campaign in vain, and their pre-votes cross those of the only possible leader.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_highest_id_wins_soon_if_only_its_links_remain() {
    const HUB: NodeId = 5;
    let uplink = Uplink {
        delay: Duration::from_millis(25),
        bytes_per_ms: None,
    };
    let cluster = Cluster::new(HUB);
    (1..=HUB).for_each(|node| cluster.cuts.set_uplink(node, uplink));
    let cluster = cluster.start_all().await;
    for number in 0..40 {
        cluster.acknowledge(&[number]).await;
        cluster.all_have(number + 1).await;
        // This fails if the hub does not lead yet.
        let _ = cluster.group(HUB).transfer_to(1).await;
        let leader = cluster.leader().await;
        assert_ne!(leader, HUB);
        sleep(Duration::from_secs(1)).await;
        // A leader that still reaches the hub interrupts it every 1.5 s.
        let mut limit = Duration::from_secs(3);
        if number % 2 == 0 {
            cluster.cuts.isolate(leader);
            limit /= 2;
        }
        for one in 1..HUB {
            (1..one).for_each(|other| cluster.cuts.cut_off(one, other));
        }
        let begun = Instant::now();
        cluster.leader_among(&[HUB]).await;
        let took = begun.elapsed();
        assert!(took < limit, "the election took {took:?}");
        cluster.cuts.heal();
        sleep(Duration::from_secs(6)).await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_round_trip_rises_while_the_connections_stay() {
    let cluster = Cluster::new(3);
    let cuts = cluster.cuts.clone();
    let set_delay = |ms| {
        let uplink = Uplink {
            delay: Duration::from_millis(ms),
            bytes_per_ms: None,
        };
        (1..=3).for_each(|node| cuts.set_uplink(node, uplink));
    };
    set_delay(1);
    let cluster = cluster.start_all().await;
    cluster.acknowledge(b"near").await;
    set_delay(10);
    sleep(Duration::from_secs(15)).await;
    let leader = cluster.group(cluster.leader().await);
    let measured = leader.connectivity().majority_round_trip();
    assert!(measured >= Duration::from_millis(20), "{measured:?}");
}
