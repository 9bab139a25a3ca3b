//! Why a drill came to no end, or never began.

use std::time::Duration;

use super::external_cluster::commands::CommandError;
use crate::cluster::ClusterError;
use crate::history::HistoryError;
use crate::wire::WireError;
use crate::workload::DrainError;

/// It proves nothing then.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("the group is not whole after {within:?}: {why}")]
    NotWhole { within: Duration, why: String },
    #[error("the history: {0}")]
    History(#[from] HistoryError),
    #[error("reading everything back: {0}")]
    Drain(#[from] DrainError),
    #[error("topic {topic} cannot be made: {source}")]
    Topic { topic: String, source: WireError },
    #[error("consumer offsets cannot be asked for: {0}")]
    Offsets(#[from] WireError),
    #[error("no name server: {0}. Give --namesrv HOST:PORT, several with `;` between")]
    NameServer(String),
    #[error("no name server answers: {0}")]
    Unreachable(WireError),
    #[error("which broker? There are: {0}. Name one with --broker")]
    WhichBroker(String),
    #[error("broker {0} has no master in the route; is the group whole?")]
    NoMaster(String),
    #[error(
        "topic {0} exists already, and what others wrote there cannot be judged; give --topic a new name, or leave it out"
    )]
    TopicExists(String),
    #[error("after {0:?} no write was acknowledged yet; is the group whole?")]
    NoService(Duration),
}
