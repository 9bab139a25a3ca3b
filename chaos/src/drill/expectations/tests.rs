use super::*;
use crate::drill::scripts::Lost;

/// What a node answers: nothing, an acknowledgement, or a refusal with a code.
type Answer = Option<i32>;

const OK: Answer = Some(code::SUCCESS);
/// As the contract says it.
const NO: Answer = Some(code::SYSTEM_ERROR);
const FULL: Answer = Some(code::SERVICE_NOT_AVAILABLE);
const LOST: Answer = None;
/// It takes no connection.
const DEAD: Answer = Some(-1);

/// Attempts at one node, one every 10 from 0 on, each answered after 1.
fn samples(node: &str, of: &[Answer]) -> Vec<Sample> {
    let why = || "[REFUSED] in-sync replicas not enough".into();
    (0u64..)
        .zip(of)
        .map(|(number, answer)| Sample {
            to: node.into(),
            begun: number * 10,
            done: number * 10 + 1,
            end: match *answer {
                OK => End::Good,
                DEAD => End::Unreachable,
                Some(code) => End::Refused { code, why: why() },
                None => End::Unknown {
                    code: 0,
                    why: why(),
                },
            },
        })
        .collect()
}

#[test]
fn from_the_first_refusal_on_every_write_to_the_node_that_is_left_must_be_refused() {
    use Verdict::{Broken, Held};
    let done = Done {
        lost: Some(Lost {
            from: 0.into(),
            until: 1000,
            survivor: "n1".to_owned(),
        }),
        ..Done::default()
    };
    let hanging = [&[NO][..], &[LOST; 90]].concat();
    let busy = [&[NO; 40][..], &[LOST], &[NO; 40]].concat();
    for (name, of, expected) in [
        ("unknown until it knows", vec![OK, LOST, LOST, NO, NO], Held),
        ("one refusal, then nothing answers", hanging, Broken),
        ("one is answered too late", busy, Held),
        ("one is acknowledged", vec![LOST, NO, OK, NO], Broken),
        ("one is refused otherwise", vec![NO, FULL, NO], Broken),
        ("the first is refused otherwise", vec![FULL, NO, NO], Broken),
        ("no connection", vec![NO, DEAD], Broken),
        ("no refusal", vec![LOST, LOST], Broken),
    ] {
        let mut writes = samples("n1", &of);
        // The others are dead.
        writes.extend(samples("n0", &[DEAD; 50]));
        let found = in_sync(std::slice::from_ref(&done), &writes);
        assert_eq!(found.verdict, expected, "{name}: {}", found.found);
    }
    assert_eq!(in_sync(&[], &[]).verdict, Verdict::Unjudged);
}

#[test]
fn a_minority_that_is_away_does_not_stop_writing() {
    use Verdict::{Broken, Held, Unjudged};
    let done = Done {
        damaged: Some((10, 100)),
        ..Done::default()
    };
    for (name, of, expected) in [
        ("writes go on", vec![NO, OK, OK, LOST, OK], Held),
        ("one is refused", vec![OK, OK, NO, OK], Held),
        ("all are refused", vec![OK, NO, LOST, NO], Broken),
        (
            "nothing is answered in time",
            vec![OK, LOST, LOST],
            Unjudged,
        ),
    ] {
        let found = unnoticed(std::slice::from_ref(&done), &samples("n0", &of));
        assert_eq!(found.verdict, expected, "{name}: {}", found.found);
    }
}

#[test]
fn a_full_disk_that_nobody_noticed_proves_nothing() {
    let done = Done {
        damaged: Some((0, 100)),
        ..Done::default()
    };
    for (of, expected) in [
        (vec![OK, FULL, OK], Verdict::Held),
        (vec![OK, OK], Verdict::Unjudged),
    ] {
        let found = full(std::slice::from_ref(&done), &samples("n0", &of));
        assert_eq!(found.verdict, expected, "{}", found.found);
    }
    // One repetition in which it handed over before a write came does not undo what the other showed.
    let later = Done {
        damaged: Some((100, 200)),
        ..Done::default()
    };
    let found = full(&[done, later], &samples("n0", &[OK, FULL, OK]));
    assert_eq!(found.verdict, Verdict::Held, "{}", found.found);
}
