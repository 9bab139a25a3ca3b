//! Simulation of accidents that fork the log: all volumes are wiped or rolled back, the group
//! continues, and some of the replaced volumes return.
//!
//! - [`Plan`] derives the accident from the seed.
//! - `world` runs the nodes and a producer, and plays the accident and the runbook.
//! - `observer` reads the messages of every node, and checks the invariants.
//! - `backups` rotates backups of all histories in one storage.

mod backups;
mod observer;
mod plan;
mod world;

pub use self::plan::Plan;
pub use self::world::run;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 3000),
    ("backups_deleted", 300),
    ("forks_of_wiped", 8),
    ("forks_of_rolled_back", 8),
    ("resolved", 10),
];
