use super::*;
use crate::history::sample::{self, event};

/// Shorthand for the outcome of an attempt.
#[derive(Clone, Copy, PartialEq)]
enum Short {
    Ok,
    No,
    Lost,
    Dead,
}
use Short::{Dead as DEAD, Lost as LOST, No as NO, Ok as OK};

fn refused(code: i32, why: &str) -> End {
    let why = why.into();
    End::Refused { code, why }
}

/// Builds attempts from (start, end, outcome), sent to three nodes in turn.
fn samples(of: &[(u64, u64, Short)]) -> Vec<Sample> {
    (0..)
        .zip(of)
        .map(|(number, (begun, done, how))| Sample {
            to: format!("n{}", number % 3).into(),
            begun: *begun,
            done: *done,
            end: match how {
                OK => End::Good,
                NO => refused(1, NO_MAJORITY_REMARK),
                LOST => End::Unknown {
                    code: 0,
                    why: "".into(),
                },
                DEAD => End::Unreachable,
            },
        })
        .collect()
}

#[test]
fn recovery_counts_only_acknowledgements_of_attempts_begun_after_the_fault() {
    for (name, of, expected) in [
        ("nothing at all", vec![], None),
        ("begun before the fault", vec![(9, 30, OK)], None),
        ("begun during the injection", vec![(11, 13, OK)], None),
        (
            "the first after it",
            vec![(11, 13, OK), (12, 40, OK)],
            Some(30),
        ),
        (
            "a refusal first",
            vec![(12, 20, NO), (30, 45, OK)],
            Some(35),
        ),
        ("out of order", vec![(12, 90, OK), (40, 50, OK)], Some(40)),
        (
            "unknown outcomes",
            vec![(12, 62, LOST), (13, 13, DEAD)],
            None,
        ),
    ] {
        assert_eq!(recovery(&samples(&of), 10, 12), expected, "{name}");
    }
}

#[test]
fn windows_are_the_times_without_an_acknowledgement() {
    let of = samples(&[
        (0, 2, OK),
        (3, 5, OK),
        (6, 56, LOST),
        (40, 50, OK),
        (52, 53, OK),
    ]);
    let found = windows(&of, 0, 60, 5);
    let seen: Vec<(u64, u64)> = found.iter().map(|w| (w.start, w.end)).collect();
    assert_eq!(seen, [(5, 50), (53, 60)]);
    let longest = |samples, from, to| longest_window(samples, from, to).unwrap().length();
    assert_eq!(longest(&of, 0, 60), 45);
    // Without acknowledgements, the whole interval is one window.
    assert_eq!(longest(&[], 10, 60), 50);
    assert_eq!(windows(&of, 0, 60, 46), []);
}

#[test]
fn time_to_refusal_counts_only_refusals_of_attempts_begun_after_the_loss() {
    for (name, of, expected) in [
        ("none", vec![(20, 70, LOST), (21, 21, DEAD)], None),
        ("begun before", vec![(9, 14, NO)], None),
        (
            "the first",
            vec![(20, 70, LOST), (300, 301, NO), (310, 311, NO)],
            Some(291),
        ),
    ] {
        assert_eq!(time_to_refusal(&samples(&of), 10, 12), expected, "{name}");
    }
}

#[test]
fn refusals_match_the_contract_only_with_its_code_and_remark() {
    let mut of = samples(&[
        (1, 2, NO),
        (2, 3, NO),
        (3, 4, NO),
        (4, 5, OK),
        (5, 6, LOST),
        (6, 6, DEAD),
    ]);
    of[1].end = refused(14, NO_MAJORITY_REMARK);
    of[2].end = refused(1, "");
    let all = counts(&of, 0, 10);
    let expected = Counts {
        acknowledged: 1,
        refused: 3,
        refused_by_contract: 1,
        unreachable: 1,
        unknown: 1,
    };
    assert_eq!(all, expected);
    assert_eq!(counts(&of, 4, 5).acknowledged, 1);
    assert_eq!(counts(&of, 5, 5), Counts::default());
}

#[test]
fn percentiles_are_values_that_were_measured() {
    assert_eq!(percentile(&[], 50.0), None);
    assert_eq!(percentile(&[7], 99.0), Some(7));
    let hundred: Vec<u64> = (1..=100).rev().collect();
    for (percent, expected) in [
        (0.0, 1),
        (1.0, 1),
        (50.0, 50),
        (99.0, 99),
        (99.1, 100),
        (100.0, 100),
    ] {
        assert_eq!(percentile(&hundred, percent), Some(expected), "p{percent}");
    }
    assert_eq!(percentile(&[5, 1, 3], 50.0), Some(3));
}

fn send(t: u64, op: u64) -> Event {
    event(t, op, What::Invoke(sample::send("k")))
}

fn ok(t: u64, op: u64) -> Event {
    event(t, op, sample::stored(0))
}

fn obs(t: u64, node: &str, role: &str, term: u64) -> Event {
    let table = [
        ("raftRole", role.to_owned()),
        ("raftTerm", term.to_string()),
    ];
    let table = table.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    let node = node.to_owned();
    event(t, 0, What::Obs { node, table })
}

#[test]
fn sends_are_joined_with_their_ends_within_the_span() {
    let refused = What::Fail {
        code: 1,
        remark: "[REFUSED] in-sync replicas not enough: no lease".to_owned(),
    };
    let events = [
        send(1, 1),
        send(5, 2),
        ok(6, 1),
        event(9, 2, refused),
        send(9, 3),
    ];
    let all = sends(&events, 0, 100);
    assert_eq!(all.len(), 2);
    assert!(all[0].is_acknowledged() && all[1].is_refused_by_the_gate());
    assert_eq!(all[1].took(), Duration::from_nanos(4));
    assert_eq!(sends(&events, 2, 100).len(), 1);
    assert_eq!(acknowledged(&events, 2, 7), 1);
    assert_eq!(acknowledged(&events, 7, 100), 0);
    assert_eq!(recovery_after(&events, 1), Some(Duration::from_nanos(5)));
    assert_eq!(recovery_after(&events, 2), None);
}

#[test]
fn unavailability_includes_long_gaps_at_both_ends() {
    let mut events = Vec::new();
    for (op, t) in [100, 110, 200].into_iter().enumerate() {
        events.push(send(t - 1, op as u64));
        events.push(ok(t, op as u64));
    }
    let over = Duration::from_nanos(50);
    let lost = unavailable(&events, 0, 300, over);
    assert_eq!(lost, Duration::from_nanos(100 + 90 + 100));
    assert_eq!(unavailable(&events, 90, 120, over), Duration::ZERO);
}

#[test]
fn terms_and_leaders_are_those_of_the_span() {
    let events = [
        obs(1, "n0", "leader", 3),
        obs(5, "n1", "candidate", 4),
        obs(6, "n1", "leader", 5),
        obs(7, "n0", "follower", 5),
        obs(9, "n0", "leader", 8),
    ];
    assert_eq!(term_growth(&events, 5, 9), 2);
    assert_eq!(term_growth(&events, 5, 10), 5);
    assert_eq!(leader_changes(&events, 0, 10), 2);
    assert_eq!(leader_changes(&events, 5, 9), 0);
    assert_eq!(leaders(&events, 0, 8), [(3, "n0"), (5, "n1")].into());
}

#[test]
fn an_abridged_remark_keeps_its_cause_and_loses_its_numbers() {
    assert_eq!(
        abridged("[REFUSED] in-sync replicas not enough: no response from n1 for 6381 ms"),
        "[REFUSED] in-sync replicas not enough: no response from … for … ms"
    );
}
