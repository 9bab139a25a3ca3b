mod model;

use std::collections::BTreeMap;

use super::HandoverError::{BothOpen, MissingReplica};
use super::HandoverStep::{AwaitConsumers, AwaitRoutes, Close, Done, Mark, Open};
use super::*;
use crate::evidence::Reader;

/// Returns a topic that both groups reject and that has drained, with the named deviations.
fn state(deviations: &str) -> Handover {
    let fence = ReplicaFence {
        is_marked: true,
        is_read_only: true,
    };
    let mut state = Handover {
        old_name: "old".into(),
        new_name: "new".into(),
        queues: 1,
        listings: vec![Listing {
            is_enabled: Some(false),
            ..Listing::default()
        }],
        old: vec![fence; 3],
        old_peers: 3,
        is_drained: true,
        ..Handover::default()
    };
    for deviation in deviations.split_whitespace() {
        match deviation {
            "leader-unmarked" => state.old[0].is_marked = false,
            "leader-writable" => state.old[0].is_read_only = false,
            "follower-unmarked" => state.old[1].is_marked = false,
            "follower-writable" => state.old[1].is_read_only = false,
            "follower-down" => state.old.truncate(2),
            "version-4" => state.is_version_4 = true,
            "new-open" => state.is_new_open = true,
            "old-offered" => state.listings[0].live.0.push(("old".into(), 1)),
            "new-offered" => state.listings[0].live.0.push(("new".into(), 1)),
            "new-unlisted" => state.is_new_unlisted = true,
            "third-group" => state.listings[0].live.0.push(("third".into(), 1)),
            "lag" => state.is_drained = false,
            other => panic!("unknown deviation {other}"),
        }
    }
    state
}

#[test]
fn the_new_group_opens_only_after_the_old_group_is_closed_and_drained() {
    for (deviations, expected) in [
        ("leader-unmarked", Ok(Mark)),
        ("leader-writable follower-unmarked", Ok(Mark)),
        ("leader-writable new-unlisted", Ok(AwaitRoutes)),
        ("leader-writable", Ok(Close)),
        ("follower-writable", Ok(Close)),
        ("old-offered", Ok(Close)),
        ("lag", Ok(AwaitConsumers)),
        ("", Ok(Open)),
        ("follower-down", Ok(Open)),
        ("new-open", Ok(AwaitRoutes)),
        ("new-open new-offered", Ok(Done)),
        ("new-open new-offered lag", Ok(Done)),
        ("new-open new-offered follower-writable", Ok(Close)),
        ("new-open leader-writable", Err(BothOpen)),
        ("new-open leader-unmarked", Err(BothOpen)),
        ("leader-writable follower-down", Err(MissingReplica)),
        (
            "leader-writable old-offered third-group",
            Ok(HandoverStep::Pin),
        ),
        ("leader-unmarked version-4", Ok(HandoverStep::Pin)),
    ] {
        assert_eq!(state(deviations).forward(), expected, "{deviations}");
    }
}

#[test]
fn the_way_back_closes_and_drains_the_new_group() {
    for (deviations, expected) in [
        ("new-open", Close),
        ("new-open leader-writable", Close),
        ("new-offered", AwaitRoutes),
        ("lag", AwaitConsumers),
        ("", Done),
        ("follower-down version-4 new-unlisted", Done),
        ("new-open new-offered third-group", HandoverStep::Pin),
    ] {
        assert_eq!(state(deviations).backward(), Ok(expected), "{deviations}");
    }
}

#[test]
fn a_topic_that_opens_before_it_has_drained_is_reported() {
    for (observations, is_reported) in [
        ("lag, lag new-open", true),
        ("lag, new-open", true),
        ("lag, , new-open", false),
        ("lag, , lag, lag new-open", false),
        ("lag new-open, lag new-open", false),
    ] {
        let mut pause = Pause::default();
        let mut states = observations.split(',').map(state);
        let outcome = states.try_for_each(|state| pause.observe(&state));
        assert_eq!(outcome.is_err(), is_reported, "{observations}");
    }
}

#[test]
fn topics_close_together_and_open_separately() {
    for (steps, expected) in [
        ([Close, Mark], Mark),
        ([Close, AwaitRoutes], AwaitRoutes),
        ([AwaitConsumers, Open], Open),
        ([Done, AwaitConsumers], AwaitConsumers),
        ([Done, Done], Done),
    ] {
        assert_eq!(first_step(&steps), expected, "{steps:?}");
    }
}

#[test]
fn a_topic_drains_after_an_unbroken_quiet_time() {
    let consumed = Consumption {
        offsets: BTreeMap::from([(Reader::group("g"), BTreeMap::from([(0, 5)]))]),
        ..Consumption::default()
    };
    // Observations begin 7 s apart, and take 1 s. A slow observation takes 6 s.
    for (observations, expected) in [
        ("closed closed", false),
        ("closed closed closed", true),
        ("slow closed closed", false),
        ("closed slow", false),
        ("follower-writable closed closed", false),
        ("closed closed closed follower-writable closed", false),
        ("closed closed closed other-leader", false),
        ("closed closed undispatched", false),
        ("closed closed undispatched closed", true),
        ("closed closed longer", false),
        ("closed closed closed longer", true),
    ] {
        let mut period = QuietPeriod::default();
        let mut start = Duration::ZERO;
        for kind in observations.split(' ') {
            let deviation = if kind == "follower-writable" {
                kind
            } else {
                ""
            };
            let seconds = if kind == "slow" { 6 } else { 1 };
            let end = if kind == "longer" { 6 } else { 5 };
            let reading = Reading {
                leader: if kind == "other-leader" { "b" } else { "a" },
                time: start..start + Duration::from_secs(seconds),
                is_fenced: state(deviation).is_fenced(false),
                is_dispatched: kind != "undispatched",
                queues: &BTreeMap::from([(0, 0..end)]),
            };
            period.observe(&reading, Duration::from_secs(10));
            start += Duration::from_secs(7);
        }
        let is_drained = period.is_drained(&consumed, |_| false);
        assert_eq!(is_drained, expected, "{observations}");
        let without_group = period.is_drained(&consumed, |group| group == "g");
        assert_eq!(without_group, period.final_queues().is_some());
    }
}

#[test]
fn old_replicas_are_closed_again_only_while_the_new_group_is_open() {
    for (deviations, expected) in [
        ("new-open follower-down", false),
        ("new-open follower-writable", true),
        ("new-open follower-unmarked", true),
        ("new-open leader-writable", true),
        ("leader-writable follower-writable", false),
    ] {
        assert_eq!(state(deviations).has_lost_fence(), expected, "{deviations}");
    }
}
