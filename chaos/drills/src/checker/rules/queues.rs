//! Queue consistency: all readers see the same message at an offset (I-5), offsets have no gaps,
//! and a queue's minimum and maximum offsets never decrease (I-6).

use std::collections::{BTreeMap, HashMap};

use crate::checker::Invariant;
use crate::checker::index::{Drain, End, Index, Op, Queue};
use crate::checker::report::Findings;
use crate::history::{Call, Reply};

pub fn check(index: &Index<'_>, findings: &mut Findings) {
    one_value(index, findings);
    for drain in &index.drains {
        no_gap(drain, findings);
    }
    ends_grow(index, findings);
}

struct Value<'a> {
    key: &'a str,
    hash: u64,
    /// The message's log position. An acknowledgement in an older protocol version may not include
    /// it.
    pos: Option<i64>,
    reported_by: String,
}

/// Checks that all acknowledgements and reads agree on the message at each offset.
fn one_value(index: &Index<'_>, findings: &mut Findings) {
    let mut values: HashMap<(Queue<'_>, i64), Value<'_>> = HashMap::new();
    for message in &index.messages {
        for attempt in &message.attempts {
            let Some(ack) = attempt.ack() else { continue };
            let value = Value {
                key: message.key,
                hash: message.hash,
                pos: ack.pos,
                reported_by: format!("the acknowledgement of op {}", attempt.id),
            };
            compare(&mut values, (ack.queue, ack.off), value, findings);
        }
    }
    for seen in &index.seen {
        let value = Value {
            key: &seen.got.key,
            hash: seen.got.hash,
            pos: Some(seen.got.pos),
            reported_by: format!("node {} in op {}", seen.node, seen.op),
        };
        compare(&mut values, (seen.queue, seen.got.off), value, findings);
    }
}

fn compare<'a>(
    values: &mut HashMap<(Queue<'a>, i64), Value<'a>>,
    place: (Queue<'a>, i64),
    value: Value<'a>,
    findings: &mut Findings,
) {
    let Some(known) = values.get_mut(&place) else {
        values.insert(place, value);
        return;
    };
    let same_position = match (known.pos, value.pos) {
        (Some(known), Some(pos)) => known == pos,
        _ => true,
    };
    if known.key != value.key || known.hash != value.hash || !same_position {
        findings.add(Invariant::OneValue, || {
            format!(
                "{place:?} is {} (hash {:x}, position {:?}) according to {}, but {} (hash {:x}, \
                 position {:?}) according to {}",
                known.key,
                known.hash,
                known.pos,
                known.reported_by,
                value.key,
                value.hash,
                value.pos,
                value.reported_by
            )
        });
    }
    known.pos = known.pos.or(value.pos);
}

/// Checks that a drain returned exactly the offsets from `min` to `max`.
fn no_gap(drain: &Drain<'_>, findings: &mut Findings) {
    let mut broken = |what: String| {
        findings.add(Invariant::Dense, || {
            format!("{:?} on node {}: {what}", drain.queue, drain.node)
        });
    };
    let mut next = drain.min;
    for got in drain.got {
        if got.off != next {
            broken(format!("got offset {}, expected {next}", got.off));
        }
        next = got.off + 1;
    }
    if next != drain.max {
        broken(format!(
            "the records end before offset {next}, but the max offset is {}",
            drain.max
        ));
    }
}

/// A response that reports a queue's minimum or maximum offset.
pub(crate) struct Ends<'a> {
    pub op: &'a Op<'a>,
    pub queue: Queue<'a>,
    pub node: &'a str,
    linear: bool,
    pub min: Option<i64>,
    max: Option<i64>,
}

pub(crate) fn ends<'a>(op: &'a Op<'a>) -> Option<Ends<'a>> {
    let End::Ok(reply) = op.end else { return None };
    let (topic, q, node, linear) = match op.call {
        Call::Pull {
            topic,
            q,
            node,
            linear,
            ..
        }
        | Call::MaxOffset {
            topic,
            q,
            node,
            linear,
        } => (topic, *q, node, *linear),
        Call::Drain { topic, q, node, .. } => (topic, *q, node, false),
        _ => return None,
    };
    let (min, max) = match reply {
        Reply::Pull { min, max, .. } | Reply::Drain { min, max, .. } => (Some(*min), Some(*max)),
        Reply::Offset { off } => (None, *off),
        _ => return None,
    };
    Some(Ends {
        op,
        queue: (topic, q),
        node,
        linear,
        min,
        max,
    })
}

/// Checks that the minimum and maximum offsets never decrease: per client and node for all reads,
/// and across all clients for linearizable reads.
fn ends_grow(index: &Index<'_>, findings: &mut Findings) {
    let mut answers: Vec<Ends<'_>> = index.reads.iter().filter_map(ends).collect();
    answers.sort_by_key(|ends| ends.op.done);
    let mut of_actor: BTreeMap<(&str, &str, Queue<'_>), (i64, i64)> = BTreeMap::new();
    for answer in &answers {
        let known = of_actor
            .entry((answer.op.actor, answer.node, answer.queue))
            .or_insert((i64::MIN, i64::MIN));
        went_back(answer, *known, findings);
        known.0 = known.0.max(answer.min.unwrap_or(i64::MIN));
        known.1 = known.1.max(answer.max.unwrap_or(i64::MIN));
    }
    linear_ends_grow(&answers, findings);
}

fn linear_ends_grow(answers: &[Ends<'_>], findings: &mut Findings) {
    let mut by_queue: BTreeMap<Queue<'_>, Vec<&Ends<'_>>> = BTreeMap::new();
    for answer in answers.iter().filter(|answer| answer.linear) {
        by_queue.entry(answer.queue).or_default().push(answer);
    }
    for done in by_queue.into_values() {
        let mut begun = done.clone();
        begun.sort_by_key(|answer| answer.op.invoke);
        let mut known = (i64::MIN, i64::MIN);
        let mut earlier = done.into_iter().peekable();
        for answer in begun {
            while let Some(before) = earlier.next_if(|before| before.op.done < answer.op.invoke) {
                known.0 = known.0.max(before.min.unwrap_or(i64::MIN));
                known.1 = known.1.max(before.max.unwrap_or(i64::MIN));
            }
            went_back(answer, known, findings);
        }
    }
}

fn went_back(answer: &Ends<'_>, known: (i64, i64), findings: &mut Findings) {
    for (what, known, now) in [("min", known.0, answer.min), ("max", known.1, answer.max)] {
        if let Some(now) = now.filter(|now| *now < known) {
            findings.add(Invariant::Dense, || {
                format!(
                    "the {what} of {:?} on node {} went back from {known} to {now} (op {} of {})",
                    answer.queue, answer.node, answer.op.id, answer.op.actor
                )
            });
        }
    }
}
