//! Errors of reading a data directory.

use std::io;
use std::path::PathBuf;

/// Why a directory cannot be read at all.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{path}: {what}; without it nothing tells whose directory this is")]
    Damaged { path: PathBuf, what: String },
}
