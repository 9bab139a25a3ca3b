//! Finds the consumer groups that hold the log, for `status`, the alerts and the refusals.
//!
//! Unread messages stay, so an unused group fills the disk, and so does a retention time that is
//! too long for it. Both must be reported long before sends are refused.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_client::status::{LogHolder, ProtectionReport};
use quorumlog_config::RetentionConfig;
use quorumlog_config::live::read_changes;
use quorumlog_protocol::patterns::GroupPatterns;
use quorumlog_raft::{Position, WriteKind};
use quorumlog_store::{Due, Store, StoreError, Survey};
use serde::Deserialize;
use tokio::time::timeout;

use super::hindrance::Hindrance;
use super::{Retention, offsets};
use crate::handlers::context::Proposing;
use crate::routing::PEER_QUERY_TIMEOUT;

/// The interval at which every node looks for the groups that hold the log.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of groups that a list in a status report names.
const NAMED_MAX: usize = 10;
/// The number of holders with one prefix from which a pattern is suggested.
const PREFIX_HOLDERS_MIN: usize = 5;
/// A disk is tight if messages can use less than one part in this many of the size of the log.
const TIGHT_DIVISOR: u64 = 4;
/// The characters between the words of a group's name.
const SEPARATORS: [char; 2] = ['-', '_'];
const HOUR_MS: i64 = 3_600_000;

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
        if let Some(findings) = find(&node, is_tight).await {
            let replaced = node
                .routing
                .backlog
                .replace_holders(findings.survey.in_oldest);
            *node.protection.write() = findings.report;
            // Freeing ten thousand groups would hold a worker for milliseconds.
            let garbage = (replaced, findings.survey.holders);
            _ = node.blocking(move |_| drop(garbage)).await;
        }
        let advice = leaders_advice(&node, is_tight).await;
        node.routing.backlog.set_advice(advice);
    }
}

struct Findings {
    survey: Survey,
    report: ProtectionReport,
    /// The end of the segments that are due.
    due: Position,
}

/// The leader first commits past the due messages that the holders do not want, so that a group
/// which keeps up causes no warning.
async fn find(node: &Proposing<Retention>, is_tight: bool) -> Option<Findings> {
    let examine = async || {
        let keys = node.voter_limits.common(node).keys;
        let (now_ms, available) = (node.log_time_ms(), node.routing.group.disk_available());
        let found = node.blocking(move |store| examine(store, &keys, now_ms, available, is_tight));
        // A round of deletion logs an index that cannot be read.
        found.await.ok()?.ok()
    };
    let found = examine().await?;
    if node.routing.accepts(WriteKind::Reclaim)
        && offsets::skip_unmatched(node, &found.survey.holders, found.due).await
    {
        return examine().await;
    }
    Some(found)
}

/// Returns the findings in the replicated state. `available` is the disk space that sends can still
/// use. May block.
fn examine(
    store: &Store,
    keys: &RetentionConfig,
    now_ms: i64,
    available: u64,
    is_tight: bool,
) -> Result<Findings, StoreError> {
    let (ends, end) = store.segment_ends();
    let due = Due {
        expired: store.older_than(i64::from(keys.hours) * HOUR_MS, now_ms)?,
        forced: beyond_size_limit(keys, &ends, end),
    };
    let oldest = ends.first().copied().filter(|_| is_tight);
    let urgent = Due {
        forced: due.forced.max(oldest.unwrap_or(0)),
        ..due
    };
    let survey = store.survey(urgent, &keys.disposable_groups)?;
    let holders = worst(store, &survey, urgent.end(), NAMED_MAX)?;
    let protected = store.protected_groups();
    let broadcasts = |name: &&String| {
        store
            .group(name)
            .is_some_and(|group| group.broadcast_enable)
    };
    let broadcasting = protected
        .iter()
        .filter(broadcasts)
        .take(NAMED_MAX)
        .cloned()
        .collect();
    let names = survey.holders.iter().map(|holder| &*holder.group);
    let capacity = end.saturating_sub(store.trimmed()) + available;
    let half_ms = match end.checked_sub(capacity / 2) {
        Some(position) => store.sealed_ms(position)?.map(|ms| now_ms - ms),
        None => None,
    };
    let report = ProtectionReport {
        groups: protected.len() as u64,
        holding: holders.iter().map(|holder| holder.group.clone()).collect(),
        broadcasting,
        older_nodes: Vec::new(),
        holders,
        holder_count: survey.holders.len() as u64,
        suggested_patterns: suggested_patterns(names, &keys.disposable_groups, || {
            store.groups().into_iter().map(|group| group.name).collect()
        }),
        abandoned: survey.abandoned.iter().take(NAMED_MAX).cloned().collect(),
        abandoned_count: survey.abandoned.len() as u64,
        fitting_hours: half_ms.and_then(|half_ms| fitting_hours(keys, capacity, half_ms)),
        unknown_readers: None,
    };
    Ok(Findings {
        survey,
        report,
        due: due.end(),
    })
}

