//! The window of recent sends, which turns a producer's retry into the first one's places.
//!
//! Part of the replicated state: what it holds depends on the entries alone (their order and their own
//! store times), so every replica gives the same answer.

use std::net::Ipv4Addr;

use hashbrown::HashTable;
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

/// Keys held at most.
pub(crate) const WINDOW_KEYS: usize = 131_072;
/// A key is forgotten when messages this much younger have been stored.
pub(crate) const WINDOW_MS: i64 = 60_000;

/// Most that one entry moves the window's clock: after all nodes have restarted nobody knows how much time has passed, and
/// clients may still retry.
const STEP_MS: i64 = 15_000;

/// What a send is known by: 128 bits of its topic, the topic's incarnation, and the UNIQ_KEY, body and sender of
/// each of its messages in order. All of them: clients keep the key of a message that they send again in another
/// batch, and what came with it the first time says nothing of what comes with it now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key([u64; 2]);

/// A key in the making, message by message.
pub(crate) struct KeyOf(u128);

impl KeyOf {
    /// `incarnation` tells a topic from one of the same name that was deleted before.
    pub(crate) fn send_to(topic: &str, incarnation: u64) -> KeyOf {
        KeyOf(xxh3_128_with_seed(topic.as_bytes(), incarnation))
    }

    /// `sender` is the client's address as the broker saw it. It counts for keys of the Go client only, see
    /// [`is_of_go`]. `body_crc` is the record's own, of 31 bits: too few for a client that keeps the key and changes the
    /// body a thousand times a second, so another polynomial's counts, too.
    pub(crate) fn with(
        self,
        unique_key: &str,
        body_crc: u32,
        body: &[u8],
        sender: Ipv4Addr,
    ) -> KeyOf {
        let sender = is_of_go(unique_key).then(|| sender.to_bits());
        let rest = u128::from(body_crc) << 64
            | u128::from(crc32c::crc32c(body)) << 32
            | u128::from(sender.unwrap_or(0));
        let parts = [self.0, xxh3_128(unique_key.as_bytes()), rest];
        KeyOf(xxh3_128(parts.map(u128::to_le_bytes).as_flattened()))
    }

    pub(crate) fn finish(self) -> Key {
        Key([self.0 as u64, (self.0 >> 64) as u64])
    }
}

/// Was a UNIQ_KEY made by the Go client? In hex: the address that the process sees itself, its id, four bytes that tell
/// processes apart in Java's keys and are zero in Go's, the second, and a count. Two containers on two machines can
/// make the same.
fn is_of_go(unique_key: &str) -> bool {
    unique_key.len() == 32 && unique_key.get(12..20) == Some("00000000")
}

/// Where the first message of a send went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredAt {
    pub queue: i32,
    pub queue_offset: i64,
    pub position: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    key: Key,
    /// The window's clock when the key was added.
    at_ms: i64,
    place: StoredAt,
}

/// Bytes of one slot in a checkpoint, little endian.
const SLOT_BYTES: usize = 48;

/// At most 131,072 slots of 48 bytes and a table of 262,144 slot numbers with a control byte each:
/// 7.6 MiB when full, nearly nothing when new.
pub(crate) struct Window {
    /// A ring: the slot of sequence number n is n modulo [`WINDOW_KEYS`].
    slots: Vec<Slot>,
    oldest: u64,
    next: u64,
    /// Time in the window. Never runs backwards, and moves by at most [`STEP_MS`] at a time.
    clock_ms: i64,
    /// The state's clock, as told last.
    seen_ms: i64,
    by_key: HashTable<u32>,
}

impl Default for Window {
    fn default() -> Window {
        Window::new()
    }
}

impl Window {
    pub(crate) fn new() -> Window {
        Window {
            slots: Vec::new(),
            oldest: 0,
            next: 0,
            clock_ms: 0,
            seen_ms: 0,
            by_key: HashTable::new(),
        }
    }

    pub(crate) fn find(&self, key: &Key) -> Option<StoredAt> {
        let slot = self
            .by_key
            .find(key.0[0], |&slot| self.slots[slot as usize].key == *key)?;
        Some(self.slots[*slot as usize].place)
    }

    /// Moves on with the state's clock and forgets what is too old.
    pub(crate) fn advance(&mut self, now_ms: i64) {
        self.clock_ms += now_ms.saturating_sub(self.seen_ms).min(STEP_MS);
        self.seen_ms = now_ms;
        while self.oldest < self.next {
            let slot = &self.slots[Self::slot(self.oldest)];
            if self.clock_ms - slot.at_ms <= WINDOW_MS {
                break;
            }
            self.forget_oldest();
        }
    }

    /// Adds a key that [`Window::find`] did not find.
    pub(crate) fn insert(&mut self, key: Key, place: StoredAt) {
        if self.next - self.oldest == WINDOW_KEYS as u64 {
            self.forget_oldest();
        }
        let index = Self::slot(self.next);
        let slot = Slot {
            key,
            at_ms: self.clock_ms,
            place,
        };
        if index == self.slots.len() {
            self.slots.push(slot);
        } else {
            self.slots[index] = slot;
        }
        self.next += 1;
        let slots = &self.slots;
        self.by_key.insert_unique(key.0[0], index as u32, |&slot| {
            slots[slot as usize].key.0[0]
        });
    }

    fn forget_oldest(&mut self) {
        let index = Self::slot(self.oldest) as u32;
        let hash = self.slots[index as usize].key.0[0];
        if let Ok(found) = self.by_key.find_entry(hash, |&slot| slot == index) {
            found.remove();
        }
        self.oldest += 1;
    }

