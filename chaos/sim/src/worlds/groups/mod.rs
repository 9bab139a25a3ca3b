//! Simulation of two broker groups and their name servers.
//!
//! One group is behind a group address, and the other has write fronts. Every node is a name
//! server, and registers with all nodes and with a standalone name server. A run consists of
//! rounds. Each round applies faults, changes a topic, and moves consumers between the nodes.
//!
//! - [`Plan`] derives the rounds from the seed, and has the layout of the machines.
//! - `world` runs the processes and plays the rounds.
//! - `clients` has the consumers and the operator.
//! - `probe` checks the invariants with the requests of a client.

mod clients;
mod plan;
mod probe;
mod world;

pub use self::plan::Plan;
pub use self::world::run;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("checks_during_faults", 20),
    ("leader_changes", 20),
    ("removed_voters", 5),
    ("topic_changes", 100),
];
