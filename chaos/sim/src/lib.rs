//! Deterministic simulation of quorumlog. A seed always produces the same run.
//!
//! Real nodes, started through [`quorumlog::node::start`], run in one thread on simulated disks,
//! network and clocks.
//!
//! - [`plan`] derives the sizes, workload and fault schedule from the seed.
//! - [`world`] executes a plan on the nodes of [`host`], with the workload of [`clients`].
//! - `check` verifies the invariants after every step and at the end. The history checker is the
//!   one in `quorumlog-chaos`, which also checks real processes.
//! - [`master_slave`] is a second simulation, of a master, its slaves, name servers and an
//!   operator.
//! - [`delivery`] is a third simulation, of timers, transactions, retries and POP.
//! - [`writes`] is a fourth simulation, of pipelined writes under lost responses and late packets.
//! - [`forks`] is a fifth simulation, of volumes that are wiped or rolled back, and then return.
//! - [`links`] is a sixth simulation, of one-way links, name lookups and leadership transfers.
//! - [`driver`] steps every world, and `member` has the voters of the last four.
//! - [`scripted`] runs integration tests on virtual time.
//! - [`trace`] records the events of a run.
//! - [`sweep`] runs many seeds, and sums up their coverage.

mod check;
pub mod clients;
pub mod delivery;
pub mod driver;
pub mod forks;
pub mod host;
pub mod links;
pub mod master_slave;
mod member;
pub mod plan;
pub mod scripted;
pub mod sweep;
pub mod trace;
pub mod world;
pub mod writes;

pub use check::counts;
pub use check::verdict::Violation;
