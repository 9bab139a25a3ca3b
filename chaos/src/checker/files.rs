//! What the files of nodes prove by themselves (I-18, I-19), and how far their logs agree. What they prove together is
//! the checker's, which reads their dumps.

use std::collections::BTreeMap;

use crate::checker::{Invariant, Violation};
use crate::history::{LogDump, agreeing};
use crate::offline::{Entry, IndexFile, Item, Key, NodeFiles, Row, Stored, dump};

/// Judges the files of nodes that stand still.
pub fn compare_files(nodes: &[NodeFiles]) -> Vec<Violation> {
    let mut found = Vec::new();
    for node in nodes {
        nothing_durable_is_damaged(node, &mut found);
        queues_are_what_the_log_says(node, &mut found);
    }
    found
}

/// The last index up to which a majority of the nodes have the same log; everything acknowledged is in it.
pub fn common_prefix(nodes: &[NodeFiles]) -> Option<u64> {
    let voters = nodes.iter().map(|node| node.voters.len()).max();
    let voters = voters.filter(|voters| *voters > 0).unwrap_or(nodes.len());
    let logs: Vec<LogDump> = nodes.iter().map(|node| dump(node, None)).collect();
    let last = logs.iter().filter_map(LogDump::last).max()?;
    (0..=last)
        .rev()
        .find(|index| agreeing(&logs, *index) > voters / 2)
}

fn name(node: &NodeFiles) -> String {
    format!("node {} ({})", node.identity.node, node.dir.display())
}

fn violation(invariant: Invariant, evidence: String) -> Violation {
    Violation {
        invariant,
        evidence,
    }
}

/// I-19: whatever is damaged was promised.
fn nothing_durable_is_damaged(node: &NodeFiles, found: &mut Vec<Violation>) {
    for damage in &node.damage {
        let (path, what) = (damage.path.display(), &damage.what);
        found.push(violation(Invariant::Durable, format!("{path}: {what}")));
    }
}

/// I-18: each index file is what a replay of the log gives for its segment.
fn queues_are_what_the_log_says(node: &NodeFiles, found: &mut Vec<Violation>) {
    let Some(replayed) = &node.replayed else {
        return;
    };
    let read_to = node.entries.last().map_or(0, Entry::end);
    // What lies behind damage cannot be replayed.
    for index in node.indexes.iter().filter(|index| index.end <= read_to) {
        let of_segment = |position: i64| {
            u64::try_from(position).is_ok_and(|at| (index.segment..index.end).contains(&at))
        };
        let first = replayed.stored.partition_point(|stored| {
            u64::try_from(stored.got.pos).is_ok_and(|position| position < index.segment)
        });
        let behind =
            first + replayed.stored[first..].partition_point(|stored| of_segment(stored.got.pos));
        let gone = |stored: &Stored| {
            replayed.deleted.iter().any(|(at, topic, incarnation)| {
                *topic == stored.topic
                    && *incarnation == stored.incarnation
                    && node
                        .entry(*at)
                        .is_some_and(|entry| entry.position < index.end)
            })
        };
        let alive = replayed.stored[first..behind]
            .iter()
            .filter(|stored| !gone(stored));
        let rebuilt = rows(alive);
        if rebuilt != index.rows {
            found.push(violation(
                Invariant::QueueView,
                difference(node, index, &rebuilt),
            ));
        }
        let of_messages = replayed.stored[first..behind].iter();
        let mut keys: Vec<Key> = of_messages.flat_map(|stored| stored.keys.clone()).collect();
        let offset = |position: u32| position.wrapping_sub(index.segment as u32);
        keys.sort_by_key(|(hash, position, _)| (*hash, offset(*position)));
        if keys != index.keys {
            let (has, says) = (index.keys.len(), keys.len());
            let what = format!(
                "the {has} keys in the index of the segment at {} on {} are not the {says} of its messages",
                index.segment,
                name(node)
            );
            found.push(violation(Invariant::QueueView, what));
        }
    }
}

fn rows<'a>(stored: impl Iterator<Item = &'a Stored>) -> Vec<Row> {
    let mut rows: BTreeMap<(u64, i32), Row> = BTreeMap::new();
    for stored in stored {
        let item: Item = (
            u64::try_from(stored.got.pos).unwrap_or(0),
            stored.len,
            stored.tag_hash,
        );
        rows.entry((stored.incarnation, stored.queue))
            .or_insert_with(|| Row {
                incarnation: stored.incarnation,
                queue: stored.queue,
                first: stored.got.off,
                items: Vec::new(),
            })
            .items
            .push(item);
    }
    rows.into_values().collect()
}

fn difference(node: &NodeFiles, index: &IndexFile, rebuilt: &[Row]) -> String {
    let short = |rows: &[Row]| {
        let rows = rows.iter();
        rows.map(|row| {
            format!(
                "{}/{} {}+{}",
                row.incarnation,
                row.queue,
                row.first,
                row.items.len()
            )
        })
        .collect::<Vec<_>>()
    };
    let (has, says) = (short(&index.rows), short(rebuilt));
    format!(
        "the index of the segment at {} on {} has {has:?}, the log says {says:?}",
        index.segment,
        name(node)
    )
}
