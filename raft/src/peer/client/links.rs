//! The table of a node's links to its peers, both configured peers and peers that joined later.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use quorumlog_runtime::env::Net;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;

use super::link::Link;
use crate::history::History;
use crate::peer::address_filter::AddressFilter;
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
    /// The peer address of each configured voter, including this node.
    configured: watch::Sender<Arc<BTreeMap<NodeId, String>>>,
    filter: Arc<AddressFilter>,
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
            filter: Arc::new(AddressFilter::new(us.whitelist.clone(), net.clone())),
            net,
            by_node: RwLock::default(),
            configured: watch::Sender::default(),
        }));
        links.configure(peers);
        links
    }

    /// Replaces the configured voters, and closes the links to the voters that are omitted.
    pub(crate) fn configure(&self, peers: &BTreeMap<NodeId, String>) {
        let earlier = self.configured();
        if !sabotage::on(Sabotage::UnlistedPeerKept) {
            self.retain(|node| peers.contains_key(&node) || !earlier.contains_key(&node));
        }
        for (node, address) in peers {
            self.set_peer_address(*node, address);
        }
        self.0.configured.send_replace(Arc::new(peers.clone()));
    }

    /// Returns the peer address of each configured voter, including this node.
    pub(crate) fn configured(&self) -> Arc<BTreeMap<NodeId, String>> {
        self.0.configured.borrow().clone()
    }

    /// Resolves when [`Links::configure`] has left no link to `node`.
    pub(crate) async fn unlisted(&self, node: NodeId) {
        let mut changes = self.0.configured.subscribe();
        // The wait cannot fail, because `self` owns the sender.
        let _ = changes.wait_for(|_| self.get(node).is_none()).await;
    }

    /// Returns the check of source addresses, which remembers the addresses of the members.
    pub(crate) fn filter(&self) -> Arc<AddressFilter> {
        self.0.filter.clone()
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
