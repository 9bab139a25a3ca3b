//! Judges the scheduled backup in a node's report.

use quorumlog_api::{Names, Reason, reasons};

use super::reports::{BackupResult, NodeReport};

/// The number of backups that a warning names.
const NAMED_MAX: usize = 10;

/// Returns the findings about a node's scheduled backup that need attention.
pub fn backup_warnings(node: &NodeReport) -> Vec<Reason> {
    let Some(status) = &node.backup else {
        return Vec::new();
    };
    let failure = match status.result {
        BackupResult::Failed => Some(reasons::backup_failed(&status.step)),
        BackupResult::LinksRemoved => Some(reasons::backup_links_removed()),
        BackupResult::Running | BackupResult::Good => None,
    };
    let hours = status.alert_after_hours;
    // A time far in the future proves no recent backup either.
    let is_recent =
        |seconds: i64| seconds.abs_diff(node.program.now_ms / 1000) < u64::from(hours) * 3600;
    let gap = match status.good_seconds {
        None => Some(reasons::backup_missing()),
        Some(seconds) if is_recent(seconds) => None,
        Some(_) => Some(reasons::backup_old(hours)),
    };
    let others = &status.other_backups;
    let named: Names = others.iter().take(NAMED_MAX).collect();
    let foreign = (!others.is_empty()).then(|| reasons::backup_other_history(others.len(), named));
    failure.into_iter().chain(gap).chain(foreign).collect()
}
