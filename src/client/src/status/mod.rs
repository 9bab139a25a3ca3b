//! Status reports of nodes and groups, and the decisions that nodes and tools both derive from
//! them.
//!
//! A node builds its report in the broker's `handlers::status`. Except for [`probe()`], the functions
//! here are pure.

mod backup;
pub mod placement;
mod probe;
mod reports;
mod requests;
mod retention;
pub mod settings;
mod unread;
pub mod upgrade;

pub use self::backup::backup_warnings;
pub use self::probe::{Expected, probe};
pub use self::reports::*;
pub use self::requests::{group_report, node_report};
pub use self::retention::{
    DeletionEffect, LogHolder, ProtectionReport, RetentionLimits, UNKNOWN_READERS,
};
pub use self::unread::{FORCED_DELETION, depends_on_forced_deletion, older_candidates};
