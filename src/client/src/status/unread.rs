//! The findings about members whose version deletes unread messages.

use quorumlog_api::version::deletes_unread;
use quorumlog_api::{Reason, reasons};
use quorumlog_config::RetentionConfig;

use super::reports::NodeReport;

/// Forced deletion keeps the disk usage within this many percent below its threshold.
const FORCED_MARGIN_PERCENT: u64 = 2;

/// The setting with which a group that depends on forced deletion runs on after its upgrade.
pub const FORCED_DELETION: &str = "cleanFileForciblyEnable=true";

fn can_lead(node: &&NodeReport) -> bool {
    node.witness.is_none() && !node.is_remote
}

/// Returns a finding for each of the `nodes` that would delete unread messages as the leader.
pub fn older_candidates<'a>(nodes: impl Iterator<Item = &'a NodeReport>) -> Vec<Reason> {
    let older = nodes
        .filter(can_lead)
        .filter(|node| deletes_unread(&node.program.version));
    let finding =
        |node: &NodeReport| reasons::version_deletes_unread(&node.label, &node.program.version);
    older.map(finding).collect()
}

/// Returns whether only forced deletion keeps the disks of these `nodes` from filling, and the
/// `wanted` settings would end that deletion. The group would then refuse sends.
pub fn depends_on_forced_deletion<'a>(
    nodes: impl Iterator<Item = &'a NodeReport>,
    wanted: &RetentionConfig,
) -> bool {
    let is_forced = |node: &NodeReport| {
        let size = node.disk.disk_bytes.unwrap_or(0);
        let used = size.saturating_sub(node.disk.disk_free);
        let percent = (100 * used).checked_div(size).unwrap_or(0);
        // On a large disk, the deletions are rarer than their report lasts.
        let is_at_threshold = node.log.first_position > 0
            && percent + FORCED_MARGIN_PERCENT >= u64::from(wanted.forced_percent);
        let limits = node.deletion.retention.as_ref();
        let fits = wanted.bytes.is_some_and(|kept| {
            kept <= node
                .log
                .end_position
                .saturating_sub(node.log.first_position)
        });
        deletes_unread(&node.program.version)
            && limits.is_some_and(|limits| limits.force_enabled)
            && (node.deletion.deletes_forcibly || is_at_threshold)
            && !fits
    };
    !wanted.force_enabled && nodes.filter(can_lead).any(is_forced)
}

#[cfg(test)]
mod tests {
    use quorumlog_config::Config;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_disk_that_forced_deletion_holds_at_its_threshold_stops_the_upgrade() {
        // The disk has 100 MB, and the log has 50 MB.
        for (version, was_forced, free, first, keys, expected) in [
            ("1.3.0", true, 16, 1, "", true),
            ("1.3.0", true, 30, 1, "", false),
            ("1.3.0", true, 16, 0, "", false),
            ("1.3.0", false, 16, 1, "", false),
            ("2.0.0", true, 16, 1, "", false),
            ("1.3.0", true, 16, 1, FORCED_DELETION, false),
            ("1.3.0", true, 16, 1, "fileReservedBytes=40000000", false),
            ("1.3.0", true, 16, 1, "fileReservedBytes=90000000", true),
        ] {
            let node: NodeReport = from_value(json!({
                "version": version, "disk_bytes": 100_000_000, "disk_free": free * 1_000_000,
                "first_position": first, "end_position": 50_000_000,
                "retention": {"hours": 72, "force_enabled": was_forced},
            }))
            .unwrap();
            let wanted = Config::parse(keys, "test").unwrap().retention;
            let depends = depends_on_forced_deletion([&node].into_iter(), &wanted);
            assert_eq!(
                depends, expected,
                "{version} {was_forced} {free} {first} {keys}"
            );
        }
    }
}
