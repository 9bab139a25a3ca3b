use super::*;

/// A node's response code, or `None` for a timeout.
type Answer = Option<i32>;

const OK: Answer = Some(code::SUCCESS);
/// The documented refusal for a lost majority.
const NO: Answer = Some(code::SYSTEM_ERROR);
const FULL: Answer = Some(code::SERVICE_NOT_AVAILABLE);
const LOST: Answer = None;
/// The node accepts no connection.
const DEAD: Answer = Some(-1);

/// Builds attempts at one node. They start every 10 ns from time 0, and each takes 1 ns.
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
fn the_survivor_must_refuse_every_write_after_its_first_refusal() {
    use Verdict::{Broken, Held};
    let done = loss(1000, Speed::default());
    let hanging = [&[NO][..], &[LOST; 90]].concat();
    let busy = [&[NO; 40][..], &[LOST], &[NO; 40]].concat();
    for (name, of, expected) in [
        (
            "timeouts before the first refusal",
            vec![OK, LOST, LOST, NO, NO],
            Held,
        ),
        ("one refusal, then only timeouts", hanging, Broken),
        ("one write times out", busy, Held),
        ("one write is acknowledged", vec![LOST, NO, OK, NO], Broken),
        ("one refusal has another code", vec![NO, FULL, NO], Broken),
        (
            "the first refusal has another code",
            vec![FULL, NO, NO],
            Broken,
        ),
        ("no connection", vec![NO, DEAD], Broken),
        ("no refusal", vec![LOST, LOST], Broken),
    ] {
        let mut writes = samples("n1", &of);
        // The other nodes are down.
        writes.extend(samples("n0", &[DEAD; 50]));
        let found = in_sync(std::slice::from_ref(&done), &writes);
        assert_eq!(found.verdict, expected, "{name}: {}", found.found);
    }
    assert_eq!(in_sync(&[], &[]).verdict, Verdict::Unjudged);
}

#[test]
fn writes_continue_while_a_minority_is_down() {
    use Verdict::{Broken, Held, Unjudged};
    let done = Done {
        damaged: Some((10, 100)),
        ..Done::default()
    };
    for (name, of, expected) in [
        ("writes continue", vec![NO, OK, OK, LOST, OK], Held),
        ("one write is refused", vec![OK, OK, NO, OK], Held),
        ("all writes are refused", vec![OK, NO, LOST, NO], Broken),
        ("all writes time out", vec![OK, LOST, LOST], Unjudged),
    ] {
        let found = writes_continue(std::slice::from_ref(&done), &samples("n0", &of));
        assert_eq!(found.verdict, expected, "{name}: {}", found.found);
    }
}

#[test]
fn a_full_disk_without_a_refusal_is_inconclusive() {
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
    // A repetition in which leadership moved before any write arrived does not cancel the result of
    // the other repetition.
    let later = Done {
        damaged: Some((100, 200)),
        ..Done::default()
    };
    let found = full(&[done, later], &samples("n0", &[OK, FULL, OK]));
    assert_eq!(found.verdict, Verdict::Held, "{}", found.found);
}

/// A machine on which sends take 100 ms. It stretches limits by a factor of 8.
const SLOW: Speed = Speed {
    latency_ms: 100.0,
    stall_ms: 0.0,
    stalled_share: 0.0,
};
const STARVED: Speed = Speed {
    latency_ms: 0.0,
    stall_ms: 2000.0,
    stalled_share: 0.6,
};

#[test]
fn a_late_recovery_is_a_violation_only_if_the_machine_does_not_explain_it() {
    use Verdict::{Broken, Held, Slow};
    let normal = Speed::default();
    for (speed, outage_ms, crashed, expected) in [
        (normal, Some(4_000.0), false, Held),
        (normal, Some(6_000.0), false, Broken),
        (normal, None, false, Broken),
        (SLOW, Some(4_000.0), false, Held),
        (SLOW, Some(39_000.0), false, Slow),
        (SLOW, Some(41_000.0), false, Broken),
        (SLOW, None, false, Broken),
        (STARVED, None, false, Slow),
        (STARVED, None, true, Broken),
    ] {
        let done = Done {
            speed,
            outage_ms,
            crashed,
            problem: outage_ms.is_none().then(|| "no recovery".to_owned()),
            ..Done::default()
        };
        let found = service(5_000.0, std::slice::from_ref(&done));
        assert_eq!(found.verdict, expected, "{done:?}");
    }
}

#[test]
fn a_slow_machine_explains_timeouts_of_the_survivor_but_no_wrong_response() {
    use Verdict::{Broken, Held, Slow};
    let busy = Some(code::SYSTEM_BUSY);
    let half_late = [NO, LOST].repeat(40);
    let hanging = [&[NO][..], &[LOST; 90]].concat();
    for (name, speed, of, expected) in [
        ("half time out", Speed::default(), half_late.clone(), Broken),
        ("half time out", SLOW, half_late, Slow),
        ("the node hangs", SLOW, hanging.clone(), Broken),
        ("the node hangs", STARVED, hanging, Slow),
        ("overload", SLOW, vec![NO, busy, NO], Held),
        ("an acknowledgement", STARVED, vec![NO, OK, NO], Broken),
        ("another code", STARVED, vec![NO, FULL, NO], Broken),
    ] {
        let found = in_sync(&[loss(1000, speed)], &samples("n1", &of));
        assert_eq!(found.verdict, expected, "{name}: {}", found.found);
    }
}

#[test]
fn a_write_that_completes_after_the_restart_may_be_acknowledged() {
    let mut writes = samples("n1", &[NO, NO, OK]);
    writes[2].done = 2000;
    let found = in_sync(&[loss(1000, Speed::default())], &writes);
    assert_eq!(found.verdict, Verdict::Held, "{}", found.found);
}

fn loss(until: u64, speed: Speed) -> Done {
    Done {
        lost: Some(Lost {
            from: 0.into(),
            until,
            survivor: "n1".to_owned(),
        }),
        speed,
        ..Done::default()
    }
}
