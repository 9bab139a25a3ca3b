//! Why a request was not carried out, or may not have been, and which response code says so.

use quorumlog_raft::{NodeId, ProposeError, Refusal as LogRefusal};

use crate::protocol::body::BodyError;
use crate::protocol::codes::response;
use crate::protocol::frame::Reply;
use crate::protocol::header::FieldError;

/// Why a request has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Refusal {
    /// A check of the request failed, with RocketMQ's code for it. Trying again cannot help.
    #[error("{remark}")]
    Invalid { code: i32, remark: String },
    /// The reply as far as this node knows: what was asked for is not here. A newer state may have it.
    #[error("not found in this node's state")]
    NotHere(Box<Reply>),
    /// In no log, never will be. Trying again later can help.
    #[error("{0}")]
    NoQuorum(String),
    /// As `NoQuorum`: another node leads, or none. Trying again there, or later, can help.
    #[error("this node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// In no log, never will be: this node's disk is nearly full. An operator must make room.
    #[error(
        "the disk has only {free} bytes left, {reserve} are kept in reserve (diskReserveBytes, diskSpaceWarningLevelRatio)"
    )]
    DiskFull { free: u64, reserve: u64 },
    /// As `DiskFull`, of so many other nodes that no majority can take the write.
    #[error(
        "the disks of other nodes are nearly full (diskReserveBytes, diskSpaceWarningLevelRatio): no majority can take it"
    )]
    ReplicasFull,
    /// In no log, never will be: it is larger than an entry may be. Trying again cannot help.
    #[error("it takes {bytes} bytes in the log, of at most {limit}")]
    TooLarge { bytes: u64, limit: u64 },
    /// Too much waits already. Trying again later can help.
    #[error("{0}")]
    Busy(String),
    /// May be applied, now or later, once.
    #[error("{0}")]
    Unknown(String),
}

impl Refusal {
    /// Whether the write is in no log and never will be.
    pub fn is_definite(&self) -> bool {
        !matches!(self, Refusal::Unknown(_))
    }

    /// Whether another node, or this one a moment later, may serve the request.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Refusal::NoQuorum(_) | Refusal::NotLeader { .. } | Refusal::Busy(_)
        )
    }

    /// The reply to a write (docs/durability.md, "What a reply means").
    pub fn of_write(self) -> Reply {
        let (code, what) = match &self {
            Refusal::Invalid { code, remark } => return Reply::new(*code).with_remark(remark),
            Refusal::NotHere(reply) => return (**reply).clone(),
            Refusal::NoQuorum(_) | Refusal::NotLeader { .. } => (
                response::SYSTEM_ERROR,
                "[REFUSED] in-sync replicas not enough",
            ),
            Refusal::DiskFull { .. } | Refusal::ReplicasFull => (
                response::SERVICE_NOT_AVAILABLE,
                "[REFUSED] service not available now",
            ),
            Refusal::TooLarge { .. } => (
                response::MESSAGE_ILLEGAL,
                "[REFUSED] the message is illegal",
            ),
            Refusal::Busy(_) => (response::SYSTEM_BUSY, "[REFUSED] broker busy"),
            // Java sends again by itself after SYSTEM_ERROR, and its program would hear of the last refusal only.
            Refusal::Unknown(_) => (
                response::RPC_TIME_OUT,
                "[UNKNOWN] in-sync replicas not enough",
            ),
        };
        Reply::new(code).with_remark(format!("{what}: {self}"))
    }

    /// The reply to a read: clients come again a moment later.
    pub fn of_read(self) -> Reply {
        match self {
            Refusal::Invalid { .. } | Refusal::NotHere(_) => self.of_write(),
            _ => Reply::new(response::SYSTEM_BUSY).with_remark(format!("[REFUSED] {self}")),
        }
    }
}

impl From<(i32, String)> for Refusal {
    fn from((code, remark): (i32, String)) -> Refusal {
        Refusal::Invalid { code, remark }
    }
}

impl From<FieldError> for Refusal {
    fn from(error: FieldError) -> Refusal {
        (response::SYSTEM_ERROR, error.to_string()).into()
    }
}

impl From<BodyError> for Refusal {
    fn from(error: BodyError) -> Refusal {
        (response::SYSTEM_ERROR, error.to_string()).into()
    }
}

impl From<LogRefusal> for Refusal {
    fn from(refusal: LogRefusal) -> Refusal {
        match refusal {
            LogRefusal::NotLeader { leader } => Refusal::NotLeader { leader },
            LogRefusal::NotReady => Refusal::NotLeader { leader: None },
            LogRefusal::DiskFull { free, reserve } => Refusal::DiskFull { free, reserve },
            LogRefusal::ReplicasFull => Refusal::ReplicasFull,
            LogRefusal::TooLarge { bytes, limit } => Refusal::TooLarge { bytes, limit },
            other @ (LogRefusal::NoLease { .. } | LogRefusal::Stopping) => {
                Refusal::NoQuorum(other.to_string())
            }
        }
    }
}

impl From<ProposeError> for Refusal {
    fn from(error: ProposeError) -> Refusal {
        match error {
            ProposeError::Refused(refusal) => refusal.into(),
            ProposeError::Unknown(why) => Refusal::Unknown(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_answered_as_the_contract_words_them() {
        let table = [
            (
                Refusal::NoQuorum("why".to_string()),
                1,
                "[REFUSED] in-sync replicas not enough: why",
            ),
            (
                Refusal::NotLeader { leader: Some(2) },
                1,
                "[REFUSED] in-sync replicas not enough: this node is not the leader",
            ),
            (
                LogRefusal::NotReady.into(),
                1,
                "[REFUSED] in-sync replicas not enough: this node is not the leader",
            ),
            (
                LogRefusal::NoLease {
                    since_ms: 400,
                    lease_ms: 300,
                }
                .into(),
                1,
                "[REFUSED] in-sync replicas not enough: the leader has had no answer from a majority for 400 ms (lease 300 ms)",
            ),
            (
                LogRefusal::Stopping.into(),
                1,
                "[REFUSED] in-sync replicas not enough: this node is stopping",
            ),
            (
                LogRefusal::DiskFull {
                    free: 1,
                    reserve: 2,
                }
                .into(),
                14,
                "[REFUSED] service not available now: the disk has only 1 bytes left, 2 are kept in reserve (diskReserveBytes, diskSpaceWarningLevelRatio)",
            ),
            (
                LogRefusal::ReplicasFull.into(),
                14,
                "[REFUSED] service not available now: the disks of other nodes are nearly full (diskReserveBytes, diskSpaceWarningLevelRatio): no majority can take it",
            ),
            (
                LogRefusal::TooLarge { bytes: 9, limit: 8 }.into(),
                13,
                "[REFUSED] the message is illegal: it takes 9 bytes in the log, of at most 8",
            ),
            (
                Refusal::Busy("the write queue is full".to_string()),
                2,
                "[REFUSED] broker busy: the write queue is full",
            ),
            (
                Refusal::Unknown("why".to_string()),
                -1006,
                "[UNKNOWN] in-sync replicas not enough: why",
            ),
        ];
        for (error, code, remark) in table {
            assert_eq!(error.is_definite(), remark.starts_with("[REFUSED]"));
            let reply = error.of_write();
            assert_eq!((reply.code, reply.remark.as_deref()), (code, Some(remark)));
        }
    }
}
