//! Errors that end a scenario early.

use quorumlog_drills::cluster::ClusterError;
use quorumlog_drills::history::HistoryError;
use quorumlog_drills::workload::DrainError;

pub type Result<T = (), E = ScenarioError> = std::result::Result<T, E>;

/// An error that ends a scenario early.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// A property does not hold.
    #[error("{0}")]
    Violated(String),
    /// A time limit was exceeded. This is a violation unless the harness itself stalled.
    #[error("{0}")]
    Late(String),
    /// The run is inconclusive.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    Drain(#[from] DrainError),
    #[error(transparent)]
    History(#[from] HistoryError),
}

pub(super) fn violated(what: impl ToString) -> ScenarioError {
    ScenarioError::Violated(what.to_string())
}

pub(super) fn invalid(why: impl ToString) -> ScenarioError {
    ScenarioError::Invalid(why.to_string())
}
