//! Descriptions of the old members that a recovered node fences. The functions are pure.

use quorumlog_api::{Reason, reasons};
use quorumlog_raft::OldMember;
use quorumlog_raft::group::Fencing;

/// Returns the findings with which the group `own` is not healthy, because a second group may
/// acknowledge messages.
pub(super) fn conflicts(own: &str, fencing: &Fencing) -> Vec<Reason> {
    let found = fencing.found.iter();
    let running = found.filter_map(|(address, found)| match found {
        OldMember::Earlier(group) => Some(reasons::earlier_generation_runs(own, group, address)),
        OldMember::Later(group) => Some(reasons::later_generation_runs(own, group, address)),
        OldMember::OtherLog(group) => Some(reasons::other_log_runs(own, group, address)),
        OldMember::Rejects => Some(reasons::fencing_rejected(address, own)),
        OldMember::Unreachable | OldMember::Harmless => None,
    });
    let unreadable = fencing.unreadable.iter();
    running
        .chain(unreadable.map(reasons::fence_list_unreadable))
        .collect()
}

/// Returns the findings that last until a dismissal. They do not degrade the group, because a
/// rolling restart must be possible while the old site is lost.
pub(super) fn warnings(own: &str, fencing: &Fencing) -> Vec<Reason> {
    let found = fencing.found.iter();
    let warnings = found.filter_map(|(address, found)| match fencing.met.get(address) {
        Some(group) => Some(reasons::earlier_generation_ran(group, address, own)),
        None if *found == OldMember::Unreachable => Some(reasons::old_member_silent(address, own)),
        None => None,
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_may_belong_to_another_cluster_can_be_dismissed() {
        for found in [OldMember::OtherLog("g".into()), OldMember::Rejects] {
            let mut fencing = Fencing::default();
            fencing.found.insert("a:1".into(), found);
            let text = &conflicts("g", &fencing)[0].text;
            assert!(text.contains("--dismiss"), "{text}");
        }
    }

    #[test]
    fn only_a_running_old_member_degrades_the_group() {
        for (found, was_met, counts) in [
            (OldMember::Earlier("old".into()), true, (1, 1)),
            (OldMember::Later("later".into()), false, (1, 0)),
            (OldMember::OtherLog("g".into()), false, (1, 0)),
            (OldMember::Rejects, false, (1, 0)),
            (OldMember::Unreachable, false, (0, 1)),
            (OldMember::Harmless, true, (0, 1)),
            (OldMember::Harmless, false, (0, 0)),
        ] {
            let mut fencing = Fencing::default();
            fencing.found.insert("a:1".into(), found);
            if was_met {
                fencing.met.insert("a:1".into(), "old".into());
            }
            let reported = (
                conflicts("g", &fencing).len(),
                warnings("g", &fencing).len(),
            );
            assert_eq!(reported, counts, "{fencing:?}");
        }
    }
}
