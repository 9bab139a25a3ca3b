//! Errors that end a scenario early.

use crate::cluster::ClusterError;
use crate::history::HistoryError;
use crate::workload::DrainError;

pub type Result<T = (), E = ScenarioError> = std::result::Result<T, E>;

/// What ends a scenario early.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// A property does not hold.
    #[error("{0}")]
    Violated(String),
    /// Something took too long. Not a violation where the machine itself stood still.
    #[error("{0}")]
    Late(String),
    /// The run proves nothing.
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
