//! Real-time order (I-7): a message has a higher offset than every message in its queue that was
//! acknowledged or read before its send began.

use std::collections::BTreeMap;

use crate::checker::index::{Highest, Index, Queue};
use crate::checker::report::Findings;
use crate::checker::{Invariant, Options};

pub fn check(index: &Index<'_>, options: &Options, findings: &mut Findings) {
    let acked = index.sends().filter_map(|attempt| {
        let ack = attempt.ack()?;
        Some((ack.queue, attempt.done, ack.off))
    });
    let seen = index
        .seen
        .iter()
        .map(|seen| (seen.queue, seen.done, seen.got.off));
    let floors = Highest::build(acked.chain(seen));
    let mut ask = |key: &str, queue, off, invoke| {
        if let Some(floor) = floors.before(&queue, invoke).filter(|floor| off <= *floor) {
            findings.add(Invariant::RealTimeOrder, || {
                format!(
                    "{key} is at {queue:?} offset {off}, but offset {floor} was known before \
                     the send began"
                )
            });
        }
    };
    // Check each location of a message once. A deduplicated retry returns the location of an
    // earlier attempt, so the time that counts is that of the first attempt that may have stored
    // the message.
    let mut places: BTreeMap<(Queue<'_>, i64, &str), u64> = BTreeMap::new();
    for message in &index.messages {
        let Some(first) = message.first_invoke() else {
            continue;
        };
        for attempt in &message.attempts {
            let Some(ack) = attempt.ack() else { continue };
            let invoke = if options.deduplication {
                first
            } else {
                attempt.invoke
            };
            places.insert((ack.queue, ack.off, message.key), invoke);
        }
    }
    for seen in &index.seen {
        let Some(message) = index.message(&seen.got.key) else {
            continue;
        };
        if let Some(first) = message.first_invoke() {
            places
                .entry((seen.queue, seen.got.off, message.key))
                .or_insert(first);
        }
    }
    for ((queue, off, key), invoke) in places {
        ask(key, queue, off, invoke);
    }
}
