//! Entries of the key index, and the search criteria of a lookup by key.
//!
//! The index stores only hashes. A lookup must read each candidate message to confirm the match.

use std::ops::RangeInclusive;

use quorumlog_raft::Position;
use quorumlog_runtime::crc::crc32c;

/// Mask of the topic's half of a hash. Ignoring this half searches for a key in all topics.
const TOPIC_BITS: u64 = 0xFFFF_FFFF;
/// The kind of key by which a message is looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// The message's `UNIQ_KEY`, or one word of its `KEYS` property.
    Key,
    /// The message's `UNIQ_KEY`. It is always indexed, so the lookup skips the overflow key.
    UniqueKey,
    /// The message's tag.
    Tag,
}

/// Overflow key, which is indexed in place of the keys beyond the limit per message. A lookup by
/// [`KeyKind::Key`] also searches for the overflow key. No real key is empty.
pub(crate) const OVERFLOW_KEY: &str = "";

/// Index entry for one key of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyItem {
    pub hash: u64,
    /// The low 32 bits of the message's position. They suffice because a segment is below 4 GiB.
    pub position: u32,
    /// Store time of the message, in Unix seconds.
    pub stored_s: u32,
}

impl KeyItem {
    pub(crate) fn position_in(&self, segment: Position) -> Position {
        segment + u64::from(self.position.wrapping_sub(segment as u32))
    }
}

/// Returns the key's CRC32C in the high half and the topic's CRC32C in the low half. The low half
/// is inverted for a tag.
pub(crate) fn hash(topic: TopicBits, kind: KeyKind, key: &str) -> u64 {
    match kind {
        KeyKind::Key | KeyKind::UniqueKey => key_hash(key) | topic.0,
        KeyKind::Tag => key_hash(key) | (topic.0 ^ TOPIC_BITS),
    }
}

fn key_hash(key: &str) -> u64 {
    u64::from(crc32c(key.as_bytes())) << 32
}

/// The low half of the key hashes of one topic.
#[derive(Clone, Copy)]
pub(crate) struct TopicBits(u64);

impl TopicBits {
    pub(crate) fn of(topic: &str) -> TopicBits {
        TopicBits(u64::from(crc32c(topic.as_bytes())))
    }
}

/// The hashes and the store time range that a lookup searches for.
#[derive(Clone, Debug)]
pub(crate) struct WantedKeys {
    /// Hash ranges of the requested key and, if it may stand for that key, of the overflow key.
    pub hashes: Vec<RangeInclusive<u64>>,
    pub stored_s: RangeInclusive<u32>,
}

impl WantedKeys {
    /// Creates the criteria. If `topic` is `None`, they match the key in every topic.
    pub(crate) fn new(
        topic: Option<&str>,
        kind: KeyKind,
        key: &str,
        stored_ms: &RangeInclusive<i64>,
    ) -> WantedKeys {
        let seconds = |ms: i64| (ms / 1000).clamp(0, i64::from(u32::MAX)) as u32;
        let hashes = |key| match topic {
            Some(topic) => {
                let hash = hash(TopicBits::of(topic), kind, key);
                hash..=hash
            }
            None => key_hash(key)..=key_hash(key) | TOPIC_BITS,
        };
        let overflow = (kind == KeyKind::Key).then_some(OVERFLOW_KEY);
        WantedKeys {
            hashes: std::iter::once(key).chain(overflow).map(hashes).collect(),
            stored_s: seconds(*stored_ms.start())..=seconds(*stored_ms.end()),
        }
    }

    /// Returns whether keys with this range of store times can match.
    pub(crate) fn overlaps(&self, stored_s: &RangeInclusive<u32>) -> bool {
        self.stored_s.start() <= stored_s.end() && stored_s.start() <= self.stored_s.end()
    }

    pub(crate) fn include(&self, item: &KeyItem) -> bool {
        let mut hashes = self.hashes.iter();
        hashes.any(|range| range.contains(&item.hash)) && self.stored_s.contains(&item.stored_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_matches_with_and_without_its_topic() {
        let item = KeyItem {
            hash: hash(TopicBits::of("orders"), KeyKind::Key, "k1"),
            position: 7,
            stored_s: 20,
        };
        let wanted = |topic, key, stored_ms| {
            WantedKeys::new(topic, KeyKind::Key, key, &stored_ms).include(&item)
        };
        assert!(wanted(Some("orders"), "k1", i64::MIN..=i64::MAX));
        assert!(wanted(None, "k1", 20_999..=20_999));
        assert!(!wanted(Some("others"), "k1", 0..=i64::MAX));
        assert!(!wanted(None, "k2", 0..=i64::MAX));
        assert!(!wanted(None, "k1", 21_000..=i64::MAX));
        assert!(!wanted(None, "k1", 0..=19_999));
        let tag = WantedKeys::new(Some("orders"), KeyKind::Tag, "k1", &(0..=i64::MAX));
        assert!(!tag.include(&item));
    }

    #[test]
    fn a_position_is_reconstructed_from_its_segment() {
        for segment in [0, 5, (7 << 32) - 10] {
            for position in [segment, segment + 9, segment + (2 << 30)] {
                let item = KeyItem {
                    hash: 0,
                    position: position as u32,
                    stored_s: 0,
                };
                assert_eq!(item.position_in(segment), position);
            }
        }
    }
}
