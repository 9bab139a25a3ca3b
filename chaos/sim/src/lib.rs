//! Deterministic simulation of quorumlog. A seed always produces the same run.
//!
//! Real nodes, started through [`quorumlog_broker::node::start`], run in one thread on simulated disks,
//! network and clocks.
//!
//! - [`plan`] derives the sizes, workload and fault schedule from the seed.
//! - [`worlds`] execute plans on the nodes of [`host`], with the workload of [`clients`].
//! - `check` verifies the invariants after every step and at the end. The history checker is the
//!   one in `quorumlog-drills`, which also checks real processes.
//! - [`driver`] steps every world, and `member` has the voters that most worlds use.
//! - [`scripted`] runs integration tests on virtual time.
//! - [`trace`] records the events of a run.
//! - [`sweep`] runs many seeds, and sums up their coverage.

mod check;
pub mod clients;
pub mod driver;
pub mod host;
mod member;
pub mod plan;
pub mod scripted;
pub mod sweep;
pub mod trace;
pub mod worlds;

pub use check::counts;
pub use check::verdict::Violation;
