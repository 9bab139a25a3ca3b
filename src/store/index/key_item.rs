//! One key of one message, and what a look-up by key looks for.
//!
//! A hash only says where to look: whoever follows it reads the message.

use std::ops::RangeInclusive;

use quorumlog_raft::Position;

/// The lower half of a hash is the topic's, so that a key can be looked for in all topics, too.
const TOPIC_BITS: u64 = 0xFFFF_FFFF;
/// What a message can be found by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// Its unique id, or one word of `KEYS`.
    Key,
    /// Its tag.
    Tag,
}

/// Stands for the further keys of a message that has very many. No key is empty.
pub(crate) const FURTHER_KEYS: &str = "";

/// One key of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyItem {
    pub hash: u64,
    /// The lower half of the message's position: a segment is shorter than 4 GiB.
    pub position: u32,
    /// When the message was stored, seconds since the epoch.
    pub stored_s: u32,
}

impl KeyItem {
    pub(crate) fn position_in(&self, segment: Position) -> Position {
        segment + u64::from(self.position.wrapping_sub(segment as u32))
    }
}

/// CRC32C of the key, then that of the topic: inverted for a tag.
pub(crate) fn hash(topic: TopicBits, kind: KeyKind, key: &str) -> u64 {
    match kind {
        KeyKind::Key => key_hash(key) | topic.0,
        KeyKind::Tag => key_hash(key) | (topic.0 ^ TOPIC_BITS),
    }
}

fn key_hash(key: &str) -> u64 {
    u64::from(crc32c::crc32c(key.as_bytes())) << 32
}

/// A topic's part of the hashes.
#[derive(Clone, Copy)]
pub(crate) struct TopicBits(u64);

impl TopicBits {
    pub(crate) fn of(topic: &str) -> TopicBits {
        TopicBits(u64::from(crc32c::crc32c(topic.as_bytes())))
    }
}

/// Keys to look for, and when their messages were stored.
#[derive(Clone, Debug)]
pub(crate) struct WantedKeys {
    /// That of the key, and that of messages with further ones.
    pub hashes: [RangeInclusive<u64>; 2],
    pub stored_s: RangeInclusive<u32>,
}

impl WantedKeys {
    /// In any topic if none is named.
    pub(crate) fn new(
        topic: Option<&str>,
        kind: KeyKind,
        key: &str,
        stored_ms: &RangeInclusive<i64>,
    ) -> WantedKeys {
        let seconds = |ms: i64| (ms / 1000).clamp(0, i64::from(u32::MAX)) as u32;
        WantedKeys {
            hashes: [key, FURTHER_KEYS].map(|key| match topic {
                Some(topic) => {
                    let hash = hash(TopicBits::of(topic), kind, key);
                    hash..=hash
                }
                None => key_hash(key)..=key_hash(key) | TOPIC_BITS,
            }),
            stored_s: seconds(*stored_ms.start())..=seconds(*stored_ms.end()),
        }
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
    fn a_key_is_found_in_its_topic_and_in_all() {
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
    fn a_position_is_told_by_its_segment() {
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