/// Returns the end of the segments that exceed `fileReservedBytes`, or 0. `ends` holds the end
/// positions of the sealed segments, and `end` is the end of the log.
pub(super) fn beyond_size_limit(
    keys: &RetentionConfig,
    ends: &[Position],
    end: Position,
) -> Position {
    let is_beyond = |at: &&Position| keys.bytes.is_some_and(|kept| end - **at >= kept);
    ends.iter().rfind(is_beyond).copied().unwrap_or(0)
}

/// Names a topic whose own retention time keeps the oldest of the `due` segments. May block.
pub(super) fn kept_in_oldest(
    store: &Store,
    due: Due,
    now_ms: i64,
) -> Result<Option<String>, StoreError> {
    let oldest = store.segment_ends().0.first().copied().unwrap_or(0);
    let oldest = oldest.min(due.end());
    for (topic, floors) in store.kept_longer(oldest, now_ms)? {
        if store.trim_limit(oldest, &floors)? < oldest {
            return Ok(Some(topic));
        }
    }
    Ok(None)
}

/// Names a group that holds the oldest of the `due` segments. May block.
pub(super) fn of_oldest(
    store: &Store,
    due: Due,
    disposable: &GroupPatterns,
) -> Result<Option<Hindrance>, StoreError> {
    let mut survey = store.survey(due, disposable)?;
    let Survey {
        holders, in_oldest, ..
    } = &mut survey;
    holders.retain(|holder| in_oldest.contains(&holder.group));
    let others = holders.len().saturating_sub(1);
    let first = worst(store, &survey, due.end(), 1)?.pop();
    Ok(first.map(|holder| Hindrance::Unread(holder, others)))
}

/// Describes up to `count` holders of the segments up to `due`. The holders of the oldest segment
/// come first, because the release of another group frees nothing. May block.
fn worst(
    store: &Store,
    survey: &Survey,
    due: Position,
    count: usize,
) -> Result<Vec<LogHolder>, StoreError> {
    let mut holders = Vec::from_iter(&survey.holders);
    holders.sort_by_key(|holder| !survey.in_oldest.contains(&holder.group));
    let mut described = Vec::new();
    for holder in holders.into_iter().take(count) {
        let first = store.trim_limit(due, &holder.floors)?.max(store.trimmed());
        described.push(LogHolder {
            group: holder.group.clone(),
            topics: holder.topics.iter().cloned().collect(),
            bytes: due.saturating_sub(first),
        });
    }
    Ok(described)
}

