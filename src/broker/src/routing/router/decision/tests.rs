//! Table tests of the routing decisions.

use super::Placement::*;
use super::ReadStep::*;
use super::*;

fn no_lease(since_ms: u64) -> Refusal {
    let lease_ms = 300;
    Refusal::NoLease { since_ms, lease_ms }
}

#[test]
fn a_write_waits_unless_only_its_kind_is_refused() {
    let no_leader = || Failure::NoQuorum("no leader".into());
    let wait = |refusal, is_lasting| {
        Admission::Wait(Stall {
            refusal,
            is_lasting,
        })
    };
    let full = Refusal::ReplicasFull;
    for (gate, is_local, expected) in [
        (Ok(()), false, Admission::Open),
        (Err(Refusal::NotReady), true, wait(no_leader(), false)),
        (Err(Refusal::Stopping), false, wait(no_leader(), false)),
        (
            Err(Refusal::Stopping),
            true,
            wait(Refusal::Stopping.into(), true),
        ),
        (Err(no_lease(999)), true, wait(no_lease(999).into(), false)),
        (
            Err(no_lease(1000)),
            false,
            wait(no_lease(1000).into(), true),
        ),
        (Err(full.clone()), true, Admission::Refuse(full.into())),
    ] {
        let admission = admit_write(gate.clone(), is_local, Duration::from_secs(1), no_leader);
        assert_eq!(admission, expected, "{gate:?} {is_local}");
    }
}

/// Returns the next step of a read at a follower of node 2, with the differences that `words` name.
fn step(placement: Placement, words: &str) -> ReadStep {
    let has = |word| words.split(' ').any(|other| other == word);
    let is_certain = has("certain");
    let (gate, leadership) = match words.split(' ').next().unwrap() {
        "electing" => (Refusal::NotLeader { leader: None }, Leadership::Electing),
        "no-lease" => (no_lease(5000), Leadership::Known(1)),
        "stopping" => (Refusal::Stopping, Leadership::Known(2)),
        "stalled" => (Refusal::ReplicasStalled, Leadership::Known(1)),
        "full" => (Refusal::ReplicasFull, Leadership::Known(1)),
        first => {
            let leadership = match first {
                "no-master" => Leadership::NoMaster { is_certain },
                "no-quorum" => Leadership::NoQuorum { is_certain },
                _ => Leadership::Known(2),
            };
            (Refusal::NotLeader { leader: Some(2) }, leadership)
        }
    };
    let reads_locally = !has("outdated") && (!has("replaying") || leadership.is_lost());
    let state = NodeState {
        node: 1,
        gate,
        leadership,
        reads_locally,
        serves_site: has("remote"),
        stale_reads: reads_locally && !has("replaying"),
        is_behind: has("behind"),
        follower_pulls: reads_locally && has("slave-read"),
        registers: has("registers"),
    };
    let attempt = ReadHistory {
        is_forwarded: has("forwarded"),
        has_caught_up: (has("caught-up") || has("slow")).then(|| has("caught-up")),
        lacks_item: has("lacks"),
        has_failed: has("failed"),
        is_late: has("late"),
    };
    next_read_step(placement, &state, attempt)
}

