//! Simulation of a group whose nodes are in three zones, under more load than its links carry.
//!
//! One producer causes the load. A *bystander* at each node sends small messages, and its results
//! show whether the group distinguishes load from a failure. Most seeds add one fault.
//!
//! - [`Plan`] derives the distance, the load and the fault from the seed.
//! - `world` runs the nodes and the fault. `world::slow` has the faults that only slow a node down.
//! - `clients` sends the messages, and records their results.
//! - `rules` checks the invariants.

mod clients;
mod plan;
mod rules;
mod world;

pub use self::plan::Plan;
pub use self::world::run;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 100_000),
    ("busy", 500),
    ("leader_changes", 15),
    ("replicas_missing", 2000),
];
