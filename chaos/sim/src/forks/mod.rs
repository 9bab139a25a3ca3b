//! Simulation of accidents that fork the log: all volumes are wiped or rolled back, the group
//! continues, and some of the replaced volumes return.
//!
//! - [`Plan`] derives the accident from the seed.
//! - `world` runs the nodes and a producer, and plays the accident and the runbook.
//! - `observer` reads the messages of every node, and checks the invariants.

mod observer;
mod plan;
mod world;

use std::sync::Arc;

pub use self::plan::Plan;
use self::world::World;
use crate::check::counts::Counters;
use crate::trace::Trace;
use crate::world::Outcome;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 3000),
    ("forks_of_wiped", 8),
    ("forks_of_rolled_back", 8),
    ("resolved", 10),
];

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome<Counters> {
    let mut world = World::new(plan, trace);
    let violation = world.run().err();
    Outcome {
        violation,
        counts: world.into_counts(),
    }
}