#[test]
fn a_read_is_served_forwarded_or_refused_as_its_placement_requires() {
    for (placement, words, expected) in [
        (ThisNode, "no-quorum replaying", ServeHere),
        (LocalRead, "behind", ServeHere),
        (LocalRead, "outdated", Forward(2)),
        (LocalRead, "electing outdated", Wait),
        (LocalRead, "no-quorum replaying", ServeHere),
        (LocalRead, "lacks", Forward(2)),
        (StaleRead, "", ServeHere),
        (StaleRead, "outdated", Forward(2)),
        (StaleRead, "replaying", Forward(2)),
        (StaleRead, "behind", CatchUp),
        (StaleRead, "behind caught-up", ServeHere),
        (StaleRead, "behind slow", Forward(2)),
        (StaleRead, "lacks", Forward(2)),
        (StaleRead, "no-master replaying behind", ServeHere),
        (StaleRead, "no-master lacks", Refuse),
        (SlaveRead, "", Forward(2)),
        (SlaveRead, "slave-read", ServeHere),
        (SlaveRead, "slave-read outdated", Forward(2)),
        (SlaveRead, "slave-read replaying", Forward(2)),
        (SlaveRead, "no-quorum slave-read replaying", ServeHere),
        (SlaveRead, "no-master", ServeHere),
        (SlaveRead, "no-master forwarded", ReturnToPeer),
        (SlaveRead, "remote slave-read behind slow", ServeHere),
        (SlaveRead, "remote slave-read replaying", ServeHere),
        (SlaveRead, "remote slave-read lacks", Forward(2)),
        (SlaveRead, "no-quorum remote lacks failed", Refuse),
        (StaleRead, "remote behind slow", Forward(2)),
        (FreshOrSlave, "remote", Forward(2)),
        (FreshOrSlave, "remote failed late", ServeLastKnown),
        (FreshOrSlave, "no-quorum remote failed", ServeLastKnown),
        (FreshRead, "no-quorum remote failed", Refuse),
        (FreshRead, "", Forward(2)),
        (FreshRead, "forwarded", ReturnToPeer),
        (FreshRead, "failed", Wait),
        (FreshRead, "failed late", Refuse),
        (FreshRead, "electing", Wait),
        (FreshRead, "electing forwarded", ReturnToPeer),
        (FreshRead, "no-lease forwarded", Wait),
        (FreshRead, "no-lease forwarded late", ReturnToPeer),
        (FreshRead, "stalled", Wait),
        (FreshRead, "stalled forwarded late", Refuse),
        (FreshRead, "stopping", Refuse),
        // A node without a majority may still reach the leader.
        (FreshRead, "no-quorum", Forward(2)),
        (FreshRead, "no-quorum certain failed", Refuse),
        (FreshRead, "no-master", Refuse),
        (FreshOrSlave, "no-master", ServeLastKnown),
        (FreshOrSlave, "no-quorum certain failed", Refuse),
        (FreshOrLastKnown, "no-master replaying", ServeLastKnown),
        (FreshOrLastKnown, "no-quorum failed", Refuse),
        (FreshOrLastKnown, "no-quorum failed certain", ServeLastKnown),
        (
            FreshOrLastKnown,
            "no-quorum failed registers",
            ServeLastKnown,
        ),
        (
            FreshOrLastKnown,
            "no-quorum failed certain replaying",
            Refuse,
        ),
        (Leader, "full forwarded", Refuse),
    ] {
        assert_eq!(step(placement, words), expected, "{placement:?} {words}");
    }
}

#[test]
fn only_a_fresh_read_confirms_an_absence() {
    let each = EachNode(|mut all| all.remove(0));
    // The placement, whether the read is forwarded, lacks its item and is fresh, and the next step.
    for (placement, [is_forwarded, lacks_item, is_fresh], expected) in [
        (FreshRead, [false, true, true], "Respond"),
        (FreshRead, [true, false, false], "Repeat"),
        (Leader, [false, false, false], "Respond"),
        (SlaveRead, [false, false, false], "Respond"),
        (SlaveRead, [false, true, true], "Respond"),
        (SlaveRead, [false, true, false], "AskLeader"),
        (StaleRead, [true, true, false], "ReturnToPeer"),
        (ThisNode, [false, true, false], "LookUpOnPeers"),
        (NodeOfClient, [false, true, true], "AskNodeOfClient"),
        (NodeOfClient, [true, true, true], "ReturnToPeer"),
        (each, [false, false, false], "Merge"),
        (each, [true, false, false], "Respond"),
    ] {
        let step = after_read(placement, is_forwarded, lacks_item, || is_fresh);
        assert!(
            format!("{step:?}").starts_with(expected),
            "{placement:?}: {step:?}"
        );
    }
}

#[test]
fn a_pass_admits_only_its_own_next_batch() {
    use crate::routing::router::pass::Pass;
    use crate::routing::stream::PassId;
    let id = |number| PassId { session: 1, number };
    let mut pass = Pass::new(id(2));
    for (of_pass, batch, expected) in [(1, 0, false), (2, 0, true), (2, 2, false), (2, 0, false)] {
        let is_admitted = pass.admit_batch(id(of_pass), batch);
        assert_eq!(is_admitted, expected, "batch {batch} of pass {of_pass}");
    }
}
