//! Errors of opening and reading the store.

use std::path::{Path, PathBuf};

use quorumlog_raft::{Level, Position};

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
    /// A checkpoint or snapshot is intact, but another release wrote it.
    #[error("{path}: {source}. Run the release that wrote this directory")]
    Unsupported {
        /// The affected file or directory.
        path: PathBuf,
        /// The part that this release cannot read.
        source: Unsupported,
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
    #[error(
        "too many messages share the hash of this key or have more than 15 keys: narrow the time \
         range, or query by unique id"
    )]
    TooManyKeys,
    /// A lookup by key has no result, because its matches kept changing.
    #[error("messages were delivered, moved or deleted during the search: repeat the request")]
    SearchOvertaken,
    /// The caller has cancelled a lookup by key.
    #[error("the search was cancelled: repeat the request")]
    SearchCancelled,
}

impl StoreError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(std::io::Error) -> StoreError {
        |source| {
            let path = path.to_path_buf();
            match Unsupported::of(&source) {
                Some(source) => StoreError::Unsupported { path, source },
                None => StoreError::Io { path, source },
            }
        }
    }
}

/// The reason why a checkpoint with a valid checksum cannot be read. It is not damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// The checkpoint has the magic number of the builds before the first release.
    #[error("a checkpoint has the format of an unreleased build")]
    Unreleased,
    /// The checkpoint's level, and the highest level that this node reads.
    #[error("a checkpoint needs format level {0}, but this program reads only levels up to {1}")]
    Level(Level, Level),
    /// The tag of a section that the checkpoint's level does not define.
    #[error("a checkpoint has the unknown section {0}")]
    Section(u16),
}

impl Unsupported {
    /// Returns the reason that `error` wraps, if any.
    pub(crate) fn of(error: &std::io::Error) -> Option<Unsupported> {
        error.get_ref()?.downcast_ref::<Unsupported>().copied()
    }
}
