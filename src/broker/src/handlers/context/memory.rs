//! The part of the log that counts as recent (`accessMessageInMemoryMaxRatio`).

use std::sync::LazyLock;

use quorumlog_config::Config;
use quorumlog_limits::machine_memory_bytes;

/// The memory of the machine or container in bytes, or 0 if it is unknown.
static MEMORY_BYTES: LazyLock<u64> = LazyLock::new(|| machine_memory_bytes().unwrap_or(0));

/// Returns the number of bytes at the end of the log within which a consumer is not slow.
pub(crate) fn recent_bytes(config: &Config) -> u64 {
    *MEMORY_BYTES / 100 * config.in_memory_percent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_memory_is_read_from_procfs() {
        assert!(*MEMORY_BYTES > 64 * 1024 * 1024);
    }
}
