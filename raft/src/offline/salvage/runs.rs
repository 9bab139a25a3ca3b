//! Selection of one log from the intact entries of several directories. This module does no I/O.
//!
//! The selection starts at the entry with the highest term and index, and follows the predecessors
//! that the entries name. By Log Matching (Raft thesis section 3.5), any directory can supply them.
//! If no directory has a predecessor, the selection continues before the hole. The entries there
//! are *doubtful* if they can be uncommitted entries that a later leader has replaced.

use std::ops::Range;

use crate::types::{EntryId, Position};

/// The length of an entry with its frame, and the CRC32C of its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub len: u32,
    pub crc: u32,
}

/// Consecutive intact entries of one term in one segment file. A run is never empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    /// Number of the directory.
    pub source: usize,
    /// First position of the segment.
    pub segment: Position,
    pub position: Position,
    pub first: EntryId,
    pub prev_term: u64,
    pub entries: Vec<Fingerprint>,
    /// The entries below this index are not doubtful.
    pub certain_before: u64,
}

impl Run {
    pub fn end_index(&self) -> u64 {
        self.first.index + self.entries.len() as u64
    }

    pub fn last(&self) -> EntryId {
        EntryId {
            term: self.first.term,
            index: self.end_index() - 1,
        }
    }

    pub fn positions(&self) -> Range<Position> {
        let lengths = self.entries.iter().map(|entry| u64::from(entry.len));
        self.position..self.position + lengths.sum::<u64>()
    }

    fn certain_end(&self) -> u64 {
        self.certain_before.min(self.end_index())
    }

    /// Returns whether both runs have an entry with one term and index, but with different content.
    pub fn contradicts(&self, other: &Run) -> bool {
        let start = self.first.index.max(other.first.index);
        let mut shared = start..self.end_index().min(other.end_index());
        let entry = |run: &Run, index| run.entries[(index - run.first.index) as usize];
        self.first.term == other.first.term
            && shared.any(|index| entry(self, index) != entry(other, index))
    }

    /// Returns whether `other` proves that this run was never committed, despite its later term.
    fn is_replaced_by(&self, other: &Run) -> bool {
        self.certain_before <= self.first.index
            && other.first.term < self.first.term
            && other.certain_end() > self.first.index.max(other.first.index)
    }
}

/// Returns the runs of the most recent log, oldest first and without overlaps.
pub(super) fn select(all: &[Run]) -> Vec<Run> {
    let is_replaced = |run: &Run| all.iter().any(|other| run.is_replaced_by(other));
    let candidates: Vec<_> = all.iter().filter(|run| !is_replaced(run)).collect();
    let (mut term, mut end, mut is_certain) = (u64::MAX, u64::MAX, false);
    let mut selected = Vec::new();
    while let Some(&best) = candidates
        .iter()
        .filter(|run| run.first.term <= term && run.first.index < end)
        .max_by_key(|run| (run.first.term, run.end_index().min(end)))
    {
        let mut run = best.clone();
        run.entries.truncate((end - run.first.index) as usize);
        let of_term = all
            .iter()
            .filter(|other| other.first.term == run.first.term);
        run.certain_before = match is_certain && run.first.term == term {
            true => u64::MAX,
            false => of_term.map(Run::certain_end).max().unwrap_or(0),
        };
        (term, end) = (run.prev_term, run.first.index);
        is_certain = run.certain_before > end;
        selected.push(run);
    }
    selected.reverse();
    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: u64 = u64::MAX;

    fn run(prev_term: u64, term: u64, indexes: Range<u64>, certain_before: u64) -> Run {
        Run {
            first: EntryId {
                term,
                index: indexes.start,
            },
            prev_term,
            entries: indexes
                .map(|index| Fingerprint {
                    len: 1,
                    crc: index as u32,
                })
                .collect(),
            certain_before,
            ..Run::default()
        }
    }

    #[test]
    fn the_most_recent_log_is_assembled_and_unproven_entries_are_doubtful() {
        // The result has the term of each entry, `-` for a lost entry and `?` for a doubtful entry.
        for (runs, expected) in [
            (vec![], ""),
            (vec![run(0, 1, 0..2, ALL), run(1, 1, 3..5, ALL)], "11-11"),
            (vec![run(0, 1, 0..3, ALL), run(1, 1, 2..5, ALL)], "11111"),
            (vec![run(0, 1, 0..9, 0), run(1, 2, 3..5, ALL)], "11122"),
            (vec![run(0, 1, 0..2, 0), run(1, 2, 3..5, ALL)], "11-22"),
            (vec![run(0, 1, 0..9, 1), run(2, 2, 3..5, ALL)], "1??22"),
            (
                vec![
                    run(0, 1, 0..3, ALL),
                    run(1, 2, 1..2, 0),
                    run(3, 3, 4..5, ALL),
                ],
                "111-3",
            ),
        ] {
            let mut found = String::new();
            for run in select(&runs) {
                found += &"-".repeat(run.first.index as usize - found.len());
                for index in run.first.index..run.end_index() {
                    let term = run.first.term.to_string();
                    found += if index < run.certain_before {
                        &term
                    } else {
                        "?"
                    };
                }
            }
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn only_different_entries_with_one_id_contradict_each_other() {
        let mut changed = run(0, 1, 2..6, 0);
        changed.entries[1].crc = 99;
        for (term, indexes, expected) in [(1, 0..4, true), (1, 4..9, false), (2, 0..4, false)] {
            assert_eq!(run(0, term, indexes, 0).contradicts(&changed), expected);
        }
    }
}
