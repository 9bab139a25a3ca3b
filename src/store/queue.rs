//! One queue's index: where each of its messages stands in the log.
//!
//! Items of sealed segments lie in runs (in memory until the segment's index file is there, then in the
//! file); those of the active segment in a vector.

use std::ops::Range;
use std::sync::Arc;

use quorumlog_raft::Position;

use super::index_file::IndexFile;
use super::queue_item::Item;

/// A queue's items of one sealed segment.
#[derive(Clone)]
pub(super) struct Run {
    /// First position of the segment.
    pub segment: Position,
    /// Queue offset of the first item.
    pub first: i64,
    pub count: usize,
    /// Position of the first item.
    pub first_position: Position,
    pub place: RunPlace,
}

#[derive(Clone)]
pub(super) enum RunPlace {
    /// The index file is not written yet.
    Memory(Arc<Vec<Item>>),
    /// The run of this number in the file's directory.
    File(Arc<IndexFile>, usize),
}

impl Run {
    fn end(&self) -> i64 {
        self.first + self.count as i64
    }
}

/// Neighbouring items, all in one segment, found under the state's lock and used after it was released.
pub(super) enum Chunk {
    Memory(Arc<Vec<Item>>, Range<usize>),
    /// Of this run in the index file's directory; the items have to be read.
    File(Arc<IndexFile>, usize, Range<usize>),
}

/// A chunk, and the segment that its messages are in.
pub(super) struct Located {
    pub segment: Position,
    pub chunk: Chunk,
}

#[derive(Default)]
pub(super) struct Queue {
    /// Queue offset of the first message that it ever held: not 0 where a topic of the same name was deleted before.
    pub begin: i64,
    /// First queue offset still there.
    pub min: i64,
    /// Oldest first: from `min` up to the first active one, with a gap before the first of each epoch.
    pub runs: Vec<Run>,
    /// Items of the active segment.
    pub active: Vec<Item>,
    /// Queue offset of the first active item.
    pub active_first: i64,
    /// Last entry that made the queue grow, and its place in that entry's list of arrivals.
    pub grown_by: (u64, usize),
}

impl Queue {
    /// A queue without messages, whose first one gets the offset `begin`.
    pub(super) fn beginning_at(begin: i64) -> Queue {
        Queue::sealed(begin, begin, begin)
    }

    /// A queue whose messages from `min` to `next` are in sealed segments.
    pub(super) fn sealed(begin: i64, min: i64, next: i64) -> Queue {
        Queue {
            begin,
            min,
            active_first: next,
            ..Queue::default()
        }
    }

    /// The next queue offset to be assigned.
    pub(super) fn next(&self) -> i64 {
        self.active_first + self.active.len() as i64
    }

    /// The first offset from `from` on that a message has, or the next one gets: none has one in a gap.
    pub(super) fn skip_gap(&self, from: i64) -> i64 {
        if from < self.min || from >= self.active_first {
            return from;
        }
        let run = self.runs.partition_point(|run| run.end() <= from);
        let next = self
            .runs
            .get(run)
            .map_or(self.active_first, |run| run.first);
        from.max(next)
    }

    /// Messages from an offset on; gaps do not count.
    pub(super) fn count_from(&self, from: i64) -> i64 {
        let sealed = self.runs.iter().rev().take_while(|run| run.end() > from);
        let sealed: i64 = sealed.map(|run| run.end() - run.first.max(from)).sum();
        sealed + (self.next() - self.active_first.max(from)).max(0)
    }

    /// The last offset before this one that a message has.
    pub(super) fn last_before(&self, offset: i64) -> Option<i64> {
        if offset > self.active_first {
            return Some(offset - 1);
        }
        let run = self.runs.partition_point(|run| run.first < offset);
        let run = self.runs.get(run.checked_sub(1)?)?;
        Some(run.end().min(offset) - 1)
    }

    /// Offsets behind the last message that the next one will not get.
    pub(super) fn last_gap(&self) -> Range<i64> {
        let last = self.runs.last().map_or(self.min, Run::end);
        match self.active.is_empty() {
            true => last.min(self.active_first)..self.active_first,
            false => 0..0,
        }
    }

    /// Its next message gets an offset of a later epoch. Nothing may be in the active segment.
    pub(super) fn go_on_at(&mut self, first: i64) {
        assert!(self.active.is_empty(), "an epoch begins within a segment");
        self.active_first = first;
    }

    /// Up to `count` items from `from` on (which a message must have), as many as lie together.
    pub(super) fn locate(&self, from: i64, count: usize, active_segment: Position) -> Located {
        assert!(
            self.min <= from && from < self.next(),
            "queue offset {from} is not in {}..{}",
            self.min,
            self.next()
        );
        if from >= self.active_first {
            let start = (from - self.active_first) as usize;
            let end = self.active.len().min(start + count);
            let items = self.active[start..end].to_vec();
            let range = 0..items.len();
            return Located {
                segment: active_segment,
                chunk: Chunk::Memory(Arc::new(items), range),
            };
        }
        let run = &self.runs[self.runs.partition_point(|run| run.end() <= from)];
        let start = (from - run.first) as usize;
        let range = start..run.count.min(start + count);
        Located {
            segment: run.segment,
            chunk: match &run.place {
                RunPlace::Memory(items) => Chunk::Memory(items.clone(), range),
                RunPlace::File(file, number) => Chunk::File(file.clone(), *number, range),
            },
        }
    }

    /// The queue offsets among which the message at `position` of the segment that starts at `segment`
    /// would be, if this queue has messages there.
    pub(super) fn offsets_in_segment(
        &self,
        segment: Position,
        active_segment: Position,
    ) -> Option<Range<i64>> {
        if segment == active_segment {
            return Some(self.active_first..self.next());
        }
        let run = self
            .runs
            .binary_search_by_key(&segment, |run| run.segment)
            .ok()?;
        let run = &self.runs[run];
        Some(run.first.max(self.min)..run.end())
    }

    /// Position of the item at `offset`, or that of the first one of its run where the item itself would
    /// have to be read from a file.
    pub(super) fn position_at_or_before(&self, offset: i64) -> Option<Position> {
        let offset = self.skip_gap(offset);
        if offset < self.min || offset >= self.next() {
            return None;
        }
        if offset >= self.active_first {
            return Some(self.active[(offset - self.active_first) as usize].position);
        }
        let run = &self.runs[self.runs.partition_point(|run| run.end() <= offset)];
        Some(match &run.place {
            RunPlace::Memory(items) => items[(offset - run.first) as usize].position,
            RunPlace::File(..) => run.first_position,
        })
    }

    /// Closes the active items into a run of the segment that starts at `segment`; returns them.
    pub(super) fn seal(&mut self, segment: Position) -> Option<(i64, Arc<Vec<Item>>)> {
        let first_position = self.active.first()?.position;
        let next = self.next();
        let items = Arc::new(std::mem::take(&mut self.active));
        self.runs.push(Run {
            segment,
            first: self.active_first,
            count: items.len(),
            first_position,
            place: RunPlace::Memory(items.clone()),
        });
        let first = std::mem::replace(&mut self.active_first, next);
        Some((first, items))
    }
}
