//! Names of the files in the data directory.

/// The directory of the state machine's checkpoints.
pub(crate) const CHECKPOINT: &str = "checkpoint";
pub(crate) const DAMAGED: &str = "damaged";
pub(crate) const FENCED: &str = "fenced";
pub(crate) const FOUNDER: &str = "founder";
/// The list of the hard links in a linked backup.
pub(crate) const LINKS: &str = "links";
pub(crate) const LOCK: &str = "LOCK";
pub(crate) const LOG: &str = "log";
pub(crate) const NODE_ID: &str = "node.id";
pub(crate) const PURGED: &str = "purged";
pub(crate) const RESYNC_MARKER: &str = "unfilled";
/// The scheduled backup's directory of hard links, which the node may remove.
pub(crate) const SCHEDULED_LINKS: &str = "linked-backup";
pub(crate) const UNRECOVERED: &str = "unrecovered";
pub(crate) const VOTE: &str = "vote";
