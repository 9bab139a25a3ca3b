//! Fault-injection scenarios for developers. A scenario starts a cluster under load, injects faults
//! and asserts a property. The runner then heals the cluster, drains it and runs the checker.
//!
//! - `catalogue` lists the scenarios, and `dispatch` maps their names to code.
//! - `process`, `network`, `storage`, `clients`, `kinds` and `operator` implement them.
//! - `context` holds the state of a run and injects the faults.
//! - `runner` executes a run, and `verdict` decides its result.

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
mod timer_lag;
mod verdict;

pub use catalogue::{Scenario, all, find};
pub(crate) use context::Run;
pub(crate) use context::fault::Fault;
pub use runner::{RunError, Runner};
pub use verdict::{Record, Verdict, exit_status};

pub use quorumlog_drills::checker::Coverage;
