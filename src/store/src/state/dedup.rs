//! Deduplication of producer retries.
//!
//! 1. A send that asks for deduplication has a key. A gRPC send brings its idempotency key. With
//!    `brokerDeduplication`, apply hashes the topic, and each message's `UNIQ_KEY` and body. Apply
//!    adds the topic's incarnation to both kinds of key.
//! 2. If the key is in the window, apply stores nothing and returns the offsets of the first copy.
//! 3. Otherwise apply stores the send and inserts the key. [`is_expired`] decides when a key is
//!    evicted.
//!
//! The window depends only on the entries and their timestamps, and is restored exactly. Every
//! replica therefore makes the same decision, also after a restart or a leader change. Eviction can
//! cause a duplicate but never a loss. The scheme assumes that two sends with equal keys are the
//! same send: a producer that deliberately repeats a `UNIQ_KEY` and body within the window has one
//! copy stored. The hashes are not cryptographic.

use std::collections::VecDeque;
use std::net::Ipv4Addr;

use hashbrown::HashTable;
use quorumlog_raft::Position;
use quorumlog_runtime::crc::crc32c;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

/// Time in milliseconds after which a key is evicted from the deduplication window.
const WINDOW_MS: i64 = 60_000;
/// Number of keys above which the window shrinks to [`BUSY_WINDOW_MS`].
const BUSY_KEYS: usize = 131_072;
/// The length of the window under load, in milliseconds. It covers three attempts of 3 s each.
const BUSY_WINDOW_MS: i64 = 10_000;
/// Maximum number of keys, which is [`BUSY_WINDOW_MS`] at 100,000 sends per second.
const KEYS_MAX: usize = 1_000_000;
/// Maximum time in milliseconds by which one log entry advances the deduplication window's clock.
/// Log time can continue through an outage, after which clients are still retrying.
const STEP_MS: i64 = 15_000;

/// Deduplication key of a send: a 128-bit hash of the topic, its incarnation, and each message's
/// `UNIQ_KEY` and body, in order. The key covers all messages, because a client may send a message
/// again in a different batch with the same `UNIQ_KEY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key([u64; 2]);

impl Key {
    /// Returns the key of a send that brings an idempotency key. `incarnation` is that of the
    /// destination topic, or `None` if that topic does not exist.
    pub(crate) fn given(bytes: [u8; 16], incarnation: Option<u64>) -> Key {
        KeyHasher(xxh3_128_with_seed(&bytes, incarnation.unwrap_or(u64::MAX))).finish()
    }
}

/// Returns whether the oldest key, of age `age_ms`, leaves a window of `keys` keys.
fn is_expired(age_ms: i64, keys: usize) -> bool {
    age_ms > WINDOW_MS || (keys > BUSY_KEYS && age_ms > BUSY_WINDOW_MS) || keys > KEYS_MAX
}

/// Computes a [`Key`] incrementally, one message at a time.
pub(crate) struct KeyHasher(u128);

impl KeyHasher {
    /// Starts the deduplication key of a send. `incarnation` distinguishes the topic from a deleted
    /// topic of the same name.
    pub(crate) fn send_to(topic: &str, incarnation: u64) -> KeyHasher {
        KeyHasher(xxh3_128_with_seed(topic.as_bytes(), incarnation))
    }

    /// Adds one message to the key.
    ///
    /// `sender` is the client's address, and is used only for ids from the Go client (see
    /// [`is_from_go_client`]). `body_crc` is the record's 31-bit CRC. That is too short for a
    /// client that reuses one id with thousands of bodies, so the body's CRC32C is included too.
    pub(crate) fn with(
        self,
        unique_key: &str,
        body_crc: u32,
        body: &[u8],
        sender: Ipv4Addr,
    ) -> KeyHasher {
        let sender = is_from_go_client(unique_key).then(|| sender.to_bits());
        let rest = u128::from(body_crc) << 64
            | u128::from(crc32c(body)) << 32
            | u128::from(sender.unwrap_or(0));
        let parts = [self.0, xxh3_128(unique_key.as_bytes()), rest];
        KeyHasher(xxh3_128(parts.map(u128::to_le_bytes).as_flattened()))
    }

