//! Simulation of two data nodes, a witness and a remote replica.
//!
//! A witness never interprets entries, so the nodes run the `raft` crate without a broker.
//!
//! - [`Plan`] derives a sequence of episodes from the seed.
//! - `ledger` has the state machine, and the outcome of every write.
//! - `node` is the process of a node, with its producer and its operator.
//! - `world` steps the nodes, and checks the safety invariants.
//! - `episodes` injects the faults, and checks that the group continues.

mod episodes;
mod ledger;
mod node;
mod plan;
mod world;

pub use self::episodes::run;
pub use self::plan::{Damage, Episode, Plan, Victim, Volume};

/// Minimum totals of the counters per 100 seeds.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 5000),
    ("witness_deletions", 300),
    ("longest_logs", 10),
    ("wipes", 5),
    ("rollbacks", 5),
    ("damaged_files", 5),
    ("full_witnesses", 5),
    ("replacements", 5),
    ("remote_outages", 2),
];

/// Like [`FLOORS`], for [`Plan::with_upgrade`].
pub(crate) const UPGRADE_FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 5000),
    ("downgrades", 25),
    ("interrupted_raises", 25),
    ("old_binary_exits", 90),
    ("snapshots", 10),
];

/// Like [`FLOORS`], for [`Plan::with_member_changes`].
pub(crate) const MEMBER_FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 5000),
    ("returns_while_listed", 10),
    ("returns_as_member", 30),
    ("returns_after_removal", 2),
    ("groups_of_five", 5),
];
