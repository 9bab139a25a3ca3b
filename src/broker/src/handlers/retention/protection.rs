//! Protected consumer groups, whose unread messages retention keeps.
//!
//! This module admits the writes that change a protection, and finds the groups that hold the log.
//! `deletion` limits the trims.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumlog_api::{Cause, Failure};
use quorumlog_client::status::ProtectionReport;
use quorumlog_config::RetentionConfig;
use quorumlog_protocol::attributes::KEEP_UNREAD;
use quorumlog_raft::{Position, WriteKind};
use quorumlog_store::{Store, StoreError, SubscriptionGroupConfig};
use serde::Deserialize;
use tokio::time::timeout;

use super::fence::deletion_in_progress;
use super::{Retention, offsets};
use crate::handlers::context::Proposing;
use crate::routing::PEER_QUERY_TIMEOUT;
use crate::routing::write::Write;

/// The interval at which every node looks for the groups that hold the log.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of groups that a list in a status report names.
const NAMED_MAX: usize = 5;
/// A disk is tight if messages can use less than one part in this many of the size of the log.
const TIGHT_DIVISOR: u64 = 4;

/// Returns whether a group keeps fewer topics than before, and no new topic.
fn is_release(before: &BTreeSet<&str>, after: &BTreeSet<&str>) -> bool {
    after.is_subset(before) && after != before
}

/// Admits the `write` that replaces the settings of the group `name` with `after`, or deletes that
/// group. Only a release or a deletion is accepted on a disk that refuses metadata.
///
/// # Errors
///
/// Fails if the protection cannot work, or if the disk is too full.
pub(crate) fn admit(
    node: &Retention,
    name: &str,
    after: Option<&SubscriptionGroupConfig>,
    mut write: Write,
) -> Result<Write, Failure> {
    let before = node.store.group(name);
    let [kept, wanted] = [before.as_ref(), after]
        .map(|config| config.into_iter().flat_map(|config| config.kept_topics()))
        .map(BTreeSet::from_iter);
    if !wanted.is_empty() && after.is_some_and(|config| config.broadcast_enable) {
        return Err(Cause::InvalidParameter.refusal(format!(
            "{KEEP_UNREAD} needs consumeBroadcastEnable=false, because broadcasting consumers \
             store their own offsets. Set both, or remove {KEEP_UNREAD}"
        )));
    }
    // A queued release can turn any other write of a protected group into an extension.
    if !wanted.is_empty() {
        let guard = node.fence.admit_protection();
        write.guards.push(guard.ok_or_else(deletion_in_progress)?);
    }
    // A deletion also ends the POP messages in flight, which can hold the log.
    if is_release(&kept, &wanted) || (before.is_some() && after.is_none()) {
        write.kind = WriteKind::Reclaim;
    }
    node.routing.check_space(write.kind)?;
    Ok(write)
}

/// Checks that an applied protection of `group` is in effect.
///
/// # Errors
///
/// Returns an unknown outcome if an earlier trim will still delete unread messages of the group.
pub(crate) fn confirm(node: &Retention, group: &str) -> Result<(), Failure> {
    if node.store.is_protected(group) {
        node.has_protected.notify_one();
    }
    if node.store.deferred_trim_deletes_unread(group) {
        return Err(Failure::Unknown(format!(
            "the settings of {group} are stored, but an earlier deletion of its unread messages \
             has not ended. Repeat the request until it succeeds"
        )));
    }
    Ok(())
}

/// Updates the findings, and the cause that this node adds to a refusal for space. Never returns.
pub(super) async fn watch(node: Proposing<Retention>) {
    loop {
        let _ = timeout(WATCH_INTERVAL, node.has_protected.notified()).await;
        if node.routing.accepts(WriteKind::State) {
            node.routing.backlog.reset();
        }
        if node.routing.accepts(WriteKind::Reclaim)
            && let Err(error) = offsets::repair_all(&node).await
        {
            tracing::debug!(%error, "cannot repair the offsets of the protected groups");
        }
        let is_tight = is_tight(&node);
        if let Some((mut report, holders)) = find_holders(&node, is_tight).await {
            report.holding.truncate(NAMED_MAX);
            node.routing.backlog.set_holders(holders);
            *node.protection.write() = report;
        }
        let advice = leaders_advice(&node, is_tight).await;
        node.routing.backlog.set_advice(advice);
    }
}

