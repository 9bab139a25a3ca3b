//! Simulation of voters whose files have different retention limits.
//!
//! A producer writes throughout. Nodes restart with new files, the leadership moves, and an
//! operator overrides the files. Each deletion is checked against the limits of every voter (I-69).
//! After each episode, the log must shrink to the limits that the voters have in common (I-70).

mod plan;
mod world;

pub use self::plan::Plan;
pub use self::world::run;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("deletions", 500),
    ("leader_changes", 100),
    ("restrained_leaders", 50),
];
