//! I-10: what is deleted. Nothing where deleting is off; else only a queue's beginning, and only what is
//! old enough. (That the beginning never comes back is I-6; that deleting happens at all is not judged.)

use super::queues::{Ends, ends};
use crate::checker::index::{Highest, Index};
use crate::checker::report::Findings;
use crate::checker::{Invariant, Options};
use crate::history::nanos;

pub fn check(index: &Index<'_>, options: &Options, findings: &mut Findings) {
    let answers: Vec<(Ends<'_>, i64)> = index
        .reads
        .iter()
        .filter_map(ends)
        .filter_map(|ends| ends.min.map(|min| (ends, min)))
        .collect();
    if !options.retention {
        for (ends, min) in answers.iter().filter(|(_, min)| *min > 0) {
            deleted(ends, *min, "though nothing is ever deleted", findings);
        }
        return;
    }
    if let Some(kept_for) = options.kept_for {
        young_are_kept(index, &answers, nanos(kept_for), findings);
    }
}

fn deleted(ends: &Ends<'_>, min: i64, why: &str, findings: &mut Findings) {
    findings.add(Invariant::Retention, || {
        format!(
            "{:?} begins at offset {min} on node {} (op {}), {why}",
            ends.queue, ends.node, ends.op.id
        )
    });
}

/// A message that was sent less than `kept_for` before the answer is not in front of the beginning.
fn young_are_kept(
    index: &Index<'_>,
    answers: &[(Ends<'_>, i64)],
    kept_for: u64,
    findings: &mut Findings,
) {
    // By offset: when the sending began. Offsets grow with time, but not strictly: the youngest of all in front of an
    // offset counts.
    let sent = index.messages.iter().flat_map(|message| {
        let acks = message.attempts.iter().filter_map(|attempt| attempt.ack());
        acks.filter_map(|ack| Some((ack.queue, ack.off, message.first_invoke()?)))
    });
    let sent = Highest::build(sent);
    for (ends, min) in answers {
        let youngest = sent.before(&ends.queue, *min);
        if let Some(t) = youngest.filter(|t| ends.op.done < t.saturating_add(kept_for)) {
            let age = ends.op.done.saturating_sub(t) / 1_000_000;
            let why = format!("though a message in front of it is at most {age} ms old");
            deleted(ends, *min, &why, findings);
        }
    }
}
