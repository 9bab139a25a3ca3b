//! The error type of all requests.

use quorumlog_protocol::access::Denied;
use quorumlog_protocol::body::BodyError;
use quorumlog_protocol::frame::truncate_remark;
use quorumlog_protocol::header::FieldError;
use quorumlog_raft::{NodeId, ProposeError, Refusal};

use super::response::ClientResponse;

/// The other causes for which a node reports no free bytes.
const NO_FREE_BYTES: &str =
    ", or its file system lacks inodes or reports a size of 0 (see `quorumlog status`)";

/// The response to a request, or the reason why there is none.
pub type Outcome = Result<ClientResponse, Failure>;

/// The reason why a request has no result: a refusal, or an unknown result.
///
/// Every variant except [`Failure::Unknown`] is a refusal: the write is in no log and never will
/// be. [`Failure::NoQuorum`] is RocketMQ's `IN_SYNC_REPLICAS_NOT_ENOUGH`. Each transport maps the
/// variants to its own status codes.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Failure {
    /// The request failed a check. A retry of the same request fails in the same way.
    #[error("{message}")]
    Invalid {
        /// The check that failed.
        cause: Cause,
        /// The explanation for the client. Many of these texts must match RocketMQ's.
        message: String,
    },
    /// No majority, or fewer replicas than the acknowledgement policy requires, is available. A
    /// timeout alone does not show that: see `routing::diagnosis`.
    #[error("{0}")]
    NoQuorum(String),
    /// This node is not the leader. A retry at another node, or later, can succeed.
    #[error("this node is not the leader")]
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// The leader's disk is nearly full. An operator must free space.
    #[error(
        "the broker's disk is nearly full: {free} bytes are free and {reserve} bytes are reserved \
         (diskReserveBytes, diskSpaceWarningLevelRatio){}",
        if *.free == 0 { NO_FREE_BYTES } else { "" }
    )]
    DiskFull {
        /// The free space on the leader's disk, in bytes.
        free: u64,
        /// The disk space that client writes may not use, in bytes.
        reserve: u64,
    },
    /// So many replicas have a nearly full disk that no majority can store the write.
    #[error(
        "no majority can store the write, because the disks of other nodes are nearly full \
         (diskReserveBytes, diskSpaceWarningLevelRatio)"
    )]
    ReplicasFull,
    /// The write is larger than a log entry may be.
    #[error("the write needs {bytes} bytes in the log, but the limit is {limit}")]
    TooLarge {
        /// The encoded size of the write, in bytes.
        bytes: u64,
        /// The largest permitted size of a write, in bytes.
        limit: u64,
    },
    /// A queue or another bounded resource is full, or the request has timed out in a group that
    /// works. A later retry can succeed.
    #[error("{0}")]
    Busy(String),
    /// A read cannot be served at the moment. A later retry can succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The write was proposed, but its outcome is unknown. It may still be applied, at most once.
    #[error("{0}")]
    Unknown(String),
    /// No majority can store the write, because the tail has filled the disk of a witness.
    #[error("{}", Refusal::WitnessFull)]
    WitnessFull,
    /// The local state lacks the requested item, but a node with newer state may have it. Holds the
    /// outcome to return if no other node has it. The router resolves this variant, so it is never
    /// forwarded.
    #[error("the requested item is not in this node's state")]
    NotHere(Box<Outcome>),
    /// A disk is full, and retention can free no space. The node of the producer adds the advice,
    /// so this variant is never forwarded.
    #[error("{full}. {advice}")]
    Held {
        /// [`Failure::DiskFull`] or [`Failure::ReplicasFull`].
        full: Box<Failure>,
        /// The cause whose removal would free space, and its remedy.
        advice: String,
    },
    /// This node lacks the state that the request needs, although the group has a working leader.
    /// Another node can serve the request. This variant is never forwarded.
    #[error("{0}")]
    CatchingUp(String),
}

quorumlog_tagged::tagged!(Failure {
    0 => Invalid { cause, message },
    1 => NoQuorum(text),
    2 => NotLeader { leader },
    3 => DiskFull { free, reserve },
    4 => ReplicasFull,
    5 => TooLarge { bytes, limit },
    6 => Busy(text),
    7 => Unavailable(text),
    8 => Unknown(text),
    9 => WitnessFull,
} except NotHere, Held, CatchingUp);