    pub(crate) fn finish(self) -> Key {
        Key([self.0 as u64, (self.0 >> 64) as u64])
    }
}

/// Returns whether the Go client generated a `UNIQ_KEY`.
///
/// An id consists of the local IP address, the process id, four random bytes, a timestamp and a
/// counter, in hex. The Go client leaves the random bytes zero, so containers on different machines
/// can generate the same id.
fn is_from_go_client(unique_key: &str) -> bool {
    unique_key.len() == 32 && unique_key.get(12..20) == Some("00000000")
}

/// The location of the first message of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredAt {
    pub queue: i32,
    pub queue_offset: i64,
    pub position: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    key: Key,
    /// The time in milliseconds on the deduplication window's clock at which the key was added.
    at_ms: i64,
    place: StoredAt,
}

/// A key with its time and place, as six little-endian words. See `docs/internals/format.md`.
pub(crate) type EncodedSlot = [u8; 48];

impl Slot {
    fn encode(&self) -> EncodedSlot {
        let Slot { key, at_ms, place } = *self;
        let (offset, queue) = (place.queue_offset as u64, place.queue as u64);
        let words = [
            key.0[0],
            key.0[1],
            at_ms as u64,
            offset,
            place.position,
            queue,
        ];
        let mut bytes = [0; 48];
        bytes.copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
        bytes
    }

    fn decode(bytes: &EncodedSlot) -> Slot {
        let word = |index: usize| u64::from_le_bytes(bytes.as_chunks().0[index]);
        Slot {
            key: Key([word(0), word(1)]),
            at_ms: word(2) as i64,
            place: StoredAt {
                queue: word(5) as i32,
                queue_offset: word(3) as i64,
                position: word(4),
            },
        }
    }
}

/// Returns the log position of the message that added a slot.
pub(crate) fn position_of(slot: &EncodedSlot) -> Position {
    Slot::decode(slot).place.position
}

/// A window without its keys. Keys enter and leave in log order, so the window has exactly the
/// keys of the sends from the position `oldest` on.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct WindowBounds {
    clock_ms: i64,
    seen_ms: i64,
    pub keys: usize,
    pub oldest: Position,
}

/// The keys of recent sends, in insertion order. Each key takes about 60 bytes.
#[derive(Default)]
pub(crate) struct Window {
    slots: VecDeque<Slot>,
    /// The sequence number of the first slot. Sequence numbers wrap around.
    oldest: u32,
    /// The deduplication window's monotonic clock in milliseconds, which advances by at most
    /// [`STEP_MS`] per entry.
    clock_ms: i64,
    /// The log time, in milliseconds, at the last call of [`Window::advance`].
    seen_ms: i64,
    /// The sequence number of each key.
    by_key: HashTable<u32>,
}

impl Window {
    /// Panics unless the newest `rows` keys can be found, and precede the position `applied`.
    pub(crate) fn check_invariants(&self, applied: Position, rows: usize) {
        assert_eq!(self.by_key.len(), self.slots.len(), "wrong number of keys");
        for Slot { key, place, .. } in self.slots.iter().rev().take(rows) {
            assert_eq!(self.find(key), Some(*place), "wrong place of {key:?}");
            assert!(place.position < applied, "{place:?} is after {applied}");
        }
    }

    pub(crate) fn find(&self, key: &Key) -> Option<StoredAt> {
        let slot = |number: &u32| &self.slots[number.wrapping_sub(self.oldest) as usize];
        let number = self
            .by_key
            .find(key.0[0], |number| slot(number).key == *key)?;
        Some(slot(number).place)
    }

    /// Advances the window's clock with log time, and evicts expired keys.
    pub(crate) fn advance(&mut self, now_ms: i64) {
        self.clock_ms += now_ms.saturating_sub(self.seen_ms).min(STEP_MS);
        self.seen_ms = now_ms;
        self.evict();
        if self.slots.capacity() > BUSY_KEYS.max(4 * self.slots.len()) {
            self.slots.shrink_to_fit();
            self.by_key.shrink_to_fit(hasher(&self.slots, self.oldest));
        }
    }

