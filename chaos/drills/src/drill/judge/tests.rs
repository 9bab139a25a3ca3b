use super::*;
use crate::history::sample::{drain, drained, event, got, send, stored};

const ALL: Claims = Claims {
    quorumlog: true,
    every_node: true,
    deduplication: true,
};

/// Builds a history that sends `messages` in order and then drains three nodes. The message
/// `retried` is acknowledged and stored twice. The offsets in `lost` are missing from the drains.
fn history(messages: &[&str], retried: &str, lost: &[i64]) -> Vec<Event> {
    let mut events = Vec::new();
    let mut run = |call, reply| {
        let op = events.len() as u64;
        events.push(event(op, op, What::Invoke(call)));
        events.push(event(op + 1, op, reply));
    };
    let mut log = Vec::new();
    for key in messages {
        for _attempt in 0..if *key == retried { 2 } else { 1 } {
            let off = log.len() as i64;
            run(send(key), stored(off));
            log.push(got(off, key));
        }
    }
    let max = log.len() as i64;
    log.retain(|got| !lost.contains(&got.off));
    for node in ["n0", "n1", "n2"] {
        run(drain(node), drained(log.clone(), max));
    }
    events
}

fn promise(events: &[Event], claims: Claims, id: &str) -> Guarantee {
    let mut judged = Judged::default();
    judge(events, claims, 1.0, &mut judged);
    let all = judged.promises();
    let found = all.iter().find(|promise| promise.id == id);
    found.unwrap_or_else(|| panic!("no {id}: {all:?}")).clone()
}

#[test]
fn a_lost_message_counts_once_however_many_nodes_lack_it() {
    for (lost, expected) in [(vec![], 0), (vec![1], 1), (vec![0, 2], 2)] {
        let found = promise(&history(&["a", "b", "c"], "", &lost), ALL, "rpo");
        assert_eq!(found.wrong, Some(expected), "{found:?}");
        assert!(
            found.found.starts_with(&format!("{expected} of 3 ack")),
            "{found:?}"
        );
        let verdict = if expected == 0 {
            Verdict::Held
        } else {
            Verdict::Broken
        };
        assert_eq!(found.verdict, verdict, "{found:?}");
    }
}

#[test]
fn duplicates_are_violations_only_if_the_group_claims_deduplication() {
    let twice = history(&["a", "b"], "a", &[]);
    let plain = Claims {
        deduplication: false,
        ..ALL
    };
    assert_eq!(promise(&twice, ALL, "duplicates").verdict, Verdict::Broken);
    assert_eq!(promise(&twice, plain, "duplicates").verdict, Verdict::Held);
}

#[test]
fn reading_only_the_leader_verifies_only_the_leader() {
    let events = history(&["a", "b"], "", &[]);
    assert!(promise(&events, ALL, "rpo").text.ends_with("on every node"));
    let leader = Claims {
        every_node: false,
        ..ALL
    };
    assert!(
        promise(&events, leader, "rpo")
            .text
            .ends_with("on the leader")
    );
    assert_eq!(promise(&events, leader, "copies").verdict, Verdict::Skipped);
}

#[test]
fn a_slow_machine_explains_a_late_response_but_not_a_lost_message() {
    let mut events = history(&["a", "b"], "", &[1]);
    // The client was stalled for a minute during its first send.
    for event in &mut events[1..] {
        event.t += 60_000_000_000;
    }
    for (slowdown, late) in [(1.0, 1), (2400.0, 0)] {
        let mut judged = Judged::default();
        judge(&events, ALL, slowdown, &mut judged);
        assert_eq!((judged.violations("refusals"), judged.lost), (late, 1));
    }
}
