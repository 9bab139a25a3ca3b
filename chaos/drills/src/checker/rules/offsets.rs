//! Consumer offsets (I-9). Each (group, topic, queue) is a register, so a smaller commit overwrites
//! a larger one.
//!
//! A linearizable read must return a commit that no later acknowledged commit has replaced. A node
//! without a majority may return any earlier commit if it marks the response as stale, but it must
//! not report that no offset exists. A broker raises an offset to the minimum of its queue, so a
//! commit also explains each larger offset that retention has reached. That raise also moves a
//! commit beyond the end of the queue back to the end.

use std::collections::BTreeMap;

use super::retention::highest_minimums;
use crate::checker::Invariant;
use crate::checker::index::{End, Index, Op};
use crate::checker::report::Findings;
use crate::history::{Call, Reply};

/// One commit attempt. If its outcome is unknown, it may take effect at any later time, and `done`
/// is `u64::MAX`.
#[derive(Clone, Copy)]
struct Write {
    off: i64,
    invoke: u64,
    done: u64,
    acked: bool,
    /// The lowest end that the queue can have had when the commit began.
    end: i64,
}

type Register<'a> = (&'a str, &'a str, i32);

pub fn check(index: &Index<'_>, findings: &mut Findings) {
    let mut writes: BTreeMap<Register<'_>, Vec<Write>> = BTreeMap::new();
    let ends = acknowledged_ends(index);
    for op in &index.reads {
        if let Call::CommitOffset {
            group,
            topic,
            q,
            off,
            ..
        } = op.call
            && !op.failed()
        {
            let ends = ends
                .get(&(topic.as_str(), *q))
                .map_or(&[][..], Vec::as_slice);
            let before = &ends[..ends.partition_point(|(done, _)| *done < op.invoke)];
            let acked = matches!(op.end, End::Ok(_));
            writes.entry((group, topic, *q)).or_default().push(Write {
                off: *off,
                invoke: op.invoke,
                done: if acked { op.done } else { u64::MAX },
                acked,
                end: before.last().map_or(0, |(_, end)| *end),
            });
        }
    }
    let minimums = highest_minimums(index);
    for op in &index.reads {
        if let Call::QueryOffset {
            group,
            topic,
            q,
            node,
            linear,
        } = op.call
            && let End::Ok(Reply::Offset { off } | Reply::OldOffset { off }) = op.end
        {
            let register = (group.as_str(), topic.as_str(), *q);
            let known = writes.get(&register).map_or(&[][..], Vec::as_slice);
            let says_old = matches!(op.end, End::Ok(Reply::OldOffset { .. }));
            let linear = *linear && (off.is_none() || !says_old);
            let min = minimums.get(&(topic.as_str(), *q)).copied().unwrap_or(0);
            if let Some(why) = impossible(*off, min, op, linear, known) {
                findings.add(Invariant::ConsumerOffset, || {
                    format!(
                        "op {}: node {node} returned {off:?} for {register:?}: {why}",
                        op.id
                    )
                });
            }
        }
    }
}

/// Returns the end of each queue that its acknowledgements prove, by the time of each increase.
fn acknowledged_ends<'a>(index: &Index<'a>) -> BTreeMap<(&'a str, i32), Vec<(u64, i64)>> {
    let attempts = index.messages.iter().flat_map(|message| &message.attempts);
    let mut acks = Vec::from_iter(attempts.filter_map(|op| Some((op.done, op.ack()?))));
    acks.sort_unstable_by_key(|(done, _)| *done);
    let mut all = BTreeMap::<_, Vec<(u64, i64)>>::new();
    for (done, ack) in acks {
        let ends = all.entry(ack.queue).or_default();
        if ends.last().is_none_or(|(_, end)| *end <= ack.off) {
            ends.push((done, ack.off + 1));
        }
    }
    all
}

/// Returns the reason why `query` cannot have returned `off`, or `None` if the result is valid.
/// `min` is the highest minimum that the queue has had.
fn impossible(
    off: Option<i64>,
    min: i64,
    query: &Op<'_>,
    linear: bool,
    writes: &[Write],
) -> Option<String> {
    // Find the latest start of a commit that was acknowledged before the query. Every commit that
    // completed before that time has been overwritten.
    let replaced = writes
        .iter()
        .filter(|write| write.acked && write.done < query.invoke)
        .map(|write| write.invoke)
        .max();
    let Some(off) = off else {
        return replaced
            .filter(|_| linear)
            .map(|_| "a commit was acknowledged before the query".to_owned());
    };
    let is_moved = |write: &Write| off <= min && (write.off < off || (min > 0 && write.end <= off));
    let explains = |write: &Write| write.off == off || is_moved(write);
    let begun = |write: &&Write| explains(write) && write.invoke < query.done;
    let Some(_) = writes.iter().find(begun) else {
        // A broker may return 0 for a group that has never committed.
        return (off != 0 || (replaced.is_some() && linear))
            .then(|| "no client committed that offset".to_owned());
    };
    let current = |write: &Write| replaced.is_none_or(|replaced| write.done >= replaced);
    let possible = writes.iter().filter(begun).any(current);
    (linear && !possible).then(|| "a later commit was acknowledged before the query".to_owned())
}
