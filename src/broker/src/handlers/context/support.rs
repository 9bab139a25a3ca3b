//! The features that need every data node, but no new format level.
//!
//! A node lists its features among the settings of its announcement, which version 1.0.0 stores
//! without reading them. A node that returns to an older version announces itself again.

use quorumlog_api::{Cause, Failure};
use quorumlog_raft::NodeId;
use quorumlog_store::NodeInfo;

use super::Context;

/// A feature that an older data node would break.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Capability {
    /// Version 1.0.0 refuses a message with a priority.
    PriorityTopics,
    /// A leader of version 1.1.0 deletes the unread messages of a protected group.
    KeepUnread,
}

impl Capability {
    const ALL: [Capability; 2] = [Capability::PriorityTopics, Capability::KeepUnread];

    fn key(self) -> &'static str {
        match self {
            Capability::PriorityTopics => "priorityTopics",
            Capability::KeepUnread => "keepUnread",
        }
    }

    fn requirement(self) -> &'static str {
        match self {
            Capability::PriorityTopics => "a priority topic needs version 1.1.0",
            Capability::KeepUnread => "keep.unread needs version 1.2.0",
        }
    }
}

/// Returns the features of this version, as announced settings.
pub(crate) fn announced() -> [(String, String); 2] {
    Capability::ALL.map(|feature| (feature.key().to_string(), true.to_string()))
}

/// Returns the names of the data nodes whose latest announcement does not list `feature`.
pub(crate) fn nodes_without(node: &Context, feature: Capability) -> Vec<String> {
    let view = node.routing.group.view().borrow().clone();
    let lacking = lacking(feature, &view.members, &view.witnesses, &node.store.nodes());
    let names = lacking.iter().map(|id| node.routing.names.of(*id));
    names.collect()
}

/// Checks that the latest announcement of each data node lists `feature`.
pub(crate) fn require(node: &Context, feature: Capability) -> Result<(), Failure> {
    let names = nodes_without(node, feature);
    if names.is_empty() {
        return Ok(());
    }
    Err(Cause::Failed.refusal(format!(
        "{} or later on every data node, and these nodes have not reported it: {}. Upgrade and \
         start them, or remove them from the group",
        feature.requirement(),
        names.join(", ")
    )))
}

fn lacking(
    feature: Capability,
    members: &[NodeId],
    witnesses: &[NodeId],
    announcements: &[NodeInfo],
) -> Vec<NodeId> {
    let has_reported = |id: &NodeId| {
        let own = announcements.iter().find(|info| info.node == *id);
        own.is_some_and(|info| info.settings.iter().any(|(key, _)| key == feature.key()))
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
            let found = lacking(Capability::KeepUnread, members, witnesses, &announcements);
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn the_names_of_the_features_are_frozen() {
        assert_eq!(
            Capability::ALL.map(Capability::key),
            ["priorityTopics", "keepUnread"]
        );
    }
}
