//! The links of a node to the others, by id: those it was configured with, and those of nodes that join later.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::link::Link;
use crate::env::Net;
use crate::peer::wire::handshake::Identity;
use crate::types::NodeId;

/// Cheap to clone; all clones know the same nodes.
#[derive(Clone)]
pub(crate) struct Links(Arc<Table>);

type ByNode = BTreeMap<NodeId, Arc<Link>>;

struct Table {
    us: Identity,
    net: Arc<dyn Net>,
    by_node: RwLock<Arc<ByNode>>,
}

impl Links {
    /// Starts dialing `peers`. Must be called inside the runtime.
    pub(crate) fn start(
        us: &Identity,
        peers: &BTreeMap<NodeId, String>,
        net: Arc<dyn Net>,
    ) -> Links {
        let links = Links(Arc::new(Table {
            us: us.clone(),
            net,
            by_node: RwLock::default(),
        }));
        let peers = peers.iter();
        peers.for_each(|(node, address)| links.set_peer_address(*node, address));
        links
    }

    /// All of them as they are now.
    pub(crate) fn all(&self) -> Arc<ByNode> {
        self.0.by_node.read().clone()
    }

    /// Returns the network on which the links connect.
    pub(crate) fn net(&self) -> Arc<dyn Net> {
        self.0.net.clone()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Link>> {
        self.all().get(&node).cloned()
    }

    /// A node is at this address from now on. Nothing to do where it is this one, or the address is not known.
    pub(crate) fn set_peer_address(&self, node: NodeId, address: &str) {
        if node == self.0.us.node || address.is_empty() {
            return;
        }
        let mut by_node = self.0.by_node.write();
        match by_node.get(&node) {
            Some(link) => link.move_to(address),
            None => {
                let net = self.0.net.clone();
                let link = Link::start(&self.0.us, node, address.to_string(), net);
                Arc::make_mut(&mut by_node).insert(node, Arc::new(link));
            }
        }
    }
}
