//! Node names for status reports, log lines and error messages.
//!
//! In DLedger and controller mode a node has a name such as `n0`. In master/slave mode that name is
//! internal, so a broker is named by its role, its `brokerId` and its client address.

use quorumlog_api::{Reason, reasons};
use quorumlog_raft::{Group, NodeId, NodeName};
use quorumlog_store::{NodeInfo, Store};

/// Names nodes in the terms of the group's replication mode.
#[derive(Clone)]
pub(crate) struct NodeNames {
    pub(super) master_slave: bool,
    pub(super) group: Group,
    pub(super) store: Store,
}

impl NodeNames {
    /// Returns the name of `node`, such as `n1` or `slave 1 at 10.0.0.2:10911`.
    pub fn of(&self, node: NodeId) -> String {
        self.coded(node).text
    }

    /// Like [`NodeNames::of`], with the code that the web page translates.
    pub fn coded(&self, node: NodeId) -> Reason {
        if !self.master_slave {
            return reasons::node(NodeName(node).to_string());
        }
        let is_master = self.group.view().borrow().voters.contains(&node);
        broker_name(is_master, self.announced(node).as_ref())
    }

    /// Returns the mode's term for the node that accepts writes: `leader` or `master`.
    pub fn leader_title(&self) -> &'static str {
        if self.master_slave {
            "master"
        } else {
            "leader"
        }
    }

    /// Returns the latest announcement of `node`. The route cache supplies it during log replay.
    pub fn announced(&self, node: NodeId) -> Option<NodeInfo> {
        let cached = self.store.cached_nodes().iter().cloned();
        let mut known = self.store.nodes().into_iter().chain(cached);
        known.find(|info| info.node == node && !self.is_witness(node))
    }

    /// Returns the announcements in the replicated state. An announcement is omitted if a witness
    /// has taken the id of its node.
    pub fn data_nodes(&self) -> Vec<NodeInfo> {
        let mut nodes = self.store.nodes();
        nodes.retain(|info| !self.is_witness(info.node));
        // Commands follow these addresses, which would lead from a rehearsal to the original.
        if self.group.is_rehearsal() {
            nodes.retain(|info| info.node == self.group.node());
        }
        nodes
    }

    fn is_witness(&self, node: NodeId) -> bool {
        self.group.view().borrow().witnesses.contains(&node)
    }
}

fn broker_name(is_master: bool, info: Option<&NodeInfo>) -> Reason {
    let is_slave_role = |(key, value): &(String, String)| key == "brokerRole" && value == "SLAVE";
    match info {
        None if is_master => reasons::master(),
        None => reasons::new_slave(),
        Some(info) if is_master => reasons::master_at(&info.address),
        Some(info) if info.settings.iter().any(is_slave_role) => {
            reasons::slave_at(info.broker_id, &info.address)
        }
        // The broker's file has no slave's `brokerId` yet.
        Some(info) => reasons::former_master_at(&info.address),
    }
}
