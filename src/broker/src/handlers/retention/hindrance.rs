//! The causes for which retention frees no space, each with a remedy that works on a full disk.
//!
//! Only the leader's round can tell which cause applies. The other nodes copy its text from the
//! leader's report, because the node of a producer adds it to a refusal.

use quorumlog_client::status::{LogHolder, UNKNOWN_READERS};

use super::limits::Unreported;

/// The reason why a round has not deleted the oldest segment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Hindrance {
    #[error(
        "No message is due for deletion: delete other files, enlarge the disk, or lower \
         fileReservedTime with `quorumlog config set` and run `quorumlog retention delete-expired`"
    )]
    NothingDue,
    #[error(
        "Deleted segments free no space: remove the hard links or snapshots of the data directory"
    )]
    FreesNothing,
    /// Holds the first group with unread messages in the oldest segment, and the number of others.
    #[error(
        "Retention keeps the unread messages of consumer group {}{}: start its consumers, or run \
         `{}`",
        .0.group,
        if *.1 == 0 { String::new() } else { format!(" (and of {} more: see `quorumlog status`)", .1) },
        .0.release_command()
    )]
    Unread(LogHolder, usize),
    /// Holds a topic whose own retention time is longer than the age of the due segments.
    #[error(
        "The reserve.time of topic {0} keeps the oldest segment: lower it, purge the topic, or \
         enlarge the disk"
    )]
    Kept(String),
    /// Holds a topic that has never been trimmed.
    #[error(
        "A name server or another broker group does not name the readers of topic {0}: start it, \
         give both groups one cluster secret, or run `quorumlog broker-group forget` if it is gone. To \
         give up their messages, add {UNKNOWN_READERS} to disposableGroups \
         (docs/reference/retention.md#readers-in-other-broker-groups)"
    )]
    UnknownReaders(String),
    /// Holds a group that this node may not create, and a topic that has never been trimmed.
    #[error(
        "Consumer group {0} reads topic {1} in another broker group: create that group here, or \
         add it to disposableGroups"
    )]
    MissingReader(String, String),
    /// Holds the group with the most letters in the segments that are due.
    #[error(
        "Dead letters fill the oldest segments: run `quorumlog dead-letter purge {0}`, or \
         enlarge the disk and resend them"
    )]
    DeadLetters(String),
    #[error(
        "Pending messages fill the segments that are due for deletion: wait for their delivery, \
         recall them, or make more segments due with a lower fileReservedTime"
    )]
    Pending,
    #[error(
        "The disk has no room for copies of the POP messages in flight in the oldest segment: \
         acknowledge them, delete their groups, or free disk space"
    )]
    Popped,
    #[error(
        "The disk is too full to record a deletion: delete other files, or lower diskReserveBytes \
         (docs/guides/runbooks.md#free-disk-space)"
    )]
    NoSpace,
    #[error(transparent)]
    Unreported(Unreported),
}