/// Returns the [`survey`]. The leader first commits past the messages that the reported groups do not
/// want, so that a group which keeps up causes no warning.
async fn find_holders(
    node: &Proposing<Retention>,
    is_tight: bool,
) -> Option<(ProtectionReport, BTreeSet<String>)> {
    let find = async || {
        let (keys, now_ms) = (node.live().retention.clone(), node.log_time_ms());
        let found = node.blocking(move |store| survey(store, &keys, now_ms, is_tight));
        // A round of deletion logs an index that cannot be read.
        found.await.ok()?.ok()
    };
    let found = find().await?;
    if !found.0.holding.is_empty()
        && node.routing.accepts(WriteKind::Reclaim)
        && let Some(oldest) = node.store.segment_ends().0.first().copied()
        && offsets::skip_unmatched(node, &found.0.holding, oldest).await
    {
        return find().await;
    }
    Some(found)
}

/// Returns why the leader can free no space. A follower asks only if its clients may need that.
async fn leaders_advice(node: &Retention, is_tight: bool) -> Option<String> {
    #[derive(Deserialize)]
    struct Reported {
        space_advice: Option<String>,
    }
    let routing = &node.routing;
    let is_needed = routing.backlog.take_refusals() || is_tight;
    match routing.leadership().leader()? {
        leader if leader == node.id() => node.space_advice(),
        _ if !is_needed => None,
        leader => {
            let report = routing.report_of::<Reported>(leader, PEER_QUERY_TIMEOUT);
            report.await?.space_advice
        }
    }
}

/// Returns the findings in the replicated state, and all groups that hold the log. May block.
fn survey(
    store: &Store,
    keys: &RetentionConfig,
    now_ms: i64,
    is_tight: bool,
) -> Result<(ProtectionReport, BTreeSet<String>), StoreError> {
    let groups = store.protected_groups(|_| true).len() as u64;
    if groups == 0 {
        return Ok(Default::default());
    }
    let holding = store.groups_holding_the_log()?;
    let holders = holding.iter().cloned().collect();
    let is_urgent = is_tight
        || keys.bytes.is_some_and(|kept| beyond_oldest(store) >= kept)
        || store.older_than(i64::from(keys.hours) * 3_600_000, now_ms)? > 0;
    let mut broadcasting = store.protected_groups(|group| group.broadcast_enable);
    broadcasting.truncate(NAMED_MAX);
    let report = ProtectionReport {
        groups,
        holding: if is_urgent { holding } else { Vec::new() },
        broadcasting,
        older_nodes: Vec::new(),
    };
    Ok((report, holders))
}

/// Returns the size of the log without its oldest segment, in bytes.
fn beyond_oldest(store: &Store) -> Position {
    let (ends, end) = store.segment_ends();
    ends.first().map_or(0, |oldest| end - oldest)
}

fn is_tight(node: &Retention) -> bool {
    let group = &node.routing.group;
    group.own_disk_percent() > node.live().retention.expired_percent
        || group.disk_available() < beyond_oldest(&node.store) / TIGHT_DIVISOR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_a_release_only_if_it_adds_no_topic() {
        for (before, after, expected) in [
            ("", "", false),
            ("", "a", false),
            ("a b", "b c", false),
            ("a b", "b a", false),
            ("a b", "a", true),
            ("a", "", true),
        ] {
            let [kept, wanted] = [before, after].map(|list| list.split_whitespace().collect());
            assert_eq!(is_release(&kept, &wanted), expected, "{before} to {after}");
        }
    }
}
