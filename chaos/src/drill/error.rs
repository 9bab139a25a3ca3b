//! Errors that prevent a drill from starting or finishing.

use std::time::Duration;

use super::external_cluster::commands::CommandError;
use crate::cluster::ClusterError;
use crate::history::HistoryError;
use crate::wire::{ResolveError, WireError};
use crate::workload::DrainError;

/// An error that aborts a drill. An aborted drill is inconclusive.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// An operation on the temporary cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A fault, repair or hook command failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The nodes did not all respond, agree on a leader and catch up in time.
    #[error("the group is not healthy after {within:?}: {why}")]
    NotHealthy {
        /// How long the drill waited for the group to become healthy.
        within: Duration,
        /// The health condition that was not met.
        why: String,
    },
    /// The history file could not be written or read.
    #[error("cannot record the history: {0}")]
    History(#[from] HistoryError),
    /// The final read of all messages failed.
    #[error("cannot read the messages back: {0}")]
    Drain(#[from] DrainError),
    /// The drill's topic could not be created.
    #[error("cannot create topic {topic}: {source}")]
    Topic {
        /// Name of the topic that could not be created.
        topic: String,
        /// Error of the last attempt to create the topic.
        source: WireError,
    },
    /// The final query of the consumer offsets failed.
    #[error("cannot query the consumer offsets: {0}")]
    Offsets(#[from] WireError),
    /// The name server addresses could not be resolved.
    #[error(
        "invalid name server address: {0}. Use --namesrv HOST:PORT, and separate several \
         addresses with `;`"
    )]
    NameServer(#[from] ResolveError),
    /// No name server responded.
    #[error("no name server responds: {0}")]
    Unreachable(WireError),
    /// No broker group matches the selection. Holds the registered broker names.
    #[error("no such broker group; the name servers list [{0}]. Check -n and --broker-name")]
    WhichBroker(String),
    /// All nodes of the named broker group have vanished from the name server.
    #[error("no node of broker {0} is registered, so its state is unknown; start its nodes")]
    Lost(String),
    /// The route of the named broker has no master.
    #[error("the route of broker {0} has no master; check that the group is healthy")]
    NoMaster(String),
    /// The topic chosen by the operator already exists.
    #[error(
        "topic {0} already exists, and messages from other producers cannot be checked; pass a \
         new name to --topic, or omit the option"
    )]
    TopicExists(String),
    /// The group acknowledged no write within the given time, before any fault was injected.
    #[error("no write was acknowledged within {0:?}; check that the group is healthy")]
    NoService(Duration),
}
