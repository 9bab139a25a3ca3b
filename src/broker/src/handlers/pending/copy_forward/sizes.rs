//! Cache of the size of the pending messages in each segment that retention wants to delete.
//!
//! A sealed segment gains no pending message, so an old size is an upper bound. It can delay a
//! copy, but cannot make a copy appear worthwhile. Each round measures only:
//!
//! - The leading segments that the round can copy, so that a forced deletion is never delayed.
//! - One batch of the other segments, in rotation.
//! - The segments without a size.

use std::collections::BTreeMap;
use std::ops::Range;

use quorumlog_raft::Position;

/// A batch of segments has at most this multiple of a round's budget in pending messages.
const BUDGETS_PER_BATCH: u64 = 4;

/// The inputs of one retention round.
pub(super) struct Round {
    /// The start position of the first segment.
    pub start: Position,
    /// The end position of each segment, oldest first.
    pub ends: Vec<Position>,
    /// The number of bytes that the round may copy.
    pub budget: u64,
    /// The size in bytes of all pending messages in the log.
    pub pending_bytes: u64,
}

struct SegmentSize {
    bytes: u64,
    /// The value of [`Round::pending_bytes`] at the measurement.
    pending_bytes: u64,
}

#[derive(Default)]
pub(super) struct SegmentSizes {
    by_end: BTreeMap<Position, SegmentSize>,
    /// The position at which the rotation continues.
    cursor: Position,
}

impl SegmentSizes {
    /// Returns the sizes of the segments that end at `ends`, up to the first unknown size.
    pub fn of(&self, ends: &[Position]) -> Vec<u64> {
        let known = ends.iter().map_while(|end| self.by_end.get(end));
        known.map(|size| size.bytes).collect()
    }

    /// Returns whether these segments were all measured while the log had `pending_bytes`.
    pub fn are_current(&self, ends: &[Position], pending_bytes: u64) -> bool {
        let is_current = |size: &SegmentSize| size.pending_bytes == pending_bytes;
        ends.iter()
            .all(|end| self.by_end.get(end).is_some_and(is_current))
    }

    /// Gives every segment of `round` a size. `measure` returns the sizes of consecutive segments,
    /// given the start of the first and the end of each.
    ///
    /// # Errors
    ///
    /// Returns the first error of `measure`.
    pub fn update<E>(
        &mut self,
        round: &Round,
        mut measure: impl FnMut(Position, &[Position]) -> Result<Vec<u64>, E>,
    ) -> Result<(), E> {
        self.by_end.retain(|end, _| *end > round.start);
        let known = self.of(&round.ends);
        let mut leading = 0;
        let mut leading_bytes = 0;
        while leading < known.len() && leading_bytes <= round.budget {
            let batch = batch_from(&known, leading, round.budget);
            leading = batch.end;
            leading_bytes += self.record(round, batch, &mut measure)?;
        }
        if leading < known.len() {
            let next = (leading..known.len()).find(|at| round.ends[*at] > self.cursor);
            let batch = batch_from(&known, next.unwrap_or(leading), round.budget);
            // A cursor that followed the new segments of each round would never wrap around.
            self.cursor = if batch.end < known.len() {
                round.ends[batch.end - 1]
            } else {
                0
            };
            self.record(round, batch, &mut measure)?;
        }
        if known.len() < round.ends.len() {
            self.record(round, known.len()..round.ends.len(), &mut measure)?;
        }
        Ok(())
    }

    /// Measures some segments of `round`, and returns the sum of their sizes.
    fn record<E>(
        &mut self,
        round: &Round,
        segments: Range<usize>,
        measure: &mut impl FnMut(Position, &[Position]) -> Result<Vec<u64>, E>,
    ) -> Result<u64, E> {
        let start = *round.ends[..segments.start].last().unwrap_or(&round.start);
        let ends = &round.ends[segments];
        let sizes = measure(start, ends)?;
        for (&end, &bytes) in ends.iter().zip(&sizes) {
            let size = SegmentSize {
                bytes,
                pending_bytes: round.pending_bytes,
            };
            self.by_end.insert(end, size);
        }
        Ok(sizes.iter().sum())
    }
}

/// Returns the batch that starts with the segment `first`. It is never empty.
fn batch_from(sizes: &[u64], first: usize, budget: u64) -> Range<usize> {
    let mut total = 0;
    let fitting = sizes[first..].iter().take_while(|bytes| {
        total += **bytes;
        total <= BUDGETS_PER_BATCH * budget
    });
    first..first + fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ends of the segments with these numbers. Each segment has 100 bytes.
    fn ends(segments: Range<u64>) -> Vec<Position> {
        segments.map(|number| 100 * (number + 1)).collect()
    }

    /// Runs a round in which each segment has `bytes`. Returns the number of measured segments.
    fn run(sizes: &mut SegmentSizes, segments: Range<u64>, bytes: u64) -> usize {
        let round = Round {
            start: 100 * segments.start,
            ends: ends(segments),
            budget: 100,
            pending_bytes: bytes,
        };
        let mut measured = 0;
        let result = sizes.update(&round, |start, ends| {
            assert_eq!(start + 100, ends[0]);
            measured += ends.len();
            Ok::<_, ()>(vec![bytes; ends.len()])
        });
        assert_eq!(result, Ok(()));
        assert_eq!(sizes.of(&round.ends).len(), round.ends.len());
        measured
    }

    #[test]
    fn later_rounds_measure_two_batches_and_the_new_segments() {
        let mut sizes = SegmentSizes::default();
        assert_eq!(run(&mut sizes, 0..1_000, 100), 1_000);
        for first in 1..10 {
            assert_eq!(run(&mut sizes, first..first + 1_000, 100), 9);
        }
        assert_eq!(sizes.by_end.len(), 1_000);
    }

    #[test]
    fn the_segments_that_a_round_can_copy_have_exact_sizes() {
        let mut sizes = SegmentSizes::default();
        run(&mut sizes, 0..100, 100);
        run(&mut sizes, 0..100, 2);
        assert_eq!(sizes.of(&ends(0..51)), [2; 51]);
        assert!(!sizes.are_current(&ends(0..100), 2));
    }

    #[test]
    fn the_rotation_reaches_every_segment_while_segments_are_added() {
        let mut sizes = SegmentSizes::default();
        let mut count = 20;
        for bytes in [100, 90, 81] {
            for _ in 0..40 {
                count += 1;
                run(&mut sizes, 0..count, bytes);
            }
            assert!(sizes.are_current(&ends(0..count), bytes), "{bytes}");
        }
    }
}