    /// Inserts a key that is not in the deduplication window yet.
    pub(crate) fn insert(&mut self, key: Key, place: StoredAt) {
        self.push(Slot {
            key,
            at_ms: self.clock_ms,
            place,
        });
        self.evict();
    }

    fn push(&mut self, slot: Slot) {
        debug_assert!(
            self.slots
                .back()
                .is_none_or(|last| last.place.position <= slot.place.position),
            "keys enter the window in log order"
        );
        let number = self.oldest.wrapping_add(self.slots.len() as u32);
        self.slots.push_back(slot);
        self.by_key
            .insert_unique(slot.key.0[0], number, hasher(&self.slots, self.oldest));
    }

    fn evict(&mut self) {
        while let Some(slot) = self.slots.front()
            && is_expired(self.clock_ms - slot.at_ms, self.slots.len())
        {
            if let Ok(found) = self
                .by_key
                .find_entry(slot.key.0[0], |number| *number == self.oldest)
            {
                found.remove();
            }
            self.slots.pop_front();
            self.oldest = self.oldest.wrapping_add(1);
        }
    }

    pub(crate) fn bounds(&self) -> WindowBounds {
        WindowBounds {
            clock_ms: self.clock_ms,
            seen_ms: self.seen_ms,
            keys: self.slots.len(),
            oldest: self.slots.front().map_or(0, |slot| slot.place.position),
        }
    }

    /// Encodes the slots of the sends at or after the log position `from`, oldest first.
    pub(crate) fn slots_from(&self, from: Position) -> Vec<EncodedSlot> {
        let first = self
            .slots
            .partition_point(|slot| slot.place.position < from);
        self.slots.range(first..).map(Slot::encode).collect()
    }

    /// Restores a window. Returns `None` if the number of slots differs from that in `bounds`.
    pub(crate) fn restore(bounds: WindowBounds, slots: &[EncodedSlot]) -> Option<Window> {
        let mut window = Window {
            clock_ms: bounds.clock_ms,
            seen_ms: bounds.seen_ms,
            ..Window::default()
        };
        slots
            .iter()
            .for_each(|slot| window.push(Slot::decode(slot)));
        (slots.len() == bounds.keys).then_some(window)
    }
}

