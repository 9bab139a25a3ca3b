//! In-memory state of the log, and the append, truncate and purge operations on it.
//!
//! These operations do no I/O and run under one lock. Each is visible to readers immediately, and
//! returns jobs that the writer applies to disk in the same order.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::cache::Cache;
use super::open_files::OpenFiles;
use super::queue::{Done, Job, Truncation};
use crate::checksum::Checksummed;
use crate::log::boundary::{TrimPosition, starts_segment};
use crate::log::format::codec::{Kind, MAX_PAYLOAD, Record, framed};
use crate::log::format::header::Header;
use crate::log::format::purged::Purged;
use crate::log::format::segment::Segment;
use crate::log::format::table::Table;
use crate::log::format::vote::Vote;
use crate::types::{EntryId, Position};

/// Maximum number of cached entry tables of sealed segments.
const TABLES: usize = 16;

/// An entry to append, which has no position yet.
#[derive(Clone, Debug)]
pub(crate) struct NewEntry {
    pub kind: Kind,
    pub id: EntryId,
    pub payload: Checksummed,
}

pub(crate) struct State {
    pub dir: PathBuf,
    pub group: u32,
    pub segment_bytes: u64,
    pub trim_position: TrimPosition,
    pub cache_bytes: u64,
    /// All segments, oldest first. The last one is the active segment.
    pub segments: Vec<Arc<Segment>>,
    /// Entry table of the active segment.
    pub active: Option<Table>,
    pub cache: Cache,
    /// Position after the last entry.
    pub end: Position,
    /// The last entry, or the last purged entry if the log is empty.
    pub last: Option<EntryId>,
    pub purged: Option<Purged>,
    /// All bytes before this position are written to the files, but not necessarily fsynced.
    pub written: Position,
    /// The last entry that is durable on this node.
    pub durable: Option<EntryId>,
    pub durable_end: Position,
    pub vote: Option<Vote>,
    pub committed: Option<EntryId>,
    /// A counter that is incremented by every truncation, and by a purge of the whole log.
    pub generation: u64,
    /// The error that stopped the writer, if any.
    pub failed: Option<String>,
    /// LRU cache of the entry tables of sealed segments. The most recently used table is last.
    pub tables: VecDeque<Arc<Table>>,
    pub open_files: OpenFiles,
    /// Whether recovery has removed invalid data after the last entry.
    pub has_truncated_tail: bool,
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

impl State {
    /// Asserts the order of the log's positions. They start from the contents of files, so release
    /// builds do not check them.
    fn assert_order(&self) {
        let ends = [self.durable_end, self.written, self.end];
        debug_assert!(ends.is_sorted(), "durable, written, appended: {ends:?}");
        let ids = [self.purged.map(|purged| purged.id), self.durable, self.last];
        let [purged, durable, last] = ids.map(|id| id.map(|id| id.index));
        debug_assert!(
            purged.max(durable) <= last,
            "purged, durable, appended: {ids:?}"
        );
    }

    /// Returns the index of the first entry that can still be read.
    pub fn first_index(&self) -> u64 {
        let after_purged = self.purged.map_or(0, |purged| purged.id.index + 1);
        self.segments.first().map_or(after_purged, |first| {
            first.header.first_index.max(after_purged)
        })
    }

    /// Returns the index of the next entry, or `None` if the log is new and may start at any index.
    pub fn next_index(&self) -> Option<u64> {
        self.last.map(|last| last.index + 1)
    }

    /// Returns the offset in `segments` of the segment that holds `index`.
    pub fn segment_of_index(&self, index: u64) -> Option<usize> {
        let after = self
            .segments
            .partition_point(|segment| segment.header.first_index <= index);
        after.checked_sub(1)
    }

    /// Returns the offset in `segments` of the segment that holds `position`.
    pub fn segment_of(&self, position: Position) -> Option<usize> {
        let after = self
            .segments
            .partition_point(|segment| segment.header.first <= position);
        after.checked_sub(1)
    }

