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
