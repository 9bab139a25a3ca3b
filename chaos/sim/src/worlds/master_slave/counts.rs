//! Limits of the coverage counters in a master/slave sweep.
//!
//! A sweep may begin at any seed. Each limit therefore has a margin, so that 60 consecutive
//! seeds miss it by chance in about one of 10,000 sweeps, as estimated by resampling 240 seeds.

/// Minimum totals of the counters per 100 seeds.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 2800),
    ("blocked_masters", 20),
    ("copies", 2),
    ("fenced_by_name_server", 5),
    ("handovers", 25),
    ("master_restarts", 15),
    ("name_server_restarts", 10),
    ("new_addresses", 40),
    ("promotions_without_master", 50),
    ("recoveries", 4),
    ("remedies", 8),
    ("restored_backups", 5),
    ("seeds_with_checked_consumer", 52),
    ("strict_acknowledged", 1300),
    ("strict_handovers", 12),
    ("strict_master_restarts", 4),
    ("strict_promotions_without_master", 22),
    ("truncations", 4),
    ("waived_lost_master", 30),
    ("wipes", 15),
];

/// Maximum numbers of seeds, out of 100, in which an exception excuses a loss or a reused offset.
/// The 50 strict seeds never count.
pub(crate) const CEILINGS: &[(&str, u64)] = &[
    ("seeds_lost_alone", 6),
    ("seeds_lost_copied_directory", 6),
    ("seeds_lost_joined_lost_master", 6),
    ("seeds_lost_lost_master", 12),
    ("seeds_lost_recovered", 11),
    ("seeds_lost_second_log", 22),
    ("seeds_lost_timeout", 6),
    ("seeds_lost_wiped", 12),
    ("seeds_reused_copied_directory", 6),
    ("seeds_reused_second_log", 22),
    ("seeds_with_losses", 35),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worlds::master_slave::rules::Exception::*;

    #[test]
    fn every_exception_has_a_ceiling() {
        let losses = [
            Wiped,
            LostMaster,
            JoinedLostMaster,
            CopiedDirectory,
            Timeout,
            Alone,
            Recovered,
            SecondLog,
        ];
        let losses = losses.map(|exception| exception.loss_counter());
        let reuses = [CopiedDirectory, SecondLog].map(|exception| exception.reuse_counter());
        for counter in losses.iter().chain(&reuses) {
            assert!(
                CEILINGS.iter().any(|(name, _)| name == counter),
                "{counter}"
            );
        }
    }
}