/// Returns the function that maps a sequence number to the hash of its key.
fn hasher(slots: &VecDeque<Slot>, oldest: u32) -> impl Fn(&u32) -> u64 {
    move |number| slots[number.wrapping_sub(oldest) as usize].key.0[0]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Key {
        let unique_key = format!("{number:032X}");
        KeyHasher::send_to("orders", 1)
            .with(&unique_key, 7, b"", Ipv4Addr::LOCALHOST)
            .finish()
    }

    fn place(number: u64) -> StoredAt {
        StoredAt {
            queue: number as i32 % 8,
            queue_offset: number as i64,
            position: number * 100,
        }
    }

    /// Files contain keys, so a different value requires a new checkpoint version.
    #[test]
    fn key_values_are_stable() {
        assert_eq!(key(1), Key([0x48DF53CDCE689511, 0xD33FAB170EBE354D]));
    }

    #[test]
    fn a_key_is_found_until_it_is_a_minute_old() {
        let mut window = Window::default();
        window.advance(1_000);
        window.insert(key(1), place(1));
        pass(&mut window, 1_000, 61_000);
        assert_eq!(window.find(&key(1)), Some(place(1)));
        window.advance(61_001);
        assert_eq!(window.find(&key(1)), None);
        assert_eq!(window.slots.len(), 0);
    }

    /// Advances the window from `from` to `to` in steps that are not capped.
    fn pass(window: &mut Window, from: i64, to: i64) {
        let mut now = from;
        while now < to {
            now = to.min(now + STEP_MS);
            window.advance(now);
        }
    }

    #[test]
    fn time_does_not_run_backwards() {
        let mut window = Window::default();
        window.advance(100_000);
        window.insert(key(1), place(1));
        // Concurrent writes may be stored out of timestamp order.
        for _ in 0..100 {
            window.advance(99_990);
            window.advance(100_000);
        }
        window.insert(key(2), place(2));
        pass(&mut window, 100_000, 160_000);
        assert_eq!(window.find(&key(2)), Some(place(2)));
        window.advance(160_001);
        assert_eq!(window.find(&key(2)), None);
    }

    #[test]
    fn a_clock_jump_does_not_evict_recent_keys() {
        const DAY_MS: i64 = 86_400_000;
        let mut window = Window::default();
        window.advance(10 * DAY_MS);
        window.insert(key(1), place(1));
        // All nodes restart with clocks that are far ahead, and clients keep retrying.
        let there = 11 * DAY_MS;
        pass(&mut window, there, there + 40_000);
        assert_eq!(window.find(&key(1)), Some(place(1)));
        // The key still expires.
        pass(&mut window, there + 40_000, there + 80_000);
        assert_eq!(window.find(&key(1)), None);
    }

    #[test]
    fn the_window_shrinks_under_load_but_covers_the_default_retries() {
        for (age_ms, keys, expected) in [
            (60_000, BUSY_KEYS, false),
            (60_001, 1, true),
            (10_000, KEYS_MAX, false),
            (10_001, BUSY_KEYS + 1, true),
            (0, KEYS_MAX + 1, true),
        ] {
            assert_eq!(
                is_expired(age_ms, keys),
                expected,
                "{age_ms} ms, {keys} keys"
            );
        }
        let mut window = Window {
            oldest: u32::MAX - 5,
            ..Window::default()
        };
        let count = BUSY_KEYS as u64 + 10;
        (0..count).for_each(|number| window.insert(key(number), place(number)));
        window.advance(10_000);
        assert_eq!(window.find(&key(0)), Some(place(0)));
        window.advance(10_001);
        assert_eq!(window.find(&key(9)), None);
        for number in [10, 11, 77_777, count - 1] {
            assert_eq!(window.find(&key(number)), Some(place(number)));
        }
        pass(&mut window, 10_001, 61_000);
        assert_eq!(window.slots.capacity(), 0, "the memory is released");
    }

    #[test]
    fn a_window_round_trips_after_evictions() {
        let mut window = Window::default();
        for number in 0..BUSY_KEYS as u64 + 1_000 {
            window.advance(number as i64 / 4);
            window.insert(key(number), place(number));
        }
        let (bounds, slots) = (window.bounds(), window.slots_from(0));
        let mut back = Window::restore(bounds, &slots).unwrap();
        assert!(slots == back.slots_from(0));
        for window in [&mut window, &mut back] {
            pass(window, 33_017, 60_300);
            assert_eq!(window.find(&key(1_199)), None);
            assert_eq!(window.find(&key(1_200)), Some(place(1_200)));
            window.insert(key(5), place(1 << 20));
            assert_eq!(window.find(&key(5)), Some(place(1 << 20)));
        }
        assert!(Window::restore(bounds, &slots[1..]).is_none());
    }

    #[test]
    fn the_key_depends_on_topic_incarnation_and_every_message() {
        let key = |topic, incarnation, messages: &[(&str, u32)]| {
            let begun = KeyHasher::send_to(topic, incarnation);
            let with = |key: KeyHasher, &(unique_key, crc): &(&str, u32)| {
                key.with(unique_key, crc, b"", Ipv4Addr::LOCALHOST)
            };
            messages.iter().fold(begun, with).finish()
        };
        let keys = [
            key("orders", 1, &[("K", 7)]),
            key("order", 1, &[("K", 7)]),
            key("orders", 2, &[("K", 7)]),
            key("orders", 1, &[("L", 7)]),
            key("orders", 1, &[("K", 8)]),
            key("orders", 1, &[("K", 7), ("L", 7)]),
            key("orders", 1, &[("L", 7), ("K", 7)]),
            key("orders", 1, &[("K", 7), ("L", 8)]),
            key("orders", 1, &[("K", 7), ("L", 7), ("M", 7)]),
        ];
        for (number, one) in keys.iter().enumerate() {
            for other in &keys[..number] {
                assert_ne!(one, other, "key {number}");
            }
        }
    }
}
