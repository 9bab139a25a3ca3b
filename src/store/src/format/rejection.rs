//! The reasons for which apply rejects a command.

use quorumlog_protocol::access::ChangeError;

/// The precondition that a command violates. Sessions record it in the replicated state, so it is
/// a value, and its wording can differ between releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// An offset epoch does not start its segment.
    #[error("an offset epoch must begin before any message of its segment")]
    EpochAfterMessages,
    /// A trim is invalid.
    #[error("a trim must list its queues in order, and cover only sealed segments")]
    Trim,
    /// A topic is invalid.
    #[error("a topic has an invalid name or too many queues")]
    Topic,
    /// The command would delete a system topic.
    #[error("the topic holds pending messages and cannot be deleted")]
    PendingTopic,
    /// A time or a duration is invalid.
    #[error("a time is out of range")]
    Time,
    /// A queue offset is invalid.
    #[error("a queue offset is negative or out of order")]
    Offset,
    /// The merged attributes of a consumer group exceed their limit.
    #[error("the group's attributes are too large")]
    GroupAttributes,
    /// Too many voters would be in maintenance.
    #[error(
        "the voters that are not in maintenance would be no majority. End the maintenance of \
         another node, or add a voter"
    )]
    Maintenance,
    /// A change of a user is invalid.
    #[error("{0}")]
    User(ChangeError),
    /// The command belongs to a format level that the group has not reached.
    #[error("the command needs a higher format level: finalize the upgrade first")]
    Level,
}

quorumlog_tagged::tagged!(Rejection {
    0 => EpochAfterMessages,
    1 => Trim,
    2 => Topic,
    3 => PendingTopic,
    4 => Time,
    5 => Offset,
    6 => GroupAttributes,
    7 => Maintenance,
    8 => User(error),
    9 => Level,
});