/// The check that an invalid request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A field or the body is missing or cannot be decoded.
    Malformed,
    /// A name or a number is outside its permitted range.
    InvalidParameter,
    /// The queue id is outside the topic's queues.
    IllegalQueue,
    /// The body or the properties of a message cannot be stored.
    IllegalMessage,
    /// The operation is not possible in the current state of its transaction or timer message.
    IllegalOperation,
    /// The filter expression cannot be parsed.
    InvalidFilter,
    /// The receipt does not refer to a message that is in flight.
    InvalidReceipt,
    /// The port does not serve this type of request.
    Unsupported,
    /// The configuration disables the requested feature.
    Disabled,
    /// Access control has rejected the caller.
    Denied,
    /// The topic or the broker does not permit the operation.
    Forbidden,
    /// Consumption is disabled for the consumer group.
    GroupForbidden,
    /// The topic lacks the read permission.
    TopicForbidden,
    /// Broadcasting is disabled for the consumer group.
    BroadcastForbidden,
    /// The topic does not exist.
    TopicNotFound,
    /// The consumer group does not exist.
    GroupNotFound,
    /// The consumer group has no offset in the queue.
    OffsetNotFound,
    /// No message is stored at the given position.
    MessageNotFound,
    /// The client, or every member of the group, is not connected.
    ClientNotFound,
    /// No heartbeat has announced a subscription of the consumer group to the topic.
    SubscriptionNotFound,
    /// The subscription that heartbeats announced is older than the subscription of the request.
    SubscriptionOutdated,
    /// The limit on long polls is reached.
    TooManyPolls,
    /// The broker or another client failed while it carried out the request.
    Failed,
    /// An admin request failed with this remoting response code.
    Admin(i32),
    /// The topic does not accept the type of the message.
    WrongMessageType,
}

quorumlog_tagged::tagged!(Cause {
    0 => Malformed,
    1 => InvalidParameter,
    2 => IllegalQueue,
    3 => IllegalMessage,
    4 => IllegalOperation,
    5 => InvalidFilter,
    6 => InvalidReceipt,
    7 => Unsupported,
    8 => Disabled,
    9 => Denied,
    10 => Forbidden,
    11 => GroupForbidden,
    12 => TopicForbidden,
    13 => BroadcastForbidden,
    14 => TopicNotFound,
    15 => GroupNotFound,
    16 => OffsetNotFound,
    17 => MessageNotFound,
    18 => ClientNotFound,
    19 => SubscriptionNotFound,
    20 => SubscriptionOutdated,
    21 => TooManyPolls,
    22 => Failed,
    23 => Admin(code),
    24 => WrongMessageType,
});

impl Cause {
    /// Returns a [`Failure::Invalid`] with this cause. The message may quote the request, so it
    /// is truncated to 4 KiB.
    pub fn refusal(self, message: impl Into<String>) -> Failure {
        Failure::Invalid {
            cause: self,
            message: truncate_remark(message.into()),
        }
    }
}

impl Failure {
    /// Returns the failed check, if the request was invalid.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Failure::Invalid { cause, .. } => Some(*cause),
            _ => None,
        }
    }

    /// Returns whether the write is in no log and never will be.
    pub fn is_definite(&self) -> bool {
        !matches!(self, Failure::Unknown(_))
    }

    /// Returns whether another node, or this node a moment later, may serve the request.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Failure::NoQuorum(_)
                | Failure::NotLeader { .. }
                | Failure::Busy(_)
                | Failure::Unavailable(_)
                | Failure::CatchingUp(_)
        )
    }

    /// Marks the refusal as based on local state that may be stale. See [`Failure::NotHere`].
    #[must_use]
    pub fn not_here(self) -> Failure {
        Failure::NotHere(Box::new(Err(self)))
    }

    /// Converts the refusal into the error of a read. A read changes nothing, so every failure
    /// except an invalid request and load becomes [`Failure::Unavailable`].
    #[must_use]
    pub fn for_read(self) -> Failure {
        match self {
            Failure::Invalid { .. } | Failure::NotHere(_) | Failure::Busy(_) => self,
            other => Failure::Unavailable(other.to_string()),
        }
    }
}

/// The error of an admin request: a remoting response code and its remark.
impl From<(i32, String)> for Failure {
    fn from((code, remark): (i32, String)) -> Failure {
        Cause::Admin(code).refusal(remark)
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Failure {
        Cause::Denied.refusal(denied.to_string())
    }
}

impl From<FieldError> for Failure {
    fn from(error: FieldError) -> Failure {
        Cause::Malformed.refusal(error.to_string())
    }
}

impl From<BodyError> for Failure {
    fn from(error: BodyError) -> Failure {
        Cause::Malformed.refusal(error.to_string())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        match refusal {
            Refusal::NotLeader { leader } => Failure::NotLeader { leader },
            Refusal::NotReady => Failure::NotLeader { leader: None },
            Refusal::DiskFull { free, reserve } => Failure::DiskFull { free, reserve },
            Refusal::ReplicasFull => Failure::ReplicasFull,
            Refusal::WitnessFull => Failure::WitnessFull,
            Refusal::TooLarge { bytes, limit } => Failure::TooLarge { bytes, limit },
            other @ (Refusal::NoLease { .. }
            | Refusal::ReplicasStalled
            | Refusal::ReplicasBehind
            | Refusal::Stopping) => Failure::NoQuorum(other.to_string()),
        }
    }
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Failure {
        match error {
            ProposeError::Refused(refusal) => refusal.into(),
            ProposeError::Unknown(why) => Failure::Unknown(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// gRPC reports [`Failure::Unavailable`] with its code for missing replicas.
    #[test]
    fn a_read_that_waits_for_memory_stays_busy() {
        let busy = Failure::Busy("memory".into());
        assert_eq!(busy.clone().for_read(), busy);
        let missing = Failure::NoQuorum("why".into()).for_read();
        assert_eq!(missing, Failure::Unavailable("why".into()));
    }
}