    fn slot(sequence: u64) -> usize {
        (sequence % WINDOW_KEYS as u64) as usize
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        (self.next - self.oldest) as usize
    }

    /// Clocks and slots, oldest first: the same bytes for the same contents, wherever the ring stands.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(16 + (self.next - self.oldest) as usize * SLOT_BYTES);
        out.extend_from_slice(&self.clock_ms.to_le_bytes());
        out.extend_from_slice(&self.seen_ms.to_le_bytes());
        for sequence in self.oldest..self.next {
            let slot = &self.slots[Self::slot(sequence)];
            out.extend_from_slice(&slot.key.0[0].to_le_bytes());
            out.extend_from_slice(&slot.key.0[1].to_le_bytes());
            out.extend_from_slice(&slot.at_ms.to_le_bytes());
            out.extend_from_slice(&slot.place.queue_offset.to_le_bytes());
            out.extend_from_slice(&slot.place.position.to_le_bytes());
            out.extend_from_slice(&i64::from(slot.place.queue).to_le_bytes());
        }
    }

    /// Reads what [`Window::encode`] wrote; `None` when it is not that.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Window> {
        let (clocks, slots) = bytes.split_at_checked(16)?;
        if slots.len() % SLOT_BYTES != 0 || slots.len() / SLOT_BYTES > WINDOW_KEYS {
            return None;
        }
        let word = |bytes: &[u8], index: usize| {
            let mut array = [0; 8];
            array.copy_from_slice(&bytes[index * 8..index * 8 + 8]);
            u64::from_le_bytes(array)
        };
        let mut window = Window::new();
        for slot in slots.chunks_exact(SLOT_BYTES) {
            window.clock_ms = word(slot, 2) as i64;
            let place = StoredAt {
                queue: word(slot, 5) as i32,
                queue_offset: word(slot, 3) as i64,
                position: word(slot, 4),
            };
            window.insert(Key([word(slot, 0), word(slot, 1)]), place);
        }
        window.clock_ms = word(clocks, 0) as i64;
        window.seen_ms = word(clocks, 1) as i64;
        Some(window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Key {
        let unique_key = format!("{number:032X}");
        KeyOf::send_to("orders", 1)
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

    /// Checkpoints contain keys, so a different value requires a new checkpoint version.
    #[test]
    fn key_values_are_stable() {
        assert_eq!(key(1), Key([0x48DF53CDCE689511, 0xD33FAB170EBE354D]));
    }

    #[test]
    fn a_key_is_found_until_it_is_a_minute_old() {
        let mut window = Window::new();
        window.advance(1_000);
        window.insert(key(1), place(1));
        pass(&mut window, 1_000, 61_000);
        assert_eq!(window.find(&key(1)), Some(place(1)));
        window.advance(61_001);
        assert_eq!(window.find(&key(1)), None);
        assert_eq!(window.len(), 0);
    }

    /// Messages of one clock, as often as the clock may step.
    fn pass(window: &mut Window, from: i64, to: i64) {
        let mut now = from;
        while now < to {
            now = to.min(now + STEP_MS);
            window.advance(now);
        }
    }

    #[test]
    fn time_does_not_run_backwards() {
        let mut window = Window::new();
        window.advance(100_000);
        window.insert(key(1), place(1));
        // Side by side, stored in another order.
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
    fn a_time_that_begins_anew_forgets_nothing_that_is_retried() {
        const DAY_MS: i64 = 86_400_000;
        let mut window = Window::new();
        window.advance(10 * DAY_MS);
        window.insert(key(1), place(1));
        // All nodes have restarted with clocks that are far ahead; clients retry for a while.
        let there = 11 * DAY_MS;
        pass(&mut window, there, there + 40_000);
        assert_eq!(window.find(&key(1)), Some(place(1)));
        // The window still ends.
        pass(&mut window, there + 40_000, there + 80_000);
        assert_eq!(window.find(&key(1)), None);
    }

    #[test]
    fn the_oldest_key_goes_when_the_window_is_full() {
        let mut window = Window::new();
        for number in 0..WINDOW_KEYS as u64 + 10 {
            window.insert(key(number), place(number));
        }
        assert_eq!(window.len(), WINDOW_KEYS);
        assert_eq!(window.find(&key(9)), None);
        for number in [10, 11, 77_777, WINDOW_KEYS as u64 + 9] {
            assert_eq!(window.find(&key(number)), Some(place(number)));
        }
    }

    #[test]
    fn a_window_comes_back_from_its_bytes_wherever_the_ring_stood() {
        let mut window = Window::new();
        for number in 0..WINDOW_KEYS as u64 + 1_000 {
            window.advance(number as i64 / 4);
            window.insert(key(number), place(number));
        }
        let mut bytes = Vec::new();
        window.encode(&mut bytes);
        let mut back = Window::decode(&bytes).unwrap();
        let mut again = Vec::new();
        back.encode(&mut again);
        assert!(bytes == again);
        for window in [&mut window, &mut back] {
            pass(window, 33_017, 60_300);
            assert_eq!(window.find(&key(1_199)), None);
            assert_eq!(window.find(&key(1_200)), Some(place(1_200)));
            window.insert(key(5), place(6));
            assert_eq!(window.find(&key(5)), Some(place(6)));
        }
        assert!(Window::decode(&bytes[..bytes.len() - 1]).is_none());
    }

    #[test]
    fn topic_incarnation_and_every_message_count() {
        let key = |topic, incarnation, messages: &[(&str, u32)]| {
            let begun = KeyOf::send_to(topic, incarnation);
            let with = |key: KeyOf, &(unique_key, crc): &(&str, u32)| {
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
