//! A pause or an outage that has ended must cause no further harm.

use super::distance::{start_with, wide_zones};
use super::*;

/// The pauses end at different moments of the leader's second.
#[test]
#[ignore = "is a long simulation"]
fn a_leader_with_one_narrow_link_stays_when_its_other_follower_resumes() {
    let mut group = start_with(wide_zones(2), "");
    let term = group.leader_term(LEADER);
    let (from, to) = (group.machine(LEADER), group.machine(FOLLOWER));
    group.network().set_bandwidth(from, to, Some(150));
    paced(&mut group, LEADER, 4000, 10, |_| send(4 << 10));
    group.run_for(6000);
    for number in 0..8 {
        group.pause_for(OTHER_FOLLOWER, 2000);
        group.run_for(2130);
        assert_eq!(group.leader_term(LEADER), term, "after pause {number}");
    }
}

/// The long timers prevent an election. The sends that are in flight during the pause expire.
#[test]
fn a_burst_after_a_pause_of_the_leader_is_no_overload() {
    let timers = "raftElectionTimeoutMin=3000\nraftElectionTimeoutMax=4000\n";
    let mut group = start_with(wide_zones(2), timers);
    for node in [LEADER, FOLLOWER, OTHER_FOLLOWER] {
        group.set_disk_time(node, 150);
    }
    paced(&mut group, LEADER, 20, 10, |_| send(100));
    group.run_for(190);
    group.pause_for(LEADER, 2900);
    group.run_for(1000);
    let burst = paced(&mut group, LEADER, 320, 0, |_| send(16 << 10));
    group.join(&burst).assert_acknowledged_within(2500);
}

#[test]
fn a_follower_that_returns_catches_up_without_a_break() {
    let mut group = start_with(wide_zones(2), "");
    let (leader, follower) = (group.machine(LEADER), group.machine(FOLLOWER));
    let link = (group.address(LEADER).ip(), group.address(FOLLOWER).ip());
    group.network().cut(leader, follower);
    group.network().reset(leader, follower);
    paced(&mut group, LEADER, 500, 20, |_| send(8 << 10));
    group.run_for(6000);
    let bytes = Arc::new(AtomicUsize::new(0));
    let counter = bytes.clone();
    group.network().tap(move |written| {
        if (written.from, written.to) == link {
            counter.fetch_add(written.bytes.len(), Ordering::Relaxed);
        }
    });
    group.network().restore(leader, follower);
    let totals = (0..300).map(|_| {
        group.run_for(10);
        bytes.load(Ordering::Relaxed)
    });
    let totals: Vec<_> = totals.skip_while(|total| *total == 0).take(20).collect();
    assert!(totals.last() > Some(&(2 << 20)), "{totals:?}");
}

/// The replica lacks less than `haMaxGapNotInSync`, and needs 16 s at 50 Mbit/s.
#[test]
#[ignore = "is a long simulation"]
fn sends_stop_waiting_for_a_replica_that_catches_up() {
    let mut group = start_with(wide_zones(2), "allAckInSyncStateSet=true\n");
    let (leader, follower) = (group.machine(LEADER), group.machine(FOLLOWER));
    group.network().cut(leader, follower);
    group.network().reset(leader, follower);
    group.run_for(3000);
    let backlog = paced(&mut group, LEADER, 100, 30, |_| send(1 << 20));
    group.join(&backlog).assert_acknowledged_within(2500);
    group.network().set_bandwidth(leader, follower, Some(6250));
    group.network().restore(leader, follower);
    paced(&mut group, LEADER, 70, 100, |_| send(100));
    group.run_for(7000);
    let sends = paced(&mut group, LEADER, 150, 100, |_| send(100));
    group.join(&sends).assert_acknowledged_within(100);
}
