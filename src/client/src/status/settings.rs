//! Compares the settings in the reports of the members. The functions are pure.
//!
//! Each node reports only the keys that its role must agree on, so the comparison also covers the
//! keys of a later release. A difference never changes the state of the group, because a rolling
//! change waits for `healthy` after each node.

use std::collections::BTreeMap;

use quorumlog_api::{Names, Reason, reasons};

use super::reports::{GroupReport, Member, reports};

/// The number of keys that the summary names. The advice names all of them.
const SUMMARY_KEYS_MAX: usize = 3;

/// The result of comparing the settings of a group.
#[derive(Debug)]
pub struct Comparison {
    /// For each key with several values, the labels of the nodes that have each value.
    pub differences: BTreeMap<String, BTreeMap<String, Names>>,
    /// The labels of the members that have not responded.
    pub unknown: Names,
}

impl Comparison {
    /// Compares each key among the members that report it.
    pub fn of(members: &[Member]) -> Comparison {
        let mut differences = BTreeMap::<String, BTreeMap<String, Names>>::new();
        for report in reports(members) {
            for (key, value) in &report.settings {
                let values = differences.entry(key.clone()).or_default();
                let nodes = values.entry(value.clone()).or_default();
                nodes.0.push(report.label.clone());
            }
        }
        differences.retain(|_, values| values.len() > 1);
        let unknown = members.iter().filter(|member| member.report.is_none());
        Comparison {
            differences,
            unknown: unknown.map(|member| &member.label).collect(),
        }
    }

    /// Returns the result as one clause.
    pub fn summary(&self) -> Reason {
        let keys: Names = self.differences.keys().take(SUMMARY_KEYS_MAX).collect();
        match self.differences.len() {
            0 if self.unknown.0.is_empty() => reasons::settings_agree(),
            0 => reasons::settings_unknown(&self.unknown),
            1..=SUMMARY_KEYS_MAX => reasons::settings_differ(keys),
            count => reasons::many_settings_differ(count, keys),
        }
    }
}

/// Adds the comparison to the report of a group with several members.
pub fn amend(group: &mut GroupReport) {
    if group.members.len() < 2 {
        return;
    }
    let comparison = Comparison::of(&group.members);
    if comparison.differences.is_empty() {
        group.notes.push(comparison.summary());
        return;
    }
    group.health.mention(comparison.summary());
    for (key, values) in &comparison.differences {
        for (value, nodes) in values {
            group.health.advise(match value.as_str() {
                "" => reasons::setting_unset(nodes, key),
                value => reasons::setting_value(nodes, key, value),
            });
        }
    }
    group.health.advise(reasons::align_settings());
    if !comparison.unknown.0.is_empty() {
        group
            .notes
            .push(reasons::settings_unknown(comparison.unknown));
    }
}
