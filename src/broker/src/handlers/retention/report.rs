//! The part of a status report about the protected consumer groups.

use serde::{Deserialize, Serialize};

/// The findings of one node about the protected groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProtectionReport {
    /// The number of protected groups.
    pub groups: u64,
    /// Some groups that keep the oldest segment, if it is due for deletion or the disk is tight.
    pub holding: Vec<String>,
    /// Some protected groups that permit broadcasting, whose offsets the broker does not know.
    pub broadcasting: Vec<String>,
    /// If there are protected groups: the data nodes that would ignore them as the leader.
    pub older_nodes: Vec<String>,
}
