//! The table of a node's links to its peers, both configured peers and peers that joined later.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::link::Link;
use crate::env::Net;
use crate::history::History;
use crate::peer::wire::handshake::Identity;
use crate::types::NodeId;

/// Shared table of links by node id. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Links(Arc<Table>);

type ByNode = BTreeMap<NodeId, Arc<Link>>;

struct Table {
    us: Identity,
    net: Arc<dyn Net>,
    by_node: RwLock<Arc<ByNode>>,
}

impl Links {
    /// Starts connecting to `peers`. Must be called within a runtime.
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

    /// Returns a snapshot of all links.
    pub(crate) fn all(&self) -> Arc<ByNode> {
        self.0.by_node.read().clone()
    }

    /// Returns the history of this node, which all links compare with that of their peer.
    pub(crate) fn history(&self) -> &History {
        &self.0.us.history
    }

    /// Returns the network on which the links connect.
    pub(crate) fn net(&self) -> Arc<dyn Net> {
        self.0.net.clone()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Link>> {
        self.all().get(&node).cloned()
    }

    /// Closes and removes the links to the nodes that `keep` rejects.
    pub(crate) fn retain(&self, keep: impl Fn(NodeId) -> bool) {
        Arc::make_mut(&mut self.0.by_node.write()).retain(|node, link| {
            let is_kept = keep(*node);
            if !is_kept {
                link.stop();
            }
            is_kept
        });
    }

    /// Sets a peer's address, and creates a link if there is none. Ignores this node's own id and
    /// empty addresses.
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
