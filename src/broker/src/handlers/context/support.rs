//! The features that need every data node, but no new format level.
//!
//! A node lists its features among the settings of its announcement, which version 1.0.0 stores
//! without reading them. A node that returns to 1.0.0 announces itself again, without the features.

use quorumlog_api::{Cause, Refusal};
use quorumlog_raft::NodeId;
use quorumlog_store::NodeInfo;

use super::Context;

/// Version 1.0.0 refuses a message with a priority.
const PRIORITY_TOPICS: &str = "priorityTopics";

/// Returns the features of this version, as announced settings.
pub(crate) fn announced() -> [(String, String); 1] {
    [(PRIORITY_TOPICS.to_string(), true.to_string())]
}

/// Checks that the latest announcement of each data node lists priority topics.
pub(crate) fn require_priority_topics(node: &Context) -> Result<(), Refusal> {
    let view = node.cluster.group.view().borrow().clone();
    let lacking = lacking(&view.members, &view.witnesses, &node.store.nodes());
    if lacking.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = lacking
        .iter()
        .map(|id| node.cluster.names.of(*id))
        .collect();
    Err(Cause::Failed.refusal(format!(
        "a priority topic needs version 1.1.0 or later on every data node, and these nodes have \
         not reported it: {}. Upgrade and start them, or remove them from the group",
        names.join(", ")
    )))
}

fn lacking(members: &[NodeId], witnesses: &[NodeId], announcements: &[NodeInfo]) -> Vec<NodeId> {
    let has_reported = |id: &NodeId| {
        let own = announcements.iter().find(|info| info.node == *id);
        own.is_some_and(|info| info.settings.iter().any(|(key, _)| key == PRIORITY_TOPICS))
    };
    let data_nodes = members.iter().filter(|id| !witnesses.contains(id));
    data_nodes.filter(|id| !has_reported(id)).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_but_a_witness_must_report_the_feature() {
        let info = |node, settings| NodeInfo {
            node,
            settings,
            ..NodeInfo::default()
        };
        let announcements = [info(1, announced().into()), info(2, Vec::new())];
        for (members, witnesses, expected) in [
            (&[1][..], &[][..], &[][..]),
            (&[1, 2, 3], &[], &[2, 3]),
            (&[1, 3], &[3], &[]),
        ] {
            assert_eq!(lacking(members, witnesses, &announcements), expected);
        }
    }

    #[test]
    fn the_name_of_the_feature_is_frozen() {
        assert_eq!(PRIORITY_TOPICS, "priorityTopics");
    }
}