/// Returns the `present` patterns with one for the most common prefix of the `holders`, if that
/// pattern matches only names of instances. In such a name, the word after the prefix has a digit,
/// as an address or an id does. `all` returns the names of all groups.
fn suggested_patterns<'a>(
    holders: impl Iterator<Item = &'a str>,
    present: &GroupPatterns,
    all: impl FnOnce() -> Vec<String>,
) -> Option<String> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let mut by_words = BTreeMap::<&str, Vec<&str>>::new();
    for stem in holders.filter_map(|name| Some(&name[..name.find(is_digit)?])) {
        let words = stem.rfind(SEPARATORS).map_or(stem, |at| &stem[..=at]);
        by_words.entry(words).or_default().push(stem);
    }
    let stems = by_words.into_values().max_by_key(Vec::len)?;
    let mut prefixes = (1..=stems[0].len())
        .rev()
        .filter_map(|end| stems[0].get(..end));
    let prefix = prefixes.find(|prefix| stems.iter().all(|stem| stem.starts_with(prefix)))?;
    let is_instance = |rest: &str| {
        rest.split(SEPARATORS)
            .next()
            .is_some_and(|word| word.contains(is_digit))
    };
    let is_safe = || {
        all()
            .iter()
            .filter_map(|name| name.strip_prefix(prefix))
            .all(is_instance)
    };
    let patterns = GroupPatterns::parse(&format!("{present};{prefix}*")).ok()?;
    // `config set` limits the length of a value.
    read_changes(&format!("disposableGroups={patterns}")).ok()?;
    (stems.len() >= PREFIX_HOLDERS_MIN && is_safe()).then(|| patterns.to_string())
}

/// Returns the retention time that fits into `capacity` bytes, if the configured time does not and
/// no limit prevents a refusal. `half_ms` is the time in which the last half of the capacity was
/// written. A shorter sample would take each burst for the lasting rate.
fn fitting_hours(keys: &RetentionConfig, capacity: u64, half_ms: i64) -> Option<u32> {
    let has_limit = keys.force_enabled || keys.bytes.is_some_and(|kept| kept < capacity);
    let fits = 2 * half_ms >= i64::from(keys.hours) * HOUR_MS;
    // A tenth is left for the variation of the rate.
    let hours = u32::try_from(2 * half_ms * 9 / 10 / HOUR_MS).ok();
    hours.filter(|_| !has_limit && !fits)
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

fn is_tight(node: &Retention) -> bool {
    let group = &node.routing.group;
    let (ends, end) = node.store.segment_ends();
    let beyond_oldest = ends.first().map_or(0, |oldest| end - oldest);
    group.own_disk_percent() > node.live().retention.expired_percent
        || group.disk_available() < beyond_oldest / TIGHT_DIVISOR
}

#[cfg(test)]
mod tests {
    use quorumlog_config::Config;

    use super::*;

    #[test]
    fn a_pattern_is_suggested_only_for_many_names_of_instances() {
        for (names, present, expected) in [
            ("c-1 c-2 c-3 c-4 billing", "", None),
            ("c-1 c-2 c-3 c-4 c-5 billing", "", Some("c-*")),
            ("a_x1 a_9 a_f3-1 a_2 a_77", "z*", Some("a_*;z*")),
            ("web1 web2 web3 web4 web5", "", Some("web*")),
            ("G_c1 G_c2 G_c3 G_c4 G_c5 G_billing", "", Some("G_c*")),
            ("c-1 c-2 c-3 c-4 c-5 c-billing", "", None),
            ("1-a 2-a 3-a 4-a 5-a", "", None),
            ("o-pay o-ship o-mail o-stock o-audit", "", None),
        ] {
            let present = GroupPatterns::parse(present).unwrap();
            let all = || names.split(' ').map(String::from).collect();
            let suggested = suggested_patterns(names.split(' '), &present, all);
            assert_eq!(suggested.as_deref(), expected, "{names}");
        }
    }

    #[test]
    fn a_retention_time_is_suggested_only_if_sends_would_be_refused() {
        for (text, half_hours, expected) in [
            ("", 36, None),
            ("", 35, Some(63)),
            ("", 0, Some(0)),
            ("fileReservedTime=0", 0, None),
            ("cleanFileForciblyEnable=true", 10, None),
            ("fileReservedBytes=5000000", 10, None),
            ("fileReservedBytes=50000000", 10, Some(18)),
        ] {
            let keys = Config::parse(text, "test").unwrap().retention;
            let hours = fitting_hours(&keys, 10_000_000, half_hours * HOUR_MS);
            assert_eq!(hours, expected, "{text} {half_hours}");
        }
    }
}
