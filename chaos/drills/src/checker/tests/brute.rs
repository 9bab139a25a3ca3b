//! Compares the checker with an exhaustive search. On small histories of one queue, the checker
//! must pass exactly the histories that some order of appends, consistent with real time, explains.

use proptest::prelude::*;

use crate::checker::{Options, check};
use crate::history::sample::{drain, drained, event, got, send, stored};
use crate::history::{Event, Got, What};

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Ok(i64),
    Info,
    Fail,
}

#[derive(Clone, Copy, Debug)]
struct Send {
    invoke: u64,
    done: u64,
    outcome: Outcome,
}

#[derive(Clone, Debug)]
struct Small {
    sends: Vec<Send>,
    /// The drained log, as indexes into `sends`. An index out of range is a phantom message.
    log: Vec<usize>,
}

/// Returns whether any order of appends produces this log, trying every order of every subset.
fn explained(small: &Small) -> bool {
    fn extend(small: &Small, order: &mut Vec<usize>) -> bool {
        if *order == small.log && complete(small, order) {
            return true;
        }
        for next in 0..small.sends.len() {
            if order.contains(&next) || matches!(small.sends[next].outcome, Outcome::Fail) {
                continue;
            }
            let invoke_before_done = order
                .iter()
                .all(|before| small.sends[*before].invoke <= effective_done(&small.sends[next]));
            if !invoke_before_done {
                continue;
            }
            order.push(next);
            if extend(small, order) {
                return true;
            }
            order.pop();
        }
        false
    }
    extend(small, &mut Vec::new())
}

/// Returns the latest time at which a send can take effect. A send with an unknown outcome may take
/// effect at any time.
fn effective_done(send: &Send) -> u64 {
    match send.outcome {
        Outcome::Ok(_) => send.done,
        Outcome::Info | Outcome::Fail => u64::MAX,
    }
}

fn complete(small: &Small, order: &[usize]) -> bool {
    small
        .sends
        .iter()
        .enumerate()
        .all(|(at, send)| match send.outcome {
            Outcome::Ok(off) => order.get(off as usize) == Some(&at),
            Outcome::Info | Outcome::Fail => true,
        })
}

fn history(small: &Small) -> Vec<Event> {
    let mut events = Vec::new();
    for (at, sent) in small.sends.iter().enumerate() {
        let op = at as u64 + 1;
        let call = What::Invoke(send(&at.to_string()));
        events.push(event(sent.invoke, op, call));
        let end = match sent.outcome {
            Outcome::Ok(off) => stored(off),
            Outcome::Info => What::Info {
                code: None,
                why: String::new(),
            },
            Outcome::Fail => What::Fail {
                code: 14,
                remark: String::new(),
            },
        };
        events.push(event(sent.done, op, end));
    }
    let log = (0..).zip(&small.log);
    let log: Vec<Got> = log.map(|(off, at)| got(off, &at.to_string())).collect();
    let max = log.len() as i64;
    events.push(event(1000, 99, What::Invoke(drain("n0"))));
    events.push(event(1001, 99, drained(log, max)));
    events.sort_by_key(|event| event.t);
    events
}

/// One send: its start, duration, append time and outcome.
type Seed = (u64, u64, u64, u8);

/// Builds a valid history from `seeds`, and then applies the mutations in `damage`.
fn small(seeds: Vec<Seed>, damage: Vec<(u8, usize, usize)>) -> Small {
    let mut points = Vec::new();
    let mut sends = Vec::new();
    for (at, (invoke, length, point, end)) in seeds.into_iter().enumerate() {
        // Starts are odd and completions are even, so they never coincide.
        let (invoke, done) = (2 * invoke + 1, 2 * (invoke + length));
        let outcome = match end {
            0 => Outcome::Fail,
            1 | 2 => Outcome::Info,
            _ => Outcome::Ok(0),
        };
        sends.push(Send {
            invoke,
            done,
            outcome,
        });
        match outcome {
            Outcome::Ok(_) => points.push((invoke + point % (done - invoke + 1), at)),
            Outcome::Info if end == 1 => points.push((invoke + point * 3, at)),
            Outcome::Info | Outcome::Fail => {}
        }
    }
    points.sort_unstable();
    let mut log: Vec<usize> = points.into_iter().map(|(_, at)| at).collect();
    for (off, at) in log.iter().enumerate() {
        if let Outcome::Ok(place) = &mut sends[*at].outcome {
            *place = off as i64;
        }
    }
    for (kind, a, b) in damage {
        hurt(&mut sends, &mut log, kind, a, b);
    }
    Small { sends, log }
}

fn hurt(sends: &mut [Send], log: &mut Vec<usize>, kind: u8, a: usize, b: usize) {
    let (n, len) = (sends.len(), log.len());
    match kind {
        0 if len > 0 => {
            log.remove(a % len);
        }
        1 if len > 0 => log.swap(a % len, b % len),
        2 if len > 0 => log.push(log[a % len]),
        3 => log.push(n + a),
        4 => sends[a % n].outcome = Outcome::Fail,
        5 => sends[a % n].outcome = Outcome::Info,
        6 => sends[a % n].outcome = Outcome::Ok((b % (len + 1)) as i64),
        // Swap two messages, and also their acknowledged offsets.
        7 if len > 0 => {
            let (a, b) = (a % len, b % len);
            log.swap(a, b);
            for off in [a, b] {
                if let Outcome::Ok(place) = &mut sends[log[off].min(n - 1)].outcome {
                    *place = off as i64;
                }
            }
        }
        _ => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn the_checker_and_the_search_agree(
        seeds in prop::collection::vec((0u64..12, 1u64..8, 0u64..20, 0u8..8), 1..6),
        damage in prop::collection::vec((0u8..8, 0usize..6, 0usize..6), 0..3),
    ) {
        let small = small(seeds, damage);
        let report = check(&history(&small), &Options::default());
        prop_assert_eq!(report.is_green(), explained(&small), "{:?}\n{}", small, report);
    }
}
