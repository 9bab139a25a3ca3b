//! Network partitions, implemented as nftables rules on the bridge. Each direction between two
//! endpoints can be cut separately. The links stay up, so the nodes see only packet loss. ARP is
//! not filtered, so that a one-way cut does not become a two-way cut.

use std::fmt::Write as _;

use super::netns::{CLIENT_PORT, Network};
use crate::cluster::ClusterError;

/// An endpoint of a path through the bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// The node with this index.
    Node(usize),
    /// The clients.
    Clients,
}

impl End {
    /// Returns the name of the endpoint's bridge port.
    pub fn port(self) -> String {
        match self {
            End::Node(at) => format!("p{at}"),
            End::Clients => CLIENT_PORT.to_owned(),
        }
    }
}

/// A one-way cut: packets from the first endpoint to the second are dropped.
pub type Cut = (End, End);

/// Returns the cuts for both directions between two endpoints.
pub fn both(a: End, b: End) -> [Cut; 2] {
    [(a, b), (b, a)]
}

/// Returns the cuts that isolate node `at` from all other nodes. Clients can still reach it.
pub fn isolated(at: usize, nodes: usize) -> Vec<Cut> {
    let mut cuts = deaf(at, nodes);
    cuts.extend(mute(at, nodes));
    cuts
}

/// Returns the cuts that drop all packets from other nodes to node `at`.
pub fn deaf(at: usize, nodes: usize) -> Vec<Cut> {
    others(at, nodes)
        .map(|other| (End::Node(other), End::Node(at)))
        .collect()
}

/// Returns the cuts that drop all packets from node `at` to other nodes.
pub fn mute(at: usize, nodes: usize) -> Vec<Cut> {
    others(at, nodes)
        .map(|other| (End::Node(at), End::Node(other)))
        .collect()
}

/// Returns whether some node still has two-way connectivity to enough nodes to form a majority.
pub fn leaves_majority(cuts: &[Cut], nodes: usize) -> bool {
    let joined = |a: usize, b: &usize| {
        let [there, back] = both(End::Node(a), End::Node(*b));
        !cuts.contains(&there) && !cuts.contains(&back)
    };
    (0..nodes).any(|at| others(at, nodes).filter(|other| joined(at, other)).count() >= nodes / 2)
}

fn others(at: usize, nodes: usize) -> impl Iterator<Item = usize> {
    (0..nodes).filter(move |other| *other != at)
}

impl Network {
    /// Atomically replaces the current cuts with `cuts`.
    ///
    /// # Errors
    ///
    /// Fails if `nft` fails.
    pub fn cut(&self, cuts: &[Cut]) -> Result<(), ClusterError> {
        let rules = rules(cuts);
        self.switch.tool("nft", "-f -").input(&rules).run()
    }

    /// Removes all cuts.
    ///
    /// # Errors
    ///
    /// Fails if `nft` fails.
    pub fn remove_cuts(&self) -> Result<(), ClusterError> {
        self.cut(&[])
    }

    /// Returns the number of packets dropped since the last [`Network::cut`]. Zero means that the
    /// cut had no effect.
    ///
    /// # Errors
    ///
    /// Fails if `nft` fails.
    pub fn dropped(&self) -> Result<u64, ClusterError> {
        let listing = self.switch.tool("nft", "list table bridge cuts");
        Ok(counted(&listing.output()?))
    }
}

/// Returns an nftables transaction that replaces the table of cuts.
fn rules(cuts: &[Cut]) -> String {
    let mut text = "add table bridge cuts\ndelete table bridge cuts\ntable bridge cuts {\n\
                    chain forward {\ntype filter hook forward priority 0\n"
        .to_owned();
    for (from, to) in cuts {
        let (from, to) = (from.port(), to.port());
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            text,
            "ether type ip iifname \"{from}\" oifname \"{to}\" counter drop"
        );
    }
    text.push_str("}\n}\n");
    text
}

/// Sums the `counter packets N` values in an nftables listing.
fn counted(listing: &str) -> u64 {
    listing
        .split("counter packets ")
        .skip(1)
        .filter_map(|rest| rest.split_whitespace().next()?.parse::<u64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_isolated_node_is_cut_from_and_to_each_other_node_only() {
        let mut cuts = isolated(1, 3);
        cuts.sort();
        let node = End::Node;
        assert_eq!(
            cuts,
            [
                (node(0), node(1)),
                (node(1), node(0)),
                (node(1), node(2)),
                (node(2), node(1))
            ]
        );
        assert_eq!(deaf(0, 3), [(node(1), node(0)), (node(2), node(0))]);
        assert_eq!(mute(0, 3), [(node(0), node(1)), (node(0), node(2))]);
    }

    #[test]
    fn a_majority_is_left_while_one_node_can_lead() {
        let node = End::Node;
        let every: Vec<Cut> = (0..3).flat_map(|at| mute(at, 3)).collect();
        for (cuts, left) in [
            (vec![], true),
            (isolated(0, 3), true),
            (deaf(2, 3), true),
            (both(node(0), node(1)).to_vec(), true),
            // Every node receives from one other node, but no pair has two-way connectivity.
            (
                vec![(node(0), node(1)), (node(1), node(2)), (node(2), node(0))],
                false,
            ),
            (every, false),
        ] {
            assert_eq!(leaves_majority(&cuts, 3), left, "{cuts:?}");
        }
        let two: Vec<Cut> = [isolated(0, 5), isolated(1, 5)].concat();
        assert!(leaves_majority(&two, 5));
        assert!(!leaves_majority(&[two, isolated(2, 5)].concat(), 5));
    }

    #[test]
    fn dropped_packets_are_added_up() {
        let listing = "iifname \"p0\" counter packets 12 bytes 700 drop\n\
                       iifname \"p1\" counter packets 3 bytes 90 drop";
        assert_eq!(counted(listing), 15);
    }
}