    /// Returns whether the segment is still in the log.
    pub fn holds(&self, segment: &Arc<Segment>) -> bool {
        let at = self.segment_of(segment.header.first);
        at.is_some_and(|at| Arc::ptr_eq(&self.segments[at], segment))
    }

    /// Returns the position after the last entry of `segments[at]`.
    pub fn segment_end(&self, at: usize) -> Position {
        self.segments
            .get(at + 1)
            .map_or(self.end, |next| next.header.first)
    }

    /// Returns the cached entry table of the segment that starts at `first`.
    pub fn cached_table(&mut self, first: Position) -> Option<Arc<Table>> {
        let at = self.tables.iter().position(|table| table.first == first)?;
        let table = self.tables.remove(at)?;
        self.tables.push_back(table.clone());
        Some(table)
    }

    pub fn keep_table(&mut self, table: Arc<Table>) {
        self.tables.retain(|kept| kept.first != table.first);
        if self.tables.len() == TABLES {
            self.tables.pop_front();
        }
        self.tables.push_back(table);
    }

    /// Appends all entries in memory, or none on error, and returns the jobs that write them.
    pub fn append(&mut self, entries: Vec<NewEntry>, done: Done) -> Result<Vec<Job>, io::Error> {
        // The caller returns the error; the callback would report it twice.
        self.check_append(&entries)?;
        let mut jobs = Vec::new();
        let mut records = Vec::with_capacity(entries.len());
        for entry in entries {
            let framed = framed(entry.payload.len());
            let full = match (&self.active, self.segments.last()) {
                (Some(table), Some(segment)) => {
                    let grown = table.used() + framed > segment.header.capacity;
                    let first = segment.header.first;
                    let begins = !table.is_empty()
                        && starts_segment(entry.kind, &entry.payload, first, self.trim_position);
                    grown || begins || (table.is_empty() && table.next_index() != entry.id.index)
                }
                _ => true,
            };
            if full {
                if !records.is_empty() {
                    jobs.push(self.append_job(std::mem::take(&mut records), None));
                }
                jobs.push(self.roll(&entry, framed));
            }
            let record = Record {
                kind: entry.kind,
                id: entry.id,
                prev_term: self.last.map_or(0, |last| last.term),
                position: self.end,
                payload: entry.payload,
            };
            if let Some(table) = &mut self.active {
                table.push(&record);
            }
            self.end = record.end();
            self.last = Some(record.id);
            self.cache.push(record.clone());
            records.push(record);
        }
        jobs.push(self.append_job(records, Some(done)));
        self.assert_order();
        self.cache.evict(self.cache_bytes, self.written);
        Ok(jobs)
    }

    fn check_append(&self, entries: &[NewEntry]) -> Result<(), io::Error> {
        let mut before = self.last;
        for entry in entries {
            if entry.payload.len() > MAX_PAYLOAD as usize {
                let len = entry.payload.len();
                return Err(invalid(format!(
                    "entry {} has {len} bytes, more than {MAX_PAYLOAD}",
                    entry.id
                )));
            }
            if let Some(before) = before
                && (entry.id.index != before.index + 1 || entry.id.term < before.term)
            {
                return Err(invalid(format!(
                    "entry {} cannot follow {before}",
                    entry.id
                )));
            }
            before = Some(entry.id);
        }
        Ok(())
    }

    fn append_job(&self, records: Vec<Record>, done: Option<Done>) -> Job {
        Job::Append {
            records,
            generation: self.generation,
            done,
        }
    }

    fn roll(&mut self, entry: &NewEntry, framed: u64) -> Job {
        let header = Header {
            group: self.group,
            first: self.end,
            first_index: entry.id.index,
            prev: self.last,
            capacity: self.segment_bytes.max(framed),
        };
        let segment = Arc::new(Segment::new(&self.dir, header));
        let mut sealed = None;
        if let (Some(table), Some(full)) = (self.active.take(), self.segments.last()) {
            let full = full.clone();
            if table.is_empty() {
                // An empty segment exists only at the start of a log, and is replaced.
                self.segments.pop();
            } else {
                let table = Arc::new(table);
                *full.pinned.lock() = Some(table.clone());
                sealed = Some((full, table));
            }
        }
        self.active = Some(Table::empty(&header));
        self.segments.push(segment.clone());
        Job::Roll { segment, sealed }
    }

