//! Recognition of the copies of one message.

use std::hash::Hash;

use quorumlog_protocol::message::Record;
use xxhash_rust::xxh3::Xxh3Default;

/// Returns a 128-bit hash of `value`. Collisions are negligible, so the hash can replace the value.
pub(super) fn digest(value: impl Hash) -> u128 {
    let mut hasher = Xxh3Default::new();
    value.hash(&mut hasher);
    hasher.digest128()
}

/// Returns the hash of `context` and of the fields that every copy of a message keeps. `UNIQ_KEY`
/// alone is not enough, because a producer can send one message object several times.
pub(super) fn identity(record: &Record<'_>, context: impl Hash) -> u128 {
    let key = record.properties().hot().unique_key;
    let attempts = record.reconsume_times();
    digest((context, key, record.born_ms(), record.body_crc(), attempts))
}
