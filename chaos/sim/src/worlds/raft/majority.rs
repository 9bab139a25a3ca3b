//! Detects periods of quorum loss, in which no node can reach a majority.
//!
//! The history checker requires that a write which starts in such a period is not acknowledged
//! before the period ends. A leader needs responses, so a link counts only if it works in both
//! directions. A message sent before a partition may still arrive, and its response may return over
//! a link that was repaired later. Every change of connectivity therefore ends the period, and a
//! new period starts if there is still no majority.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Node;

/// Pairs of running nodes that reach each other in both directions. Each running node is also
/// paired with itself.
pub(crate) type Connectivity = BTreeSet<(Node, Node)>;

/// Computes the connectivity of the nodes in `up`. `is_linked` returns whether the link between two
/// nodes works in both directions.
pub(crate) fn connectivity(up: &[Node], is_linked: impl Fn(Node, Node) -> bool) -> Connectivity {
    let pairs = up.iter().flat_map(|a| up.iter().map(|b| (*a, *b)));
    pairs.filter(|(a, b)| is_linked(*a, *b)).collect()
}

/// Returns the connectivity of a group without faults.
pub(crate) fn fully_connected(nodes: u64) -> Connectivity {
    let up: Vec<Node> = (1..=nodes).collect();
    connectivity(&up, |_, _| true)
}

/// Returns whether some node reaches a majority, counting itself.
pub(crate) fn has_majority(connectivity: &Connectivity, nodes: u64) -> bool {
    let mut reached: BTreeMap<Node, u64> = BTreeMap::new();
    for (a, _) in connectivity {
        *reached.entry(*a).or_default() += 1;
    }
    reached.into_values().any(|count| count > nodes / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_needs_running_nodes_and_working_links() {
        for (up, cuts, majority) in [
            (vec![1, 2, 3], vec![], true),
            (vec![1, 2], vec![], true),
            (vec![2], vec![], false),
            (vec![], vec![], false),
            (vec![1, 2], vec![(1, 2)], false),
            // In a bridge partition, the node in the middle reaches a majority.
            (vec![1, 2, 3], vec![(1, 3)], true),
            (vec![1, 2, 3], vec![(1, 2), (2, 3), (1, 3)], false),
            // Partitions between clients and nodes do not affect the quorum.
            (vec![1, 2], vec![(0, 1)], true),
        ] {
            let connectivity = connectivity(&up, |a, b| !cuts.contains(&(a.min(b), a.max(b))));
            assert_eq!(has_majority(&connectivity, 3), majority, "{up:?} {cuts:?}");
        }
        let pairs = fully_connected(3);
        assert!(has_majority(&pairs, 5));
        assert!(!has_majority(&pairs, 7));
    }
}
