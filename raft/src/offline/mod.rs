//! Operator procedures on a data directory: backup, recovery, salvage, and the creation of a log.
//!
//! All mark their target with the file `unrecovered` before they change it. A node refuses to
//! start while that file exists, and only a completed recovery or creation removes it. Neither a
//! backup nor an interrupted procedure can therefore enter a group as if it were a current replica.

mod backup;
mod contents;
mod copier;
mod damaged;
mod error;
mod links;
mod log_end;
mod new_log;
mod progress;
mod purpose;
mod recovery;
mod salvage;
mod survey;
mod tail;
#[cfg(test)]
mod tests;

pub use self::backup::{backup, linked_backup, marker_if_vacant};
pub use self::contents::{CheckPayload, Contents, is_unrecovered};
pub use self::error::OfflineError;
pub use self::links::{Links, check_links};
pub use self::log_end::LogEnd;
pub use self::new_log::NewLog;
pub use self::progress::{Extent, OnProgress, Progress};
pub use self::purpose::Purpose;
pub use self::recovery::{Recovery, Sources, TailChanges, TailChoice, Unchecked};
pub use self::salvage::{DamagedLog, IntactEntry, read_intact};
use crate::group::RaftConfig;
use crate::log::{FlushMode, Options};
use crate::types::NodeId;

/// Returns the options with which a tool writes the log of the stopped `node`.
fn log_options(config: &RaftConfig, group: String, node: NodeId) -> Options {
    Options {
        dir: config.dir.clone(),
        group,
        node,
        level_max: config.level_max,
        is_witness: false,
        segment_bytes: config.segment_bytes,
        trim_position: config.trim_position,
        cache_bytes: 0,
        direct_io: false,
        reserve: 0,
        flush: FlushMode::Sync,
    }
}
