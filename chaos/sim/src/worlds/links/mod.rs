//! Simulation of links that work in one direction, of slow name lookups, and of leadership
//! transfers.
//!
//! A run consists of rounds. Each round begins with a healthy group, applies faults that then stay
//! unchanged, and compares the claims of each node with its behaviour. Some runs end with a
//! preferred leader that has a handicap.
//!
//! - [`Plan`] derives the rounds from the seed.
//! - `world` runs the nodes and plays the rounds.
//! - `probe` has the requests of the clients.
//! - `rules` checks the invariants.

mod plan;
mod probe;
mod rules;
mod world;

pub use self::plan::Plan;
pub use self::world::run;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("failed_transfers", 3),
    ("leader_changes", 20),
    ("placements", 5),
    ("rounds_with_slow_lookups", 20),
    ("unready_nodes", 100),
];
