//! The keys of the messages in the active segment. Those of a sealed one are in its index.

use std::sync::Arc;

use quorumlog_raft::Position;

use crate::protocol::message::{HotProperties, Record};
use crate::store::index::key_item::{FURTHER_KEYS, KeyItem, KeyKind, TopicBits, WantedKeys, hash};

/// Keys of one message that are kept each by itself: else a few bytes of it would take many times as much memory.
const KEYS_MAX: usize = 16;
/// Keys are gathered in chunks of about this many, so that a look-up holds the state's lock for a moment only.
const CHUNK_KEYS: usize = 16 * 1024;

/// In the order of the log.
type Chunks = Vec<Arc<Vec<KeyItem>>>;

/// The wanted keys, `limit` at most: the newest ones of a hash.
pub(crate) fn newest(chunks: &Chunks, wanted: &WantedKeys, limit: usize) -> Vec<KeyItem> {
    let newest_first = chunks.iter().rev().flat_map(|chunk| chunk.iter().rev());
    let found = wanted.hashes.iter().flat_map(|hashes| {
        let in_time = newest_first.clone().filter(|item| wanted.include(item));
        in_time.filter(|item| hashes.contains(&item.hash)).copied()
    });
    found.take(limit).collect()
}

#[derive(Default)]
pub(crate) struct Keys {
    /// Full chunks, and the one that grows.
    full: Chunks,
    last: Vec<KeyItem>,
    /// Keys in `last` before the newest unit.
    before_unit: usize,
}

impl Keys {
    pub(crate) fn begin_unit(&mut self) {
        if self.last.len() >= CHUNK_KEYS {
            self.close_chunk();
        }
        self.before_unit = self.last.len();
    }

    /// The newest unit gets no places of its own.
    pub(crate) fn forget_unit(&mut self) {
        self.last.truncate(self.before_unit);
    }

    /// Adds the keys of a message with these properties. One that waits for its time is found under the topic that it
    /// is for.
    pub(crate) fn add(&mut self, record: &Record<'_>, hot: &HotProperties<'_>, position: Position) {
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

    /// Closes the active segment; its keys.
    pub(crate) fn seal(&mut self) -> Chunks {
        self.close_chunk();
        std::mem::take(&mut self.full)
    }

    /// Where to look. Of the chunk that still grows only what is wanted.
    pub(crate) fn chunks(&self, wanted: &WantedKeys) -> Chunks {
        let growing = self.last.iter().filter(|item| wanted.include(item));
        let mut chunks = self.full.clone();
        chunks.push(Arc::new(growing.copied().collect()));
        chunks
    }
}
