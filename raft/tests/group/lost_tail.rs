//! Tests of elections after a node has truncated an acknowledged entry as a torn write.

use std::fs;
use std::pin::pin;
use std::time::Duration;

use quorumlog_raft::group::FlushMode;
use quorumlog_raft::{NodeId, Role};
use quorumlog_runtime::env::seeded_tokio;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use crate::support::Cluster;

const PAYLOAD: [u8; 64] = [1; 64];

/// Returns a stopped group and its nodes. The first has an acknowledged entry, the second has it
/// with a flipped bit, and the third lacks it. The second node crashed right after its response.
async fn crashed(flush: FlushMode) -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::new(3);
    cluster.flush = flush;
    let mut cluster = cluster.start_all().await;
    cluster.acknowledge(&[0]).await;
    sleep(Duration::from_secs(2)).await;
    let intact = cluster.leader().await;
    let (damaged, behind) = (intact % 3 + 1, (intact + 1) % 3 + 1);
    cluster.stop_node(behind).await;
    let segment = cluster.active_segment(damaged);
    cluster.write(intact, &PAYLOAD).await.unwrap();
    // Unlike a graceful stop, a crash does not advance the mark.
    let mut bytes = fs::read(&segment).unwrap();
    cluster.stop_node(damaged).await;
    cluster.stop_node(intact).await;
    let at = bytes.windows(PAYLOAD.len()).position(|it| it == PAYLOAD);
    bytes[at.unwrap() + PAYLOAD.len() / 2] ^= 1;
    fs::write(&segment, bytes).unwrap();
    (cluster, [intact, damaged, behind])
}

/// Starts a node that does not campaign for at least `delay`.
async fn start_slow(cluster: &mut Cluster, node: NodeId, delay: Duration) {
    let mut config = cluster.config(node);
    config.timers.election_max = delay;
    cluster.start_node_with(node, config).await;
}

async fn assert_entry_survives(cluster: &Cluster, intact: NodeId) {
    assert_eq!(cluster.leader().await, intact, "the leader lacks the entry");
    cluster.all_have(2).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_restarted_node_elects_the_most_recent_log() {
    for starts_early in [false, true] {
        let (mut cluster, [intact, damaged, behind]) = crashed(FlushMode::Sync).await;
        // The next start finds no trace of the truncation.
        cluster.start_node(damaged).await;
        cluster.stop_node(damaged).await;
        cluster.start_node(damaged).await;
        if starts_early {
            // The time without peers does not count.
            sleep(Duration::from_secs(5)).await;
        }
        start_slow(&mut cluster, intact, Duration::from_secs(1)).await;
        cluster.start_node(behind).await;
        assert_entry_survives(&cluster, intact).await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_node_with_a_truncated_tail_waits_for_a_late_voter() {
    let (mut cluster, [intact, damaged, behind]) = crashed(FlushMode::Sync).await;
    cluster.start_node(damaged).await;
    cluster.start_node(behind).await;
    sleep(Duration::from_millis(900)).await;
    cluster.start_node(intact).await;
    assert_entry_survives(&cluster, intact).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_slow_voter_keeps_the_entry_in_random_schedules() {
    for seed in 0..8_u64 {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let mut below = |end: u64| random.next_u64() % end;
        let (mut cluster, [intact, damaged, behind]) = crashed(FlushMode::Sync).await;
        // The last seeds exceed the short wait.
        let delay = Duration::from_millis(300 + 650 * seed);
        start_slow(&mut cluster, intact, delay).await;
        let mut others = [damaged, behind];
        others.rotate_left(below(2) as usize);
        for node in others {
            sleep(Duration::from_millis(below(400))).await;
            cluster.start_node(node).await;
        }
        // A second start does not know of the truncation, and keeps the short wait.
        if seed < 3 {
            sleep(Duration::from_millis(below(1000))).await;
            cluster.stop_node(damaged).await;
            cluster.start_node(damaged).await;
        }
        cluster.all_have(2).await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_voter_that_is_down_or_never_campaigns_only_delays_the_election() {
    for (responds, seconds) in [(false, 3), (true, 63)] {
        let (mut cluster, [intact, damaged, behind]) = crashed(FlushMode::Sync).await;
        if responds {
            start_slow(&mut cluster, intact, Duration::from_secs(120)).await;
        }
        cluster.start_node(damaged).await;
        cluster.start_node(behind).await;
        let since = Instant::now();
        if responds {
            sleep(Duration::from_secs(59)).await;
            for node in [damaged, behind] {
                assert_ne!(cluster.role(node), Role::Leader);
            }
        }
        cluster.leader_among(&[damaged, behind]).await;
        assert!(since.elapsed() < Duration::from_secs(seconds));
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn with_a_flushed_mark_the_group_waits_for_the_intact_copy() {
    let (mut cluster, [intact, damaged, behind]) = crashed(FlushMode::Marked).await;
    cluster.start_node(behind).await;
    let mut repair = pin!(cluster.starting(damaged, cluster.config(damaged)));
    let early = timeout(Duration::from_secs(90), &mut repair).await;
    assert!(early.is_err(), "the node started without the entry");
    assert_ne!(cluster.role(behind), Role::Leader);

    let (repaired, ()) = tokio::join!(repair, cluster.start_node(intact));
    cluster.nodes.insert(damaged, repaired);
    cluster.all_have(2).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_precedence_does_not_expire_under_a_leader_that_cannot_replicate() {
    let (mut cluster, [intact, damaged, behind]) = crashed(FlushMode::Sync).await;
    cluster.disk_reserve = 1 << 20;
    // The second start has the short wait.
    cluster.start_node(damaged).await;
    cluster.stop_node(damaged).await;
    for node in [damaged, behind] {
        cluster.set_free(node, 0);
        cluster.start_node(node).await;
    }
    cluster.start_node(intact).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(cluster.role(intact), Role::Leader);
    assert_eq!(cluster.numbers(damaged), [0], "a full disk took the entry");

    cluster.stop_node(intact).await;
    for node in [damaged, behind] {
        cluster.set_free(node, u64::MAX);
    }
    start_slow(&mut cluster, intact, Duration::from_secs(1)).await;
    assert_entry_survives(&cluster, intact).await;
}
