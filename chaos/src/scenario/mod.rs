//! Scenarios: what is done to a cluster, under which load, and what must be seen. `catalogue` has
//! them all, one file per family their code; `context` is what a scenario works with, `fault` the faults that end and undo themselves,
//! `evidence` reads the history while it runs, `runner` and `finish` start, heal, drain and check, `verdict`
//! decides what a run proved.

mod catalogue;
mod clients;
mod context;
mod dispatch;
mod error;
mod kinds;
mod network;
mod operator;
mod prelude;
mod process;
mod refusal;
mod runner;
mod storage;
mod verdict;

pub use catalogue::{Scenario, Tier, all, find};
pub(crate) use context::Run;
pub(crate) use context::fault::Fault;
pub use runner::{RunError, Runner};
pub use verdict::{Record, Verdict, exit_status};

pub use crate::checker::Coverage;
