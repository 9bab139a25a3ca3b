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

/// Computes the connectivity of the nodes in `up`. `cuts` lists the directions that drop messages,
/// and `held` lists the pairs whose messages are delayed.
pub(crate) fn connectivity(
    up: &[Node],
    cuts: &BTreeSet<(Node, Node)>,
    held: &BTreeSet<(Node, Node)>,
) -> Connectivity {
    let mut connectivity = Connectivity::new();
    for a in up {
        for b in up {
            let apart = [(*a, *b), (*b, *a)]
                .iter()
                .any(|pair| cuts.contains(pair) || held.contains(pair));
            if !apart {
                connectivity.insert((*a, *b));
            }
        }
    }
    connectivity
}

/// Returns the connectivity of a group without faults.
pub(crate) fn fully_connected(nodes: u64) -> Connectivity {
    let up: Vec<Node> = (1..=nodes).collect();
    connectivity(&up, &BTreeSet::new(), &BTreeSet::new())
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
    fn a_majority_needs_running_nodes_and_links_in_both_directions() {
        let none = BTreeSet::new;
        for (up, cuts, held, majority) in [
            (vec![1, 2, 3], none(), none(), true),
            (vec![1, 2], none(), none(), true),
            (vec![2], none(), none(), false),
            (vec![], none(), none(), false),
            // A one-way partition or a held link disconnects the pair.
            (vec![1, 2], [(2, 1)].into(), none(), false),
            (vec![1, 2], none(), [(1, 2)].into(), false),
            // In a bridge partition, the node in the middle reaches a majority.
            (vec![1, 2, 3], [(1, 3), (3, 1)].into(), none(), true),
            (
                vec![1, 2, 3],
                [(1, 2), (2, 3), (3, 1)].into(),
                none(),
                false,
            ),
            // Partitions between clients and nodes do not affect the quorum.
            (vec![1, 2], [(0, 1), (1, 0)].into(), none(), true),
        ] {
            let connectivity = connectivity(&up, &cuts, &held);
            let case = format!("{up:?} {cuts:?} {held:?}");
            assert_eq!(has_majority(&connectivity, 3), majority, "{case}");
        }
        let pairs = fully_connected(3);
        assert!(has_majority(&pairs, 5));
        assert!(!has_majority(&pairs, 7));
    }
}
