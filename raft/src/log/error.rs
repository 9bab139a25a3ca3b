//! Errors of opening and reading the log.

use std::io;
use std::path::{Path, PathBuf};

use crate::types::Position;

/// Why a data directory cannot be opened. Every text names the file and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{path} is in use by another process; two nodes must not share a data directory (storePathRootDir)"
    )]
    Locked { path: PathBuf },
    #[error(
        "{path} belongs to {found}, but this node is {expected}; check dLegerGroup, dLegerSelfId and storePathRootDir"
    )]
    Foreign {
        path: PathBuf,
        found: String,
        expected: String,
    },
    #[error(
        "{path}: format version {found} is not this program's ({known}); start the version that wrote it"
    )]
    Version {
        path: PathBuf,
        found: u32,
        known: u32,
    },
    #[error(
        "{path}: entry {entry} at byte {offset} is damaged, before the position that was durable ({durable}); \
         the log was not cut. The other nodes still hold the entry: restore this file from a copy, or empty \
         the data directory while all other nodes are up, and let the node be filled again"
    )]
    Damaged {
        path: PathBuf,
        offset: u64,
        entry: String,
        durable: Position,
    },
    #[error(
        "{path}: entry {entry} at byte {offset} is whole, but no entry of this program's for this group; the log was \
         not cut. A newer version, or a node of another group, has written to this directory: start that one"
    )]
    Unknown {
        path: PathBuf,
        offset: u64,
        entry: String,
    },
    #[error(
        "{path}: the newest segment of the log, which begins at position {first}, is missing, and with it what \
         this node confirmed. Put the file back, or empty the data directory while all other nodes are up, \
         and let the node be filled again"
    )]
    Missing { path: PathBuf, first: Position },
    #[error("{path}: {what}. A node that does not know how it voted must not vote")]
    Vote { path: PathBuf, what: String },
}

impl OpenError {
    pub(crate) fn io(path: &Path, source: io::Error) -> OpenError {
        OpenError::Io {
            path: path.to_path_buf(),
            source,
        }
    }
}

/// Why bytes at a position could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("position {0} is not in this log")]
    OutOfRange(Position),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    /// The bytes on this disk are not what was written. Retrying helps once they are repaired.
    #[error(
        "{path}: entry {entry} at byte {offset} is damaged and not served; the other nodes hold it"
    )]
    Damaged {
        path: PathBuf,
        offset: u64,
        entry: String,
    },
}
