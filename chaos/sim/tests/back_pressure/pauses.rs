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
