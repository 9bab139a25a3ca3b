//! Tests of elections, replication, failover and leases.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use quorumlog_raft::group::Timers;
use quorumlog_raft::{ProposeError, Refusal, Role, WriteKind};
use quorumlog_runtime::env::seeded_tokio;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Cluster, PATIENCE, eventually};

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn three_nodes_elect_a_leader_and_apply_the_same_entries() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let mut proposals = Vec::new();
    for number in 0..1000u32 {
        let proposal = cluster.propose(leader, &number.to_le_bytes()).await;
        proposals.push(proposal.unwrap());
    }
    let mut last = 0;
    for proposal in proposals {
        let done = timeout(PATIENCE, proposal.result()).await.unwrap().unwrap();
        let index = u64::from_le_bytes(done.result.as_ref().try_into().unwrap());
        assert_eq!(done.id.index, index);
        assert!(index > last, "proposals of one caller keep their order");
        last = index;
    }
    cluster.all_applied(1000).await;
    cluster.assert_all_the_same();
    let payloads = cluster.nodes[&leader].machine.payloads();
    let expected: Vec<Bytes> = (0..1000u32)
        .map(|number| Bytes::copy_from_slice(&number.to_le_bytes()))
        .collect();
    assert_eq!(payloads, expected);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn when_the_leader_stops_another_leads_and_has_everything_acknowledged() {
    let mut cluster = Cluster::start(3).await;
    let first = cluster.leader().await;
    for number in 0..100u8 {
        cluster.write(first, &[number]).await.unwrap();
    }
    cluster.stop_node(first).await;
    let second = cluster.leader().await;
    cluster.write(second, b"after").await.unwrap();
    cluster.all_applied(101).await;
    cluster.assert_all_the_same();
    let payloads = cluster.nodes[&second].machine.payloads();
    assert!(payloads[..100].iter().map(|payload| payload[0]).eq(0..100));

    cluster.start_node(first).await;
    cluster.all_applied(101).await;
    cluster.assert_all_the_same();
    eventually("the restarted node follows", || {
        let view = cluster.group(first).view().borrow().clone();
        view.leader == Some(second) && view.ready
    })
    .await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn without_a_majority_the_gate_closes_and_proposals_in_flight_are_unknown() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.write(leader, b"before").await.unwrap();
    cluster.cuts.isolate(leader);
    let cut = Instant::now();
    // The lease is still valid, so the entry is appended and its outcome is unknown.
    let proposed = cluster.propose(leader, b"open");
    let mut open = Box::pin(proposed.await.unwrap().result());
    let mut last_open = cut;
    let refusal = loop {
        let asked = Instant::now();
        match cluster.group(leader).gate(WriteKind::Messages) {
            Ok(()) => last_open = asked,
            Err(refusal) => break refusal,
        }
        sleep(Duration::from_millis(2)).await;
    };
    let lease = cluster.config(leader).timers.election_max;
    assert!(last_open - cut <= lease);
    assert!(matches!(refusal, Refusal::NoLease { .. }), "{refusal}");
    assert!(matches!(
        cluster.group(leader).lease_read(),
        Err(Refusal::NoLease { .. })
    ));
    let refused = cluster.propose(leader, b"refused");
    assert!(matches!(
        refused.await.map(|_| ()),
        Err(ProposeError::Refused(Refusal::NoLease { .. }))
    ));
    let caller_bound = timeout(Duration::from_millis(500), &mut open).await;
    assert!(caller_bound.is_err(), "{caller_bound:?}");

    // The other two nodes elect a new leader.
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let next = cluster.leader_among(&others).await;
    cluster.write(next, b"after").await.unwrap();
    cluster.cuts.heal();
    let outcome = timeout(PATIENCE, open).await.unwrap();
    assert!(
        matches!(outcome, Err(ProposeError::Unknown(_))),
        "{outcome:?}"
    );
    cluster.all_applied(2).await;
    cluster.assert_all_the_same();
    let payloads = cluster.nodes[&leader].machine.payloads();
    assert_eq!(payloads, ["before", "after"]);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_partitioned_follower_rejoins_without_a_new_term() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.write(leader, b"1").await.unwrap();
    let term = cluster.group(leader).view().borrow().term;
    let follower = (1..=3).find(|node| *node != leader).unwrap();
    let marker = cluster.config(follower).dir.join("unfilled");
    eventually("the follower may campaign", || !marker.exists()).await;
    cluster.cuts.isolate(follower);
    // Wait for several election timeouts.
    sleep(Duration::from_millis(1500)).await;
    cluster.write(leader, b"2").await.unwrap();
    cluster.cuts.heal();
    cluster.all_applied(2).await;
    for number in 3..20u8 {
        cluster.write(leader, &[number]).await.unwrap();
    }
    for node in 1..=3 {
        let view = cluster.group(node).view().borrow().clone();
        assert_eq!((view.term, view.leader), (term, Some(leader)), "{view:?}");
    }
    cluster.all_applied(19).await;
    cluster.assert_all_the_same();
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn acknowledged_writes_survive_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for number in 0..50u8 {
        cluster.write(leader, &[number]).await.unwrap();
    }
    for node in 1..=3 {
        cluster.stop_node(node).await;
    }
    for node in 1..=3 {
        cluster.start_node(node).await;
    }
    let leader = cluster.leader().await;
    cluster.write(leader, b"after").await.unwrap();
    cluster.all_applied(51).await;
    cluster.assert_all_the_same();
    let payloads = cluster.nodes[&leader].machine.payloads();
    assert!(payloads[..50].iter().map(|payload| payload[0]).eq(0..50));
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_graceful_leader_shutdown_leaves_no_unknown_outcome() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let mut proposals = Vec::new();
    for number in 0..200u8 {
        proposals.push(cluster.propose(leader, &[number]).await.unwrap());
    }
    cluster.stop_node(leader).await;
    let mut applied = 0;
    for proposal in proposals {
        match timeout(PATIENCE, proposal.result()).await.unwrap() {
            Ok(_) => applied += 1,
            Err(ProposeError::Refused(_)) => {}
            Err(ProposeError::Unknown(why)) => panic!("unknown: {why}"),
        }
    }
    cluster.leader().await;
    cluster.all_applied(applied).await;
    for node in cluster.nodes.values() {
        assert_eq!(node.machine.payloads().len(), applied);
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_group_of_one_leads_itself_and_restarts_with_its_data() {
    let mut cluster = Cluster::start(1).await;
    assert_eq!(cluster.leader().await, 1);
    cluster.write(1, b"alone").await.unwrap();
    let status = cluster.group(1).status().await;
    assert_eq!((status.role, status.leader), (Role::Leader, Some(1)));
    assert_eq!(status.applied, status.durable);
    assert_eq!(status.applied_position, status.end_position);
    cluster.stop_node(1).await;
    cluster.start_node(1).await;
    cluster.leader().await;
    assert_eq!(cluster.nodes[&1].machine.payloads(), ["alone"]);
    assert!(cluster.group(1).lease_read().is_ok());
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_leader_reports_the_progress_of_its_replicas() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.write(leader, b"x").await.unwrap();
    cluster.all_applied(1).await;
    let until = Instant::now() + PATIENCE;
    loop {
        let status = cluster.group(leader).status().await;
        let lease = status.lease;
        let caught_up = status.replicas.len() == 2
            && status.replicas.iter().all(|replica| {
                replica.matched == status.appended
                    && replica.last_answer.is_some_and(|age| age < lease)
            });
        if caught_up && status.since_quorum.is_some_and(|since| since < lease) {
            break;
        }
        assert!(Instant::now() < until, "{status:?}");
        sleep(Duration::from_millis(10)).await;
    }
    for node in (1..=3).filter(|node| *node != leader) {
        let status = cluster.group(node).status().await;
        assert_eq!(status.replicas, []);
        assert_eq!((status.since_quorum, status.leader), (None, Some(leader)));
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_state_machine_that_dies_ends_the_node() {
    let mut cluster = Cluster::new(1);
    cluster.poison = Some(Bytes::from_static(b"poison"));
    cluster.start_node(1).await;
    cluster.leader().await;
    let proposal = cluster.propose(1, b"poison");
    let outcome = timeout(PATIENCE, proposal.await.unwrap().result()).await;
    assert!(
        matches!(outcome, Ok(Err(ProposeError::Unknown(_)))),
        "{outcome:?}"
    );
    let fatal = cluster.nodes[&1].fatal.clone();
    eventually("the fatal error is reported", || {
        fatal.lock().unwrap().is_some()
    })
    .await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_graceful_shutdown_reports_no_fatal_error() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let fatal = cluster.nodes[&leader].fatal.clone();
    let group = cluster.group(leader).clone();
    cluster.stop_node(leader).await;
    assert_eq!(*fatal.lock().unwrap(), None);
    // The gate caches a positive decision for 1 ms, and the shutdown takes no simulated time.
    sleep(Duration::from_millis(1)).await;
    assert_eq!(group.gate(WriteKind::Messages), Err(Refusal::Stopping));
    let refused = group
        .propose(Bytes::from_static(b"x"), WriteKind::Messages)
        .await
        .map(|_| ());
    assert_eq!(refused, Err(ProposeError::Refused(Refusal::Stopping)));
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn writes_are_refused_on_a_full_disk_and_above_the_size_limit() {
    let mut cluster = Cluster::new(1);
    let mut config = cluster.config(1);
    config.disk_reserve = u64::MAX;
    cluster.set_free(1, 1 << 40);
    cluster.start_node_with(1, config).await;
    let view = cluster.group(1).view();
    eventually("the node becomes leader", || view.borrow().ready).await;
    let gate = cluster.group(1).gate(WriteKind::Messages);
    assert!(matches!(gate, Err(Refusal::DiskFull { .. })), "{gate:?}");
    assert!(cluster.group(1).lease_read().is_ok(), "reads must continue");
    cluster.stop_node(1).await;

    cluster.start_node(1).await;
    cluster.leader().await;
    let payload = Bytes::from(vec![0; quorumlog_raft::group::MAX_PAYLOAD_BYTES + 1]);
    let refused = cluster
        .group(1)
        .propose(payload, WriteKind::Messages)
        .await
        .map(|_| ());
    assert!(
        matches!(
            refused,
            Err(ProposeError::Refused(Refusal::TooLarge { .. }))
        ),
        "{refused:?}"
    );
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn entries_of_megabytes_reach_every_node() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for number in 0..6u8 {
        cluster
            .write(leader, &vec![number; (4 << 20) - 100])
            .await
            .unwrap();
    }
    cluster.all_applied(6).await;
    cluster.assert_all_the_same();
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_late_node_joins_without_an_election() {
    let mut cluster = Cluster::new(3);
    cluster.start_two_of_three().await;
    let leader = cluster.leader().await;
    cluster.write(leader, b"early").await.unwrap();
    let term = cluster.group(leader).view().borrow().term;
    cluster.start_node(3).await;
    cluster.all_applied(1).await;
    cluster.write(leader, b"late").await.unwrap();
    cluster.all_applied(2).await;
    cluster.assert_all_the_same();
    assert_eq!(cluster.group(leader).view().borrow().term, term);
    let view = cluster.group(3).view();
    eventually("the late node is ready", || view.borrow().ready).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_wiped_follower_resyncs_without_an_election() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for number in 0..50u8 {
        cluster.write(leader, &[number]).await.unwrap();
    }
    cluster.all_applied(50).await;
    let term = cluster.group(leader).view().borrow().term;
    let wiped = leader % 3 + 1;
    cluster.stop_node(wiped).await;
    std::fs::remove_dir_all(cluster.config(wiped).dir).unwrap();
    cluster.start_node(wiped).await;
    cluster.all_applied(50).await;
    cluster.write(leader, b"after").await.unwrap();
    cluster.all_applied(51).await;
    cluster.assert_all_the_same();
    assert_eq!(cluster.group(leader).view().borrow().term, term);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_follower_that_restarts_still_honours_the_lease_it_had_confirmed() {
    for is_wiped in [false, true] {
        check_lease_after_restart(is_wiped).await;
    }
}

async fn check_lease_after_restart(is_wiped: bool) {
    let mut cluster = Cluster::new(3);
    let timers = Timers {
        heartbeat: Duration::from_millis(50),
        election_min: Duration::from_millis(300),
        election_max: Duration::from_millis(3000),
    };
    let config = |cluster: &Cluster, node| quorumlog_raft::RaftConfig {
        timers,
        ..cluster.config(node)
    };
    for node in 1..=3 {
        let config = config(&cluster, node);
        cluster.start_node_with(node, config).await;
    }
    let leader = cluster.leader().await;
    cluster.write(leader, b"before").await.unwrap();
    cluster.all_applied(1).await;
    let (restarted, rival) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.cuts.cut_off(leader, rival);
    // The rival's grant expires, so the leader's lease depends on the other follower alone.
    sleep(2 * timers.election_max).await;
    assert!(cluster.group(leader).lease_read().is_ok());
    cluster.stop_node(restarted).await;
    cluster.cuts.block_dialing(leader, restarted);
    let restart = config(&cluster, restarted);
    if is_wiped {
        std::fs::remove_dir_all(&restart.dir).unwrap();
    }
    cluster.start_node_with(restarted, restart).await;
    eventually("the rival or the restarted node leads", || {
        [restarted, rival]
            .iter()
            .any(|node| cluster.role(*node) == Role::Leader)
    })
    .await;
    assert!(
        cluster.group(leader).lease_read().is_err(),
        "another node leads while the old leader may still answer reads"
    );
}

/// Returns the ids of the two nodes other than `leader`, in ascending order.
fn others(leader: u64) -> [u64; 2] {
    match leader {
        1 => [2, 3],
        2 => [1, 3],
        _ => [1, 2],
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn delayed_responses_do_not_renew_the_lease_of_a_deposed_leader() {
    let mut cluster = Cluster::new(3);
    cluster.timers.election_max = Duration::from_millis(600);
    for node in 1..=3 {
        cluster.start_node(node).await;
    }
    let old = cluster.leader().await;
    cluster.write(old, b"before").await.unwrap();
    cluster.all_applied(1).await;
    let [near, far] = others(old);
    cluster.cuts.cut_off(old, far);
    // One follower stores two separate requests. Its responses are held back.
    cluster.cuts.hold_answers(old, near);
    let mut last = cluster.group(near).status().await.durable;
    for payload in ["first", "second"] {
        let proposal = cluster.propose(old, payload.as_bytes());
        drop(proposal.await.unwrap());
        let before = last;
        while last == before {
            sleep(Duration::from_millis(1)).await;
            last = cluster.group(near).status().await.durable;
        }
    }
    cluster.cuts.isolate(old);
    let new = cluster.leader_among(&[near, far]).await;
    cluster.write(new, b"after").await.unwrap();

    // The responses arrive one at a time. The first makes the old leader commit and send a new
    // request, which the second must not be credited to.
    let until = Instant::now() + PATIENCE;
    while cluster.group(old).status().await.committed < last {
        assert!(Instant::now() < until, "the responses did not arrive");
        cluster.cuts.let_answers_pass(old, near, 4);
        sleep(Duration::from_millis(5)).await;
        assert!(cluster.group(old).lease_read().is_err());
    }
    for _ in 0..20 {
        assert!(cluster.group(old).lease_read().is_err());
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_leader_relies_on_no_follower_for_longer_than_its_lease() {
    let mut cluster = Cluster::new(3);
    cluster.timers.election_max = Duration::from_millis(3000);
    for node in 1..=3 {
        cluster.start_node(node).await;
    }
    let old = cluster.leader().await;
    cluster.write(old, b"before").await.unwrap();
    // The followers restart with a tenth of the leader's lease duration.
    cluster.timers = Timers::default();
    for follower in others(old) {
        cluster.all_applied(1).await;
        cluster.stop_node(follower).await;
        cluster.start_node(follower).await;
        let view = cluster.group(follower).view();
        eventually("the follower is ready", || view.borrow().ready).await;
    }
    // Wait until both have responded, so that their grants from before the restart are superseded.
    cluster.write(old, b"between").await.unwrap();
    let last = cluster.group(old).status().await.durable;
    let until = Instant::now() + PATIENCE;
    loop {
        let status = cluster.group(old).status().await;
        if status
            .replicas
            .iter()
            .all(|replica| replica.matched >= last)
        {
            break;
        }
        assert!(Instant::now() < until, "{status:?}");
        sleep(Duration::from_millis(5)).await;
    }
    eventually("the leader reads", || {
        cluster.group(old).lease_read().is_ok()
    })
    .await;
    cluster.cuts.isolate(old);
    let new = cluster.leader_among(&others(old)).await;
    cluster.write(new, b"after").await.unwrap();
    let read = cluster.group(old).lease_read();
    assert!(matches!(read, Err(Refusal::NoLease { .. })), "{read:?}");
}

/// For example, one configuration lists a host name and another its IP address.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn positions_agree_though_the_nodes_spell_their_peers_differently() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        let mut config = cluster.config(node);
        if node == 2 {
            for address in config.peers.values_mut() {
                *address = address.replace("127.0.0.1", "localhost");
            }
        }
        cluster.start_node_with(node, config).await;
    }
    cluster.acknowledge(&[0]).await;
    cluster.all_have(1).await;
    let mut positions = Vec::new();
    for node in 1..=3 {
        let index = cluster.group(node).applied_index();
        let status = cluster.group(node).status().await;
        positions.push((index, status.applied_position));
    }
    assert_eq!(positions[0], positions[1]);
    assert_eq!(positions[0], positions[2]);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_leader_counts_as_a_copy_only_when_its_own_disk_has_the_entry() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let write_ms = &cluster.disks[&leader].write_ms;
    write_ms.store(1000, Ordering::SeqCst);
    let proposal = cluster.propose(leader, b"on two disks").await.unwrap();
    let done = timeout(PATIENCE, proposal.result()).await.unwrap().unwrap();
    let mut copies = cluster.group(leader).copies(done.id);
    for _ in 0..2 {
        let node = timeout(PATIENCE, copies.next()).await.unwrap();
        assert!(node.is_some_and(|node| node != leader), "{node:?}");
    }
    let own = timeout(Duration::from_millis(300), copies.next()).await;
    assert!(own.is_err(), "{own:?}");
    write_ms.store(0, Ordering::SeqCst);
    assert_eq!(timeout(PATIENCE, copies.next()).await, Ok(Some(leader)));
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_newest_terms_keep_their_positions_when_older_terms_are_omitted() {
    let (mut cluster, mut all) = (Cluster::new(1), Vec::new());
    for _ in 0..101 {
        cluster.stop_node(1).await;
        cluster.start_node(1).await;
        cluster.leader().await;
        all.extend(cluster.group(1).terms().await.unwrap().pop());
    }
    assert_eq!(cluster.group(1).terms().await.unwrap(), all[1..]);
}
