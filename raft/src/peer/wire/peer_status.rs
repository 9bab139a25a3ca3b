//! The status that a node reports to its peers.

use std::collections::BTreeMap;

use quorumlog_runtime::crc::{crc32c, crc32c_append};
use serde::{Deserialize, Serialize};

use crate::types::{EntryId, Levels, Members, NodeId, WriteKind};

/// A node's response to a status request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerStatus {
    /// Random id of the node's process. Equal values in two responses show that the node did not
    /// restart in between.
    pub incarnation: u64,
    /// True if the node may have lost entries or votes that it acknowledged earlier.
    pub needs_resync: bool,
    /// True if the node was recovered, and is the only node that can have led since.
    pub is_founder: bool,
    /// Term and candidate of the node's last durable vote.
    pub voted: Option<(u64, NodeId)>,
    /// The last entry in the node's log, which may not be durable yet.
    pub last: Option<EntryId>,
    /// The node's term, if it is the leader.
    pub leads: Option<u64>,
    /// The most demanding kind of write that the node's disk has space for.
    pub accepts: Option<WriteKind>,
    /// Used space on the node's data disk, in percent.
    pub disk_percent: u8,
    pub config: ConfigChecksum,
    pub contacts: Contacts,
    /// True if the node's data directory is that of a witness.
    pub is_witness: bool,
    /// Index of the last entry that the node has fsynced and knows to be committed.
    pub stored: Option<u64>,
    pub levels: Levels,
    /// Follows the other fields as one byte, unless it is zero.
    #[serde(skip)]
    pub slowness: Slowness,
}

/// The findings of a node about slow links and disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Slowness {
    /// Bit 0: the node has recently resigned because of slow links.
    pub has_given_way: bool,
    /// Bit 1: the node leads, and its disk or that of a replica is slow.
    pub has_slow_disks: bool,
    /// Bit 2: a majority of the voters is too distant for the node's timers.
    pub is_distant: bool,
}

impl Slowness {
    pub(crate) fn to_byte(self) -> u8 {
        u8::from(self.has_given_way)
            | u8::from(self.has_slow_disks) << 1
            | u8::from(self.is_distant) << 2
    }

    pub(crate) fn from_byte(byte: u8) -> Slowness {
        Slowness {
            has_given_way: byte & 1 != 0,
            has_slow_disks: byte & 2 != 0,
            is_distant: byte & 4 != 0,
        }
    }
}

/// A node's connections to the rest of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contacts {
    /// The node itself if it leads with a lease, or the leader that has contacted it within a
    /// lease.
    pub active_leader: Option<NodeId>,
    /// The leader that receives the node's writes, unless the node is not ready for writes.
    pub writes_to: Option<NodeId>,
    /// One bit for each voter in the order of ids, which is set if the node can dial that voter.
    pub reached_voters: u64,
}

/// The state of a master or a slave, as it reports it to a node that may become the master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Random id of the node's process.
    pub incarnation: u64,
    /// The address of the node's peer listener, from its configuration.
    pub address: String,
    /// The term of the node's last durable vote. The node accepts no entries of earlier masters.
    pub term: u64,
    /// The candidate of that vote, or 0 if the candidate is unknown.
    pub voted_for: NodeId,
    pub leads: bool,
    /// The last entry in the node's log, read after the vote.
    pub last: Option<EntryId>,
    pub purged: Option<EntryId>,
    /// The last membership in the node's log.
    pub members: Members,
    /// Whether the node is a slave that is in sync with a running master.
    pub is_in_sync: bool,
    /// The term of a master that stopped responding while this node was in sync.
    pub lost_master_of: Option<u64>,
    /// Whether the log has a damaged segment that is not repaired yet.
    pub is_damaged: bool,
    /// Whether the disk is too full to append entries.
    pub is_full: bool,
}

/// Checksums of the settings that must match on all nodes. They detect a mismatch without revealing
/// the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConfigChecksum {
    /// Checksum of the node ids in `dLegerPeers`.
    nodes: u32,
    addresses: u32,
    /// Checksum of the configuration keys, other than `dLegerPeers`, that must be equal on all
    /// nodes.
    others: u32,
}

impl ConfigChecksum {
    pub(crate) fn of(
        peers: &BTreeMap<NodeId, String>,
        others: &[(&'static str, String)],
    ) -> ConfigChecksum {
        let lines = others.iter().map(|(key, value)| format!("{key}={value}\n"));
        let mut tag = ConfigChecksum {
            nodes: 0,
            addresses: 0,
            others: lines.fold(0, |crc, line| crc32c_append(crc, line.as_bytes())),
        };
        for (node, address) in peers {
            tag.nodes = crc32c_append(tag.nodes, &node.to_le_bytes());
            // The sum ignores which id has which address, because a node in controller mode starts
            // with a guess. The handshake reports a wrong id.
            tag.addresses = tag.addresses.wrapping_add(crc32c(address.as_bytes()));
        }
        tag
    }

    /// Returns whether both configurations list the same node ids, at any addresses.
    pub(crate) fn same_nodes(self, other: ConfigChecksum) -> bool {
        self.nodes == other.nodes
    }

    /// Describes for a log line how the two `dLegerPeers` values differ, if they do.
    pub(crate) fn difference(self, other: ConfigChecksum) -> Option<&'static str> {
        match (self.same_nodes(other), self.addresses == other.addresses) {
            (true, true) => None,
            (true, false) => Some("other addresses"),
            (false, _) => Some("other nodes"),
        }
    }

    /// Returns whether the keys other than `dLegerPeers` have the same values.
    pub(crate) fn same_others(self, other: ConfigChecksum) -> bool {
        self.others == other.others
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_between_peer_lists_are_detected() {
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
