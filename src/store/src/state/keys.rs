//! In-memory key index of the active segment. The keys of sealed segments are in index files.

use std::sync::Arc;

use quorumlog_protocol::message::{HotProperties, Record};
use quorumlog_raft::Position;

use crate::index::key_item::{KeyItem, KeyKind, OVERFLOW_KEY, TopicBits, WantedKeys, hash};

/// Maximum number of keys indexed per message. Without a limit, a few bytes of properties could
/// take many times their size in memory.
const KEYS_MAX: usize = 16;
/// Approximate number of keys per chunk. Full chunks are shared with readers, so a lookup holds the
/// state lock only briefly.
const CHUNK_KEYS: usize = 16 * 1024;

/// Chunks of keys, in log order.
type Chunks = Vec<Arc<Vec<KeyItem>>>;

/// Returns up to `limit` matching keys, the newest first for each hash range.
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
    /// The chunks of message keys that are full. New keys go into the current chunk, `last`.
    full: Chunks,
    last: Vec<KeyItem>,
    /// Number of keys in the current chunk before the current operation.
    before_operation: usize,
}

impl Keys {
    pub(crate) fn begin_operation(&mut self) {
        if self.last.len() >= CHUNK_KEYS {
            self.close_chunk();
        }
        self.before_operation = self.last.len();
    }

    /// Removes the keys of the current operation, which is a duplicate.
    pub(crate) fn discard_operation(&mut self) {
        self.last.truncate(self.before_operation);
    }

    /// Indexes the keys and the tag of a message. A pending message is indexed under its
    /// destination topic.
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
            push(KeyKind::Key, if further { OVERFLOW_KEY } else { key });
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

    /// Removes and returns all keys, when the active segment is sealed.
    pub(crate) fn seal(&mut self) -> Chunks {
        self.close_chunk();
        std::mem::take(&mut self.full)
    }

    /// Returns the chunks to search: all full chunks, and the matching keys of the current chunk.
    pub(crate) fn chunks(&self, wanted: &WantedKeys) -> Chunks {
        let growing = self.last.iter().filter(|item| wanted.include(item));
        let mut chunks = self.full.clone();
        chunks.push(Arc::new(growing.copied().collect()));
        chunks
    }
}
