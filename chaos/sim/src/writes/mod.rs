//! Simulation of the write path: pipelined sends and metadata changes at all nodes of a group, while
//! responses are lost, packets are delayed, connections are reset and nodes fail.
//!
//! - [`plan`] derives the fault schedule from the seed.
//! - `world` runs the nodes, injects the faults, and observes the committed state after every step.
//! - `clients` send the requests, and `objects` defines the metadata that the requests change.
//! - `history` records the requests and the observations, and checks the invariants.
//! - `model` is the sequential specification of an object.

mod clients;
mod history;
mod model;
mod objects;
pub mod plan;
mod world;

use std::sync::Arc;

use self::plan::Plan;
use self::world::World;
use crate::check::counts::Counters;
use crate::trace::Trace;
use crate::world::Outcome;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 30_000),
    ("crashes", 15),
    ("delayed_packets", 30),
    ("leader_changes", 30),
    ("lost_responses", 80),
    ("partitions", 10),
    ("pauses", 10),
    ("refused", 500),
    ("resets", 50),
    ("unknown", 100),
];

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome<Counters> {
    let mut world = World::new(plan, trace.clone());
    let violation = world.run().err();
    if let Some(violation) = &violation {
        trace.note(format_args!("violation: {violation:?}"));
    }
    let counts = world.into_counts();
    Outcome { violation, counts }
}
