//! Reads (I-8): pulls skip no message and return valid offsets, linearizable reads see all earlier
//! acknowledged writes, and a message that was read is never lost.

use std::collections::{BTreeMap, HashSet};

use crate::checker::Invariant;
use crate::checker::index::{End, Highest, Index, Op, Queue, Seen};
use crate::checker::report::Findings;
use crate::history::{Call, Got, Reply};
use crate::wire::code;

pub fn check(index: &Index<'_>, findings: &mut Findings) {
    let floors = Highest::build(index.sends().filter_map(|attempt| {
        let ack = attempt.ack()?;
        Some((ack.queue, attempt.done, ack.off))
    }));
    for read in &index.reads {
        match (read.call, read.end) {
            (Call::Pull { .. }, End::Ok(Reply::Pull { .. })) => pull(read, &floors, findings),
            (
                Call::MaxOffset {
                    topic,
                    q,
                    linear: true,
                    node,
                },
                End::Ok(Reply::Offset { off }),
            ) => {
                let floor = floors.before(&(topic, *q), read.invoke);
                if floor.is_some_and(|floor| off.unwrap_or(0) <= floor) {
                    findings.add(Invariant::Reads, || {
                        format!(
                            "op {}: node {node} returned max offset {off:?} for {topic} {q}, \
                             but {floor:?} was acknowledged earlier",
                            read.id
                        )
                    });
                }
            }
            _ => {}
        }
    }
    read_messages_survive(index, findings);
}

fn pull(read: &Op<'_>, floors: &Highest<Queue<'_>, u64, i64>, findings: &mut Findings) {
    let (
        Call::Pull {
            topic,
            q,
            from_off,
            node,
            linear,
        },
        End::Ok(Reply::Pull {
            code,
            got,
            next,
            min,
            max,
        }),
    ) = (read.call, read.end)
    else {
        return;
    };
    let mut broken = |what: String| {
        findings.add(Invariant::Reads, || {
            format!(
                "op {}: pull of {topic} {q} from {from_off} on node {node}: {what}",
                read.id
            )
        });
    };
    if min > max || (*code == code::PULL_OFFSET_MOVED && !(*min..=*max).contains(next)) {
        broken(format!("min {min}, max {max}, next {next}"));
    }
    if *code == code::SUCCESS
        && let Some(what) = skip(got, *from_off, *next)
    {
        broken(what);
    }
    let floor = floors.before(&(topic, *q), read.invoke).filter(|_| *linear);
    if let Some(floor) = floor {
        let hidden = *code == code::PULL_NOT_FOUND && (*min..=floor).contains(from_off);
        if hidden || *max <= floor {
            broken(format!(
                "code {code}, max {max}, but offset {floor} was acknowledged earlier"
            ));
        }
    }
}

/// Describes the first gap or wrong offset in a successful pull, if there is one.
fn skip(got: &[Got], from_off: i64, next: i64) -> Option<String> {
    let mut expected = from_off;
    for got in got {
        if got.off != expected {
            return Some(format!("got offset {}, expected {expected}", got.off));
        }
        expected = got.off + 1;
    }
    if got.is_empty() {
        return Some("the pull succeeded without messages".to_owned());
    }
    if next != expected {
        return Some(format!("the next offset is {next}, expected {expected}"));
    }
    None
}

fn read_messages_survive(index: &Index<'_>, findings: &mut Findings) {
    let mut seen_by_queue: BTreeMap<Queue<'_>, Vec<&Seen<'_>>> = BTreeMap::new();
    for seen in &index.seen {
        seen_by_queue.entry(seen.queue).or_default().push(seen);
    }
    for drain in index.drains.iter().filter(|drain| drain.last) {
        let offsets: HashSet<i64> = drain.got.iter().map(|got| got.off).collect();
        for seen in seen_by_queue.get(&drain.queue).into_iter().flatten() {
            if seen.done >= drain.invoke
                || seen.got.off < drain.min
                || offsets.contains(&seen.got.off)
            {
                continue;
            }
            findings.add(Invariant::Reads, || {
                format!(
                    "{} was read at {:?} offset {} from node {} (op {}), but is missing on node \
                     {}, whose max offset is {}",
                    seen.got.key,
                    seen.queue,
                    seen.got.off,
                    seen.node,
                    seen.op,
                    drain.node,
                    drain.max
                )
            });
        }
    }
}
