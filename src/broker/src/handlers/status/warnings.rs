//! Reports the losses that a policy permits, and the limits that are nearly reached.
//!
//! Only forced deletion degrades a group. The other findings can last for as long as a consumer
//! group stays abandoned, and a rolling restart that raises a limit waits for `healthy`.

use std::time::Duration;

use quorumlog_api::{Reason, reasons};
use quorumlog_client::status::{DeletionEffect, Health, NodeReport, ProtectionReport};
use quorumlog_limits::{Gauge, Resource};

use super::generations;
use crate::handlers::context::Context;
use crate::handlers::pending::transaction_checks;

/// The [fill](quorumlog_limits::Limits::fill) above which a limit is reported.
const FILL_WARNING: f64 = 0.8;
/// The time for which a forced deletion or a failed one-way request is reported.
const RECENT: Duration = Duration::from_secs(300);
/// The time for which the deletion of unread messages is reported, in ms.
const LOSS_REPORTED_MS: i64 = 3_600_000;
const CONFLICTS_NAMED_MAX: usize = 5;

/// Returns the findings of this node that do not affect the group's health.
pub(super) fn of_node(node: &Context, leads: bool) -> Vec<Reason> {
    let gauges = node.routing.limits.gauges();
    let mut warnings: Vec<_> = gauges
        .filter_map(|gauge| of_limit(node, gauge, leads))
        .collect();
    let group = &node.routing.group;
    warnings.extend(generations::warnings(&group.name(), &group.fencing()));
    for failed in node.routing.stats.one_way_results.failures() {
        let is_recent = failed
            .age_ms
            .is_some_and(|ms| Duration::from_millis(ms) < RECENT);
        if is_recent && failed.reason == "busy" {
            let detail = failed.why.unwrap_or_default();
            warnings.push(reasons::one_way_dropped(failed.count, detail));
        }
    }
    if leads && node.store.latest_loss_ms() > Some(node.log_time_ms() - LOSS_REPORTED_MS) {
        warnings.push(reasons::unread_deleted());
    }
    if leads && let count @ 1.. = transaction_checks::unanswered(&node.store) {
        warnings.push(reasons::transactions_unanswered(count));
    }
    warnings
}

/// Returns the findings that keep retention from freeing space, or from keeping messages.
pub(super) fn of_retention(report: &NodeReport) -> Vec<Reason> {
    let mut warnings = Vec::new();
    if report.deletion.deletion_effect == DeletionEffect::FreesNothing {
        warnings.push(reasons::deletion_frees_nothing());
    }
    let protection = &report.deletion.protection;
    if report.leads() {
        warnings.extend(of_holders(protection));
    }
    if report.leads() && !protection.broadcasting.is_empty() {
        warnings.push(reasons::protection_broadcasts(
            protection.broadcasting.join(", "),
        ));
    }
    warnings
}

/// Returns the findings that end in a full disk, and the groups that lose messages.
fn of_holders(found: &ProtectionReport) -> Vec<Reason> {
    let mut warnings = Vec::new();
    if !found.holding.is_empty() {
        warnings.push(reasons::log_held(found.holding.join(", ")));
    }
    for holder in &found.holders {
        let (mib, command) = (holder.bytes.div_ceil(1 << 20), holder.release_command());
        warnings.push(reasons::group_holds(&holder.group, mib, command));
    }
    if let Some(patterns) = &found.suggested_patterns {
        warnings.push(reasons::instances_hold(found.holder_count, patterns));
    } else if found.holder_count > found.holders.len() as u64 {
        warnings.push(reasons::more_groups_hold(found.holder_count));
    }
    warnings.extend(found.unknown_readers.as_ref().map(reasons::readers_unknown));
    if !found.abandoned.is_empty() {
        let groups = found.abandoned.join(", ");
        warnings.push(reasons::groups_abandoned(found.abandoned_count, groups));
    }
    warnings.extend(found.fitting_hours.map(reasons::disk_too_small));
    warnings
}

/// Returns a warning that names some of the groups and topics with conflicting filters.
pub(super) fn of_conflicts(conflicts: Vec<(String, String)>) -> Option<Reason> {
    let named = conflicts.iter().take(CONFLICTS_NAMED_MAX);
    let named = Vec::from_iter(named.map(|(group, topic)| format!("{group} ({topic})")));
    (!named.is_empty()).then(|| reasons::filters_conflict(named.join(", ")))
}

/// Returns the [fill](quorumlog_limits::Limits::fill) of a limit, if this node enforces it on a
/// total.
pub(crate) fn fill(node: &Context, gauge: &Gauge, leads: bool) -> Option<f64> {
    let applies = match gauge.resource {
        Resource::SendRate => false,
        Resource::AutoCreatedTopics => leads && node.live().auto_create_topic,
        Resource::AutoCreatedGroups => leads && node.live().auto_create_group,
        other => leads || !Resource::STORED.contains(&other),
    };
    (applies && gauge.limit < u64::MAX).then(|| node.routing.limits.fill(gauge.resource))
}

fn of_limit(node: &Context, gauge: &Gauge, leads: bool) -> Option<Reason> {
    // A single client causes the highest fill. This check avoids a scan of all clients.
    if gauge.used() <= gauge.limit / 2 {
        return None;
    }
    let fill = fill(node, gauge, leads).filter(|fill| *fill > FILL_WARNING)?;
    Some(reasons::limit_near(
        gauge.resource.key(),
        gauge.limit,
        gauge.used(),
        (100.0 * fill).round() as u64,
    ))
}

/// Returns whether disk usage is forcing this node to delete messages that have not expired.
///
/// Each deletion takes the usage below the threshold for a while. The condition therefore lasts
/// until the deletions have stopped, or the usage is at most `diskMaxUsedSpaceRatio`.
pub(super) fn deletes_forcibly(node: &Context) -> bool {
    let latest = *node.forced_deletion.read();
    let keys = &node.live().retention;
    latest.is_some_and(|at| at.elapsed() < RECENT)
        && node.routing.group.disk_percent() > keys.expired_percent.min(keys.forced_percent)
}

/// Adds forced deletion to a verdict.
pub(super) fn amend(mut health: Health, reports: &[NodeReport]) -> Health {
    if reports
        .iter()
        .any(|report| report.deletion.deletes_forcibly)
    {
        health.degrade(reasons::forced_deletion());
        health.advise(reasons::end_forced_deletion());
    }
    health
}
