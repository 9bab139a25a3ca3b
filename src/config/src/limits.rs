//! The limits on clients, and the machine that their defaults follow.

use quorumlog_limits::{LimitValues, Resource, default_limit};

use super::read::{ConfigError, Source};

/// The memory of a machine that was not measured, such as a simulated one.
const ASSUMED_MEMORY_BYTES: u64 = 1 << 30;

/// The limits of a node or name server. Parsing does not inspect the machine, so the values are
/// deterministic until [`LimitsConfig::fit_to_machine`] is called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitsConfig {
    /// The limits that are set, or that have a fixed default.
    fixed: LimitValues,
    /// The value of `machineMemoryBytes`, or else the measured memory.
    memory_bytes: Option<u64>,
}

impl LimitsConfig {
    pub(super) fn read(source: &Source<'_>) -> Result<LimitsConfig, ConfigError> {
        let mut fixed = LimitValues::new();
        for resource in Resource::ALL {
            let value = source.optional_number::<u64>(resource.key())?;
            fixed.extend(value.map(|value| (resource, value)));
        }
        Ok(LimitsConfig {
            fixed,
            memory_bytes: source.optional_number("machineMemoryBytes")?,
        })
    }

    /// Makes the defaults follow the measured memory. Lowers `maxClientConnections` to the number
    /// of `descriptors` for clients, so that the fair shares apply before the descriptors run out.
    pub fn fit_to_machine(&mut self, memory_bytes: Option<u64>, descriptors: u64) {
        self.memory_bytes = self.memory_bytes.or(memory_bytes);
        if self.connections() > descriptors {
            tracing::info!(
                "the limit of open files (ulimit -n) lowers maxClientConnections to {descriptors}"
            );
            self.fixed.insert(Resource::Connections, descriptors);
        }
    }

    /// Returns the memory that the defaults follow.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes.unwrap_or(ASSUMED_MEMORY_BYTES)
    }

    /// Returns the effective value of `maxClientConnections`.
    pub fn connections(&self) -> u64 {
        self.value(Resource::Connections).unwrap_or(u64::MAX)
    }

    /// Returns the effective limits. An unlimited resource has no value.
    pub fn values(&self) -> LimitValues {
        let entry = |resource: Resource| Some((resource, self.value(resource)?));
        Resource::ALL.into_iter().filter_map(entry).collect()
    }

    fn value(&self, resource: Resource) -> Option<u64> {
        let fixed = self.fixed.get(&resource).copied();
        fixed.or_else(|| default_limit(resource, self.memory_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn fitted(text: &str, memory_bytes: Option<u64>, descriptors: u64) -> LimitsConfig {
        let source = Source::parse(text, "b.conf", &mut Vec::new()).unwrap();
        let mut limits = LimitsConfig::read(&source).unwrap();
        limits.fit_to_machine(memory_bytes, descriptors);
        limits
    }

    #[test]
    fn connections_follow_the_keys_the_memory_and_the_descriptors() {
        for (text, memory_bytes, descriptors, expected) in [
            ("", None, u64::MAX, 2_730),
            ("", Some(GIB / 4), u64::MAX, 2_500),
            ("", Some(16 * GIB), u64::MAX, 43_690),
            ("", Some(512 * GIB), u64::MAX, 87_381),
            ("", Some(16 * GIB), 768, 768),
            ("machineMemoryBytes=2147483648", Some(GIB), 9_000, 5_461),
            ("maxClientConnections=50", Some(16 * GIB), 768, 50),
            ("maxClientConnections=9000", Some(GIB), 8_000, 8_000),
        ] {
            let limits = fitted(text, memory_bytes, descriptors);
            assert_eq!(limits.connections(), expected, "{text} {memory_bytes:?}");
        }
    }

    #[test]
    fn limits_of_replicated_state_do_not_follow_the_machine() {
        let small = fitted("", Some(GIB), 768).values();
        let large = fitted("", Some(16 * GIB), u64::MAX).values();
        for resource in Resource::STORED {
            assert_eq!(small.get(&resource), large.get(&resource), "{resource:?}");
        }
    }

    /// The amounts are those of `docs/guides/sizing.md`. A single client causes a warning at 64 %.
    #[test]
    fn a_large_installation_behind_one_address_fits_into_16_gib_without_a_warning() {
        let values = fitted("", Some(16 * GIB), u64::MAX).values();
        for (resource, needed) in [
            (Resource::Connections, 20_000),
            (Resource::Buffers, 30_000 * 13 * 1024),
            (Resource::QueuedReads, 30_000),
            (Resource::LongPolls, 30_000 * 6 * 1024),
            (Resource::Registrations, 100_000 * 8 * 1024),
            (Resource::AutoCreatedTopics, 10_000),
            (Resource::AutoCreatedGroups, 10_000),
            // A POP group has a retry topic for each of its three topics.
            (Resource::ConsumedTopics, 10_000 * 3 * 2),
            (Resource::Queues, 10_000 * 16 + 10_000 * (3 + 2)),
            (Resource::ConsumerOffsets, 10_000 * 3 * (16 + 1)),
        ] {
            assert!(values[&resource] * 64 / 100 >= needed, "{resource:?}");
        }
    }
}
