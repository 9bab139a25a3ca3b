//! The part of the log that counts as recent (`accessMessageInMemoryMaxRatio`).

use std::sync::LazyLock;

use quorumlog_config::Config;
use quorumlog_limits::machine_memory_bytes;
use quorumlog_store::Store;

/// The memory of the machine or container in bytes, or 0 if it is unknown.
static MEMORY_BYTES: LazyLock<u64> = LazyLock::new(|| machine_memory_bytes().unwrap_or(0));

/// Returns the number of bytes at the end of the log within which a consumer is not slow.
pub(crate) fn recent_bytes(config: &Config) -> u64 {
    *MEMORY_BYTES / 100 * config.in_memory_percent
}

/// Returns whether a queue was never trimmed, and its first message is within the `recent` bytes.
/// Every new consumer starts such a queue at that message.
pub(crate) fn is_young(store: &Store, topic: &str, queue: i32, recent: u64) -> bool {
    let (min, _) = store.queue_bounds(topic, queue).unwrap_or((0, 0));
    store.is_untrimmed(topic, queue) && store.bytes_behind(topic, queue, min).unwrap_or(0) <= recent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_memory_is_read_from_procfs() {
        assert!(*MEMORY_BYTES > 64 * 1024 * 1024);
    }
}
