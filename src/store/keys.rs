//! Where messages are by their keys: those of the active segment here, those of a sealed one in its index file.

use std::sync::Arc;

use quorumlog_raft::Position;
use quorumlog_raft::env::Files;

use super::index_file::{IndexError, IndexFile};
use super::key_item::{FURTHER_KEYS, KeyItem, KeyKind, TopicBits, WantedKeys, hash};
use crate::protocol::message::{HotProperties, Record};

/// Keys of one message that are kept each by itself: else a few bytes of it would take many times as much memory.
const KEYS_MAX: usize = 16;
/// Keys are gathered in chunks of about this many, so that a look-up holds the state's lock for a moment only.
const CHUNK_KEYS: usize = 16 * 1024;

/// In the order of the log.
type Chunks = Vec<Arc<Vec<KeyItem>>>;

/// The keys of one segment.
#[derive(Clone)]
pub(super) enum SegmentKeys {
    /// The index file is not written yet.
    Memory(Position, Chunks),
    File(Arc<IndexFile>),
}

impl SegmentKeys {
    pub(super) fn segment(&self) -> Position {
        match self {
            SegmentKeys::Memory(segment, _) => *segment,
            SegmentKeys::File(file) => file.segment,
        }
    }

    /// The places of the newest wanted keys, newest first, and whether that are all: no more than `limit` keys are
    /// looked at. May wait for the disk.
    pub(super) fn newest(
        &self,
        files: &dyn Files,
        wanted: &WantedKeys,
        limit: usize,
    ) -> Result<(Vec<Position>, bool), IndexError> {
        let segment = self.segment();
        let items: Vec<KeyItem> = match self {
            SegmentKeys::Memory(_, chunks) => {
                let newest_first = chunks.iter().rev().flat_map(|chunk| chunk.iter().rev());
                let hashes = wanted.hashes.iter();
                let found = hashes.flat_map(|hashes| {
                    let in_time = newest_first.clone().filter(|item| wanted.include(item));
                    in_time.filter(|item| hashes.contains(&item.hash)).copied()
                });
                found.take(limit).collect()
            }
            SegmentKeys::File(file) => file.newest_keys(files, wanted, limit)?,
        };
        let mut positions: Vec<_> = items.iter().map(|item| item.position_in(segment)).collect();
        positions.sort_unstable_by(|a, b| b.cmp(a));
        positions.dedup();
        Ok((positions, items.len() < limit))
    }
}

#[derive(Default)]
pub(super) struct Keys {
    /// Of sealed segments, oldest first. Shared with look-ups: there may be thousands.
    sealed: Arc<Vec<SegmentKeys>>,
    /// Of the active segment: full chunks, and the one that grows.
    full: Chunks,
    last: Vec<KeyItem>,
    /// Keys in `last` before the newest unit.
    before_unit: usize,
}

impl Keys {
    pub(super) fn begin_unit(&mut self) {
        if self.last.len() >= CHUNK_KEYS {
            self.close_chunk();
        }
        self.before_unit = self.last.len();
    }

    /// The newest unit gets no places of its own.
    pub(super) fn forget_unit(&mut self) {
        self.last.truncate(self.before_unit);
    }

    /// Adds the keys of a message with these properties. One that waits for its time is found under the topic that it
    /// is for.
    pub(super) fn add(&mut self, record: &Record<'_>, hot: &HotProperties<'_>, position: Position) {
        let topic = TopicBits::of(record.real_topic());
        let mut push = |kind, key| {
            self.last.push(KeyItem {
                hash: hash(topic, kind, key),
                position: position as u32,
                stored_s: (record.store_ms() / 1000) as u32,
            });
        };
        for (number, key) in hot.all_keys().take(KEYS_MAX + 1).enumerate() {
            let further = number == KEYS_MAX;
            push(KeyKind::Key, if further { FURTHER_KEYS } else { key });
        }
        if let Some(tag) = hot.tags {
            push(KeyKind::Tag, tag);
        }
    }

    fn close_chunk(&mut self) {
        let next = Vec::with_capacity(CHUNK_KEYS + CHUNK_KEYS / 8);
        self.full
            .push(Arc::new(std::mem::replace(&mut self.last, next)));
    }

    /// Closes the active segment, which starts at `segment`; its keys.
    pub(super) fn seal(&mut self, segment: Position) -> Chunks {
        self.close_chunk();
        let chunks = std::mem::take(&mut self.full);
        let keys = SegmentKeys::Memory(segment, chunks.clone());
        Arc::make_mut(&mut self.sealed).push(keys);
        chunks
    }

    /// The keys of a sealed segment are in its file.
    pub(super) fn install(&mut self, file: &Arc<IndexFile>) {
        let keys = SegmentKeys::File(file.clone());
        let sealed = Arc::make_mut(&mut self.sealed);
        match sealed.binary_search_by_key(&file.segment, SegmentKeys::segment) {
            Ok(at) => sealed[at] = keys,
            Err(at) => sealed.insert(at, keys),
        }
    }

    pub(super) fn forget_sealed(&mut self) {
        self.sealed = Arc::default();
    }

    /// Where to look: the active segment, which starts at `active`, and the sealed ones, oldest first. Of the chunk that
    /// still grows only what is wanted.
    pub(super) fn places(
        &self,
        wanted: &WantedKeys,
        active: Position,
    ) -> (SegmentKeys, Arc<Vec<SegmentKeys>>) {
        let growing = self.last.iter().filter(|item| wanted.include(item));
        let mut chunks = self.full.clone();
        chunks.push(Arc::new(growing.copied().collect()));
        (SegmentKeys::Memory(active, chunks), self.sealed.clone())
    }
}
