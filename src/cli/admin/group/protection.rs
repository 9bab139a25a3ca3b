//! The topics whose unread messages consumer groups keep, across the broker groups.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::attributes::{KEEP_UNREAD, topic_list};
use serde::Serialize;
use serde_json::Value;

use crate::CliError;
use crate::admin::broker::Broker;
use crate::admin::cluster::Cluster;

/// The topics that one consumer group names in `keep.unread`.
#[derive(Default, Serialize)]
pub(in crate::admin) struct Protection {
    /// The topics that are kept in every broker group that has them.
    pub keep_unread: BTreeSet<String>,
    /// The other topics, each with the broker groups that do not keep it.
    pub not_kept: BTreeMap<String, Vec<String>>,
}

impl Protection {
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        self.keep_unread.iter().chain(self.not_kept.keys())
    }

    /// Prints a warning for each topic that some broker group does not keep.
    pub fn warn_of_gaps(&self, group: &str) {
        let list = Vec::from_iter(self.topics().map(String::as_str)).join(",");
        for (topic, brokers) in &self.not_kept {
            note!(
                "warning: group {group} is not protected in {}, where a limit can delete its \
                 unread messages of {topic}. Run `quorumlog group update {group} {KEEP_UNREAD}={list}`",
                brokers.join(", ")
            );
        }
    }
}

fn kept_by(config: &Value) -> BTreeSet<String> {
    let list = config["attributes"][KEEP_UNREAD].as_str();
    let topics = topic_list(list.unwrap_or_default());
    topics.map(String::from).collect()
}

/// Returns the protection of each consumer group that is protected in any broker group.
pub(in crate::admin) fn of_groups(
    cluster: &Cluster,
) -> Result<BTreeMap<String, Protection>, CliError> {
    let configs = cluster.ask(Broker::group_configs)?;
    let mut all = BTreeMap::<String, Protection>::new();
    for (group, config) in configs.iter().flat_map(|(_, groups)| groups) {
        let kept = kept_by(config);
        if !kept.is_empty() {
            all.entry(group.clone())
                .or_default()
                .keep_unread
                .extend(kept);
        }
    }
    for (group, protection) in &mut all {
        for (broker, groups) in &configs {
            let kept = groups.get(group).map(kept_by).unwrap_or_default();
            for topic in protection.keep_unread.difference(&kept) {
                if broker.find_topic(topic)?.is_some() {
                    let brokers = protection.not_kept.entry(topic.clone()).or_default();
                    brokers.push(broker.group.name.clone());
                }
            }
        }
        let gaps = &protection.not_kept;
        protection
            .keep_unread
            .retain(|topic| !gaps.contains_key(topic));
    }
    Ok(all)
}

/// Warns that a group's offset in a dead-letter topic replaces the wait of its letters.
pub(in crate::admin) fn warn_of_reader(reader: &str, topic: &str) {
    note!(
        "warning: while group {reader} has an offset in {topic}, retention does not keep the dead \
         letters that it has read. To keep them again, run `quorumlog group delete {reader}`"
    );
}