    /// Removes every entry after index `keep`, or all entries if `keep` is `None`.
    ///
    /// If `keep` is in a sealed segment, `table` must be that segment's entry table.
    pub fn truncate_after(
        &mut self,
        keep: Option<u64>,
        table: Option<Table>,
        done: Done,
    ) -> io::Result<Job> {
        let purged = self.purged.map(|purged| purged.id);
        if keep < purged.map(|id| id.index) {
            let text = format!("cannot truncate after {keep:?}: purged up to {purged:?}");
            return Err(invalid(text));
        }
        if keep >= self.last.map(|last| last.index) {
            return Ok(Job::Barrier { done });
        }
        self.generation += 1;
        let kept = keep.and_then(|keep| self.segment_of_index(keep));
        let dropped = self.segments.split_off(kept.map_or(0, |at| at + 1));
        self.open_files.close(&dropped);
        match (keep, self.segments.last()) {
            (Some(keep), Some(_)) => {
                let mut table = table
                    .or_else(|| self.active.take())
                    .expect("the last segment has a table");
                table.truncate_after(keep);
                self.end = table.end;
                self.last = table.last();
                self.active = Some(table);
            }
            _ => {
                let first = dropped.first().map(|segment| segment.header);
                self.end = first.map_or(self.end, |header| header.first);
                self.last = first.and_then(|header| header.prev).or(purged);
                self.active = None;
            }
        }
        self.cache.truncate_from(keep.map_or(0, |keep| keep + 1));
        self.tables.retain(|table| table.end <= self.end);
        self.written = self.written.min(self.end);
        if self.durable_end > self.end {
            self.durable_end = self.end;
            self.durable = self.last;
        }
        self.assert_order();
        let keep = self.segments.last().cloned();
        let what = Truncation {
            keep,
            dropped,
            end: self.end,
            last: self.last,
            generation: self.generation,
        };
        Ok(Job::Truncate { what, done })
    }

    /// Purges all entries up to and including `upto`. If `upto` is beyond the last entry, the log
    /// continues after `upto` at position `end`, which defaults to the current end.
    pub fn purge(&mut self, upto: EntryId, end: Option<Position>, done: Done) -> Job {
        if self
            .purged
            .is_some_and(|purged| purged.id.index >= upto.index)
        {
            return Job::Barrier { done };
        }
        let all = self.last.is_none_or(|last| last.index < upto.index);
        let dropped: Vec<Arc<Segment>> = if all {
            self.generation += 1;
            self.cache.clear();
            self.tables.clear();
            self.active = None;
            self.end = end.unwrap_or(self.end);
            self.last = Some(upto);
            self.written = self.end;
            self.durable = Some(upto);
            self.durable_end = self.end;
            std::mem::take(&mut self.segments)
        } else {
            let keep = self
                .segments
                .windows(2)
                .take_while(|pair| pair[1].header.first_index <= upto.index + 1)
                .count();
            self.segments.drain(..keep).collect()
        };
        self.open_files.close(&dropped);
        let purged = Purged {
            id: upto,
            end: self
                .segments
                .first()
                .map_or(self.end, |first| first.header.first),
        };
        self.purged = Some(purged);
        self.assert_order();
        Job::Purge {
            purged,
            dropped,
            new_generation: all.then_some(self.generation),
            done,
        }
    }

    /// Records that the writer has written up to `end` and, if `durable` is set, fsynced it.
    pub fn progress(
        &mut self,
        generation: u64,
        last: Option<EntryId>,
        end: Position,
        durable: bool,
    ) {
        if generation != self.generation {
            return;
        }
        self.written = self.written.max(end);
        if durable && end >= self.durable_end {
            self.durable_end = end;
            self.durable = last;
        }
        self.assert_order();
        self.cache.evict(self.cache_bytes, self.written);
    }
}
