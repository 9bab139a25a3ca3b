//! Simulation of master/slave mode, with name servers and an operator.
//!
//! - [`plan`] derives the mode and the schedule of faults and operator actions from the seed.
//! - `site` holds the machines, which run `processes` and `clients`.
//! - `world` steps the site, `faults` and `offline` execute the plan, and `recovery` checks
//!   liveness.
//! - `check` verifies the safety invariants. It judges the ground truth that `takeovers` records by
//!   the pure functions in `rules`.

mod check;
mod clients;
pub mod counts;
mod faults;
mod offline;
pub mod plan;
mod processes;
mod recovery;
mod rules;
mod site;
mod takeovers;
mod world;

use std::sync::Arc;

use self::plan::Plan;
use self::world::World;
use crate::check::verdict::Verdict;
use crate::driver::{Driver, Outcome};
use crate::trace::Trace;

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let mut world = World::new(plan.clone(), trace.clone());
    let violation = run_phases(&mut world, &plan).err();
    trace.note_end(violation.as_ref(), &world.site.simulation.network);
    let counts = world.into_counts();
    Outcome { violation, counts }
}

fn run_phases(world: &mut World, plan: &Plan) -> Verdict {
    let mut faults = plan.faults.iter().peekable();
    while world.site.now_ms < plan.fault_phase_ms {
        while let Some(fault) = faults.next_if(|fault| fault.at_ms <= world.site.now_ms) {
            world.begin(fault);
        }
        world.step()?;
    }
    let master = world.recover()?;
    let log = world.site.directory(master).and_then(|dir| dir.log());
    world
        .checker
        .finish(&world.site, &log.unwrap_or_default(), &mut world.counts)
}
