//! What a node says of itself when another node of the group asks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::{EntryId, NodeId, WriteKind};

/// How a node stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerStatus {
    /// Of its process: the same number in two answers means that nothing was forgotten in between.
    pub incarnation: u64,
    /// Its directory was made empty, and what it promised before may be missing.
    pub needs_resync: bool,
    /// Term and candidate of its last durable vote.
    pub voted: Option<(u64, NodeId)>,
    /// The last entry in its log, maybe not durable.
    pub last: Option<EntryId>,
    /// The term that it leads.
    pub leads: Option<u64>,
    /// The heaviest entries that its disk has room for.
    pub accepts: Option<WriteKind>,
    /// How much of its disk is used.
    pub disk_percent: u8,
    pub config: ConfigChecksum,
}

/// What all nodes must be configured alike, of one node: to see that two differ, not how.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConfigChecksum {
    /// The nodes of its dLegerPeers.
    nodes: u32,
    addresses: u32,
    /// All other keys.
    others: u32,
}

impl ConfigChecksum {
    pub(crate) fn of(
        peers: &BTreeMap<NodeId, String>,
        others: &[(&'static str, String)],
    ) -> ConfigChecksum {
        let mut tag = ConfigChecksum {
            nodes: 0,
            addresses: 0,
            others: crc32c::crc32c(format!("{others:?}").as_bytes()),
        };
        for (node, address) in peers {
            tag.nodes = crc32c::crc32c_append(tag.nodes, &node.to_le_bytes());
            tag.addresses = crc32c::crc32c_append(tag.addresses, address.as_bytes());
        }
        tag
    }

    /// Do both name the same nodes, wherever they are?
    pub(crate) fn same_nodes(self, other: ConfigChecksum) -> bool {
        self.nodes == other.nodes
    }

    /// What to tell an operator about the dLegerPeers of two nodes, if they differ.
    pub(crate) fn difference(self, other: ConfigChecksum) -> Option<&'static str> {
        match (self.same_nodes(other), self.addresses == other.addresses) {
            (true, true) => None,
            (true, false) => Some("other addresses"),
            (false, _) => Some("other nodes"),
        }
    }

    /// Do all keys but dLegerPeers have the same values?
    pub(crate) fn same_others(self, other: ConfigChecksum) -> bool {
        self.others == other.others
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_peers_that_differ_are_told_apart() {
        let tag = |peers: &[(NodeId, &str)]| {
            let peers = peers.iter().map(|(node, at)| (*node, at.to_string()));
            ConfigChecksum::of(&peers.collect(), &[])
        };
        let ours = tag(&[(1, "a:1"), (2, "b:1")]);
        let table = [
            (tag(&[(1, "a:1"), (2, "b:1")]), None),
            (tag(&[(1, "a:1"), (2, "c:1")]), Some("other addresses")),
            (tag(&[(1, "a:1"), (3, "b:1")]), Some("other nodes")),
            (tag(&[(1, "a:1")]), Some("other nodes")),
        ];
        for (theirs, expected) in table {
            assert_eq!(ours.difference(theirs), expected, "{theirs:?}");
            assert!(ours.same_others(theirs));
        }
        let named = |name: &str| {
            let peers = [(1, "a:1".to_string()), (2, "b:1".to_string())];
            ConfigChecksum::of(&peers.into(), &[("brokerName", name.to_string())])
        };
        assert_eq!(named("a").difference(named("b")), None);
        assert!(named("a").same_others(named("a")) && !named("a").same_others(named("b")));
    }
}
