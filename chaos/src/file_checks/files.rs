//! Checks on the files of each stopped node: no durable data is damaged, and the index files match
//! the log. Comparisons between the nodes' logs are in `rules::logs`.

use std::collections::BTreeMap;

use quorumlog_drills::checker::{Invariant, Violation};
use quorumlog_drills::history::{LogDump, agreeing};

use crate::offline::{Entry, IndexFile, Item, Key, NodeFiles, Row, Stored, dump};

/// Checks the files of stopped nodes, and returns the violations.
pub fn compare_files(nodes: &[NodeFiles]) -> Vec<Violation> {
    let mut found = Vec::new();
    for node in nodes {
        nothing_durable_is_damaged(node, &mut found);
        indexes_match_the_log(node, &mut found);
    }
    found
}

/// Returns the last index up to which a majority of the voters have the same log. This prefix
/// contains every acknowledged message.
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

/// Checks [`Invariant::Durable`]. The offline reader reports damage only in durable data.
fn nothing_durable_is_damaged(node: &NodeFiles, found: &mut Vec<Violation>) {
    for damage in &node.damage {
        let (path, what) = (damage.path.display(), &damage.what);
        found.push(violation(Invariant::Durable, format!("{path}: {what}")));
    }
}

/// Checks [`Invariant::QueueView`]: each index file equals a replay of its segment.
fn indexes_match_the_log(node: &NodeFiles, found: &mut Vec<Violation>) {
    let Some(replayed) = &node.replayed else {
        return;
    };
    let read_to = node.entries.last().map_or(0, Entry::end);
    // Entries after a damaged entry cannot be replayed.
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
            let (actual, expected) = (index.keys.len(), keys.len());
            let what = format!(
                "the {actual} keys in the index of the segment at {} on {} differ from the \
                 {expected} keys of its messages",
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
    let (actual, expected) = (short(&index.rows), short(rebuilt));
    format!(
        "the index of the segment at {} on {} has {actual:?}, but the log has {expected:?}",
        index.segment,
        name(node)
    )
}
