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
