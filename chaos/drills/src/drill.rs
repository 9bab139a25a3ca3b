//! Failure drills for operators. A drill injects a fault into a replica group under load, and
//! reports how long the service was unavailable and whether a guarantee was violated.
//!
//! - `kind` lists the drills, and `scripts` contains their steps.
//! - `group` applies faults to a temporary group or to an `external_cluster`.
//! - `phase` runs the clients and records their history.
//! - `preconditions` checks a group before the first fault.
//! - `clients` starts models of RocketMQ's Java client, and `pauses` measures them.
//! - `created` removes the topics and consumer groups of a drill.
//! - `judge` runs the checker, and `expectations` checks the guarantees specific to one drill.
//! - `watch` measures a cluster without injecting faults.
//! - `deployed` has the drills of operator procedures and of applications, and their fixture.
//! - `run` repeats the steps of any drill, and builds its section of the report.
//! - `modes` compares the replication modes under the same faults.
//! - `report` writes the results as JSON and HTML.

mod clients;
mod created;
mod deployed;
mod error;
mod expectations;
mod external_cluster;
mod group;
mod judge;
mod kind;
pub mod modes;
mod pauses;
mod phase;
mod preconditions;
pub mod report;
mod run;
mod scripts;
mod state;
mod watch;

pub use created::{Created, Leftover};
pub use deployed::applications::Outage;
pub use deployed::procedures::Procedure;
pub use error::DrillError;
pub use external_cluster::{ExternalCluster, ExternalClusterError};
pub use group::{Equipment, Group};
pub use kind::{Kind, Named, Verb};
pub use phase::{PROBE_TIMEOUT, Settings};
pub use run::{Drilled, drill};
pub use watch::{Watch, Watched, watch};
