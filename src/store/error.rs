//! What can go wrong when the state is opened or read.

use std::path::{Path, PathBuf};

use quorumlog_raft::Position;

/// Why the state could not be opened or read. Says whether a retry can help.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{path}: {source}")]
    Io {
        path: PathBuf,
        source: std::io::Error,
    },
    /// The log no longer or not yet holds what was asked for; a retry with other bounds may.
    #[error("{0}")]
    Log(#[from] quorumlog_raft::log::ReadError),
    /// The bytes in the log are not what was written: an operator must look.
    #[error("the record at position {position} is damaged: {what}")]
    Damaged { position: Position, what: String },
    /// Nothing was found among the newest places that the key's hash leads to, and there are more.
    #[error("too many messages share the hash of this key: ask for a shorter time")]
    TooManyKeys,
}

impl StoreError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(std::io::Error) -> StoreError {
        |source| StoreError::Io {
            path: path.to_path_buf(),
            source,
        }
    }
}
