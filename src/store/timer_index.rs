//! Timer messages in the order of their due times: those of the active segment here, those of a sealed one in its index file.
//!
//! So memory does not grow with their number, however their times are spread. Whether one still waits is `waiting`'s.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use quorumlog_raft::Position;
use quorumlog_raft::env::Files;

use super::index_file::{BLOCK_ITEMS, IndexError, IndexFile};
use super::queue_item::TimerItem;
use super::waiting::WaitingTimers;

#[derive(Default)]
pub(super) struct TimerIndex {
    pub active: BTreeSet<TimerItem>,
    /// By segment; only those that had a waiting timer at their end.
    pub sealed: BTreeMap<Position, Arc<SealedTimers>>,
}

/// The timers of a sealed segment, and how far this node has found them to be gone.
pub(super) struct SealedTimers {
    place: Place,
    /// No timer of a block before this one waits.
    first_block: AtomicUsize,
    /// No timer that waits is due before.
    first_due_ms: AtomicI64,
}

enum Place {
    /// The index file is not written yet.
    Memory(Arc<Vec<TimerItem>>),
    File(Arc<IndexFile>),
}

impl TimerIndex {
    /// Forgets the earliest timers of the active segment as far as they wait no more.
    pub(super) fn trim(&mut self, waiting: &WaitingTimers) {
        while let Some(first) = self.active.first()
            && !waiting.contains(first.offset)
        {
            self.active.pop_first();
        }
    }

    /// Closes the active segment, which starts at `segment`; its timers that still wait, sorted.
    pub(super) fn seal(
        &mut self,
        segment: Position,
        waiting: &WaitingTimers,
    ) -> Arc<Vec<TimerItem>> {
        let active = std::mem::take(&mut self.active).into_iter();
        let timers: Arc<Vec<_>> = Arc::new(
            active
                .filter(|timer| waiting.contains(timer.offset))
                .collect(),
        );
        if !timers.is_empty() {
            self.put(segment, Place::Memory(timers.clone()));
        }
        timers
    }

    /// The timers of a sealed segment are in its file.
    pub(super) fn install(&mut self, file: &Arc<IndexFile>) {
        if file.timers > 0 {
            self.put(file.segment, Place::File(file.clone()));
        }
    }

    fn put(&mut self, segment: Position, place: Place) {
        let sealed = SealedTimers {
            place,
            first_block: AtomicUsize::new(0),
            first_due_ms: AtomicI64::new(i64::MIN),
        };
        self.sealed.insert(segment, Arc::new(sealed));
    }
}

impl SealedTimers {
    pub(super) fn may_be_due(&self, now_ms: i64) -> bool {
        self.first_due_ms.load(Ordering::Relaxed) < now_ms
    }

    /// The first `limit` timers whose time has passed, of those that `keep_waiting` leaves. May wait for the disk.
    pub(super) fn due(
        &self,
        files: &dyn Files,
        now_ms: i64,
        limit: usize,
        keep_waiting: impl Fn(&mut Vec<TimerItem>),
    ) -> Result<Vec<TimerItem>, IndexError> {
        let mut due = Vec::new();
        for number in self.first_block.load(Ordering::Relaxed).. {
            let mut block = self.block(files, number)?;
            let last_ms = block.last().map_or(i64::MAX, |last| last.due_ms);
            keep_waiting(&mut block);
            if due.is_empty() {
                let first_ms = block.first().map_or(last_ms, |first| first.due_ms);
                self.first_block.fetch_max(number, Ordering::Relaxed);
                self.first_due_ms.fetch_max(first_ms, Ordering::Relaxed);
            }
            due.extend(block.iter().take_while(|timer| timer.due_ms < now_ms));
            if last_ms >= now_ms || due.len() >= limit {
                break;
            }
        }
        due.truncate(limit);
        Ok(due)
    }

    /// Empty behind the last one.
    fn block(&self, files: &dyn Files, number: usize) -> Result<Vec<TimerItem>, IndexError> {
        match &self.place {
            Place::Memory(timers) => Ok(timers
                .chunks(BLOCK_ITEMS)
                .nth(number)
                .unwrap_or_default()
                .to_vec()),
            Place::File(file) => file.read_timers(files, number),
        }
    }
}
