//! Drills for operators: a fault is done to a group under load, and the report says how long service was away and
//! whether a promise was broken.
//!
//! `kind` names the drills, `scripts` are their steps, `group` is what they are done to, `stretch` the clients beside them and
//! their history, `judge` asks the checker, `must` judges what is promised of one kind of drill, `report` tells people.

mod claims;
mod error;
mod expectations;
mod external_cluster;
mod group;
mod judge;
mod kind;
pub mod modes;
mod phase;
pub mod report;
mod run;
mod scene;
mod scripts;
mod watch;

pub use error::DrillError;
pub use external_cluster::{Given, GivenError};
pub use group::Group;
pub use kind::{Kind, Verb};
pub use phase::{PROBE_TIMEOUT, Settings};
pub use run::{Drilled, drill, skipped};
pub use watch::{Watch, watch};
