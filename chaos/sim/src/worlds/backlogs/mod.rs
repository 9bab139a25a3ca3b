//! Simulation of small disks that a stopped consumer group or a file system snapshot fills.
//!
//! A producer writes throughout, and retention deletes by age, by size or by disk usage. A
//! protected group, and under the age limit also a group without a setting, must receive all its messages and retries (I-78), and sends must resume after
//! its backlog has ended (I-70). Dead letters must outlive the log (I-79). Deletions that free no
//! space must stop (I-80). A group with a rare tag must hold the log only for its matches
//! (I-86). A quarter of the runs raise the format level, and end with a size limit of the
//! producer's topic, which must count what it deletes (I-88).

mod clients;
mod plan;
mod world;

pub use self::plan::Plan;
pub use self::world::run;

/// Minimum totals of the counters per 100 seeds. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("backlogs_read", 40),
    ("backlogs_released", 10),
    ("backlogs_of_retries", 10),
    ("default_groups", 15),
    ("leader_changes", 50),
    ("rare_tags", 10),
    ("snapshots", 10),
    ("topic_limits", 15),
];
