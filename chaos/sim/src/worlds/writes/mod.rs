//! Simulation of the write path: pipelined sends and metadata changes at all nodes of a group,
//! while responses are lost, packets are delayed, connections are reset and nodes fail.
//!
//! - [`plan`] derives the fault schedule from the seed.
//! - `world` runs the nodes, injects the faults, and observes the committed state after every step.
//! - `clients` send the requests, and `objects` defines the metadata that the requests change.
//! - `history` records the requests and the observations, and checks the invariants.
//! - `model` is the sequential specification of an object.
//! - `workload` runs all clients. `pulls`, `pops`, `transactions` and `hostile` hold their
//!   invariants.
//! - [`testbed`] runs a group for directed tests.

mod clients;
mod history;
mod hostile;
mod model;
mod objects;
pub mod plan;
mod pops;
mod pulls;
pub mod testbed;
mod transactions;
mod workload;
mod world;

pub use self::world::run;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 30_000),
    ("blocked_writes", 3000),
    ("commits_after_pulls", 200),
    ("crashes", 15),
    ("delayed_packets", 30),
    ("deletions_after_pulls", 70),
    ("greedy_bursts", 30),
    ("inbound_cuts", 10),
    ("leader_changes", 30),
    ("lost_responses", 80),
    ("partitions", 10),
    ("pauses", 10),
    ("pops", 800),
    ("pull_offsets_stored", 300),
    ("refused", 500),
    ("refused_pops", 4),
    ("requests_without_faults", 6000),
    ("resets", 50),
    ("resets_after_pulls", 70),
    ("short_writes", 20_000),
    ("stalled_readers", 30),
    ("thin_links", 40),
    ("transaction_commits", 150),
    ("transaction_rollbacks", 80),
    ("unknown", 100),
    ("unknown_pops", 15),
];
