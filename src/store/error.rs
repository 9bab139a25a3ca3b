//! Errors of opening and reading the store.

use std::path::{Path, PathBuf};

use quorumlog_raft::Position;

/// An error in opening or reading the store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A checkpoint, index or snapshot file cannot be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The log cannot return the requested bytes, for example because they were purged or are not
    /// appended yet.
    #[error("{0}")]
    Log(#[from] quorumlog_raft::log::ReadError),
    /// The bytes in the log differ from the bytes that were written.
    #[error("the record at position {position} is damaged: {what}")]
    Damaged {
        /// Log position of the record.
        position: Position,
        /// Description of the damage.
        what: String,
    },
    /// A lookup by key reached its limit of examined messages without a match.
    #[error("too many messages share the hash of this key: narrow the time range")]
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
