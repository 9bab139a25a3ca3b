//! Coverage counters of a master/slave run, and their limits in a sweep.

use super::rules::Exception;
use crate::counts::Counters;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 2000),
    ("blocked_masters", 30),
    ("copies", 10),
    ("fenced_by_name_server", 1),
    ("handovers", 20),
    ("master_restarts", 25),
    ("name_server_restarts", 25),
    ("new_addresses", 50),
    ("promotions_without_master", 35),
    ("recoveries", 2),
    ("remedies", 20),
    ("restored_backups", 2),
    ("seeds_with_checked_consumer", 40),
    ("truncations", 2),
    ("wipes", 25),
];

/// Maximum totals per 100 seeds of the counters that measure how much the exceptions excuse.
pub(crate) const CEILINGS: &[(&str, u64)] =
    &[("seeds_with_losses", 40), ("seeds_with_reused_offsets", 25)];

impl Counters {
    /// Counts one use of an exception, as `prefix_name`.
    pub(super) fn add_exception(&mut self, prefix: &str, exception: Exception) {
        let name = match exception {
            Exception::Wiped => "wiped",
            Exception::LostMaster => "lost_master",
            Exception::JoinedLostMaster => "joined_lost_master",
            Exception::CopiedDirectory => "copied_directory",
            Exception::Timeout => "timeout",
            Exception::Alone => "alone",
            Exception::Recovered => "recovered",
            Exception::SecondLog => "second_log",
        };
        self.add(&format!("{prefix}_{name}"));
    }
}
