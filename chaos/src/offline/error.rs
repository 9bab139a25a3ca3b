//! Errors of reading a data directory.

use std::io;
use std::path::PathBuf;

/// An error that prevents reading a data directory at all.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// A file or directory could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The identity file is corrupt.
    #[error("{path}: {what}; the node that owns this directory cannot be identified")]
    Damaged {
        /// Path of the file.
        path: PathBuf,
        /// Description of the corruption.
        what: String,
    },
}

/// The reason why a file cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("a checksum does not match, or the tables do not fit the file")]
    Index,
    #[error("both slots are damaged")]
    Slots,
    #[error("the header is truncated")]
    TruncatedHeader,
    #[error("the header is damaged")]
    DamagedHeader,
    #[error("the header has an unknown version")]
    Version,
    #[error("the segment belongs to another group")]
    OtherGroup,
}
