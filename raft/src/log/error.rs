//! Errors from opening and reading the log.

use std::io;
use std::path::{Path, PathBuf};

use quorumlog_runtime::sabotage::{self, Sabotage};
use rustix::io::Errno;

use crate::types::{Level, Position};

/// The remedy that precedes all others, because it loses nothing. After a failed write, ext4 can
/// fail every read of the affected block until the next mount.
pub(crate) const MOUNT_AGAIN: &str = "After an input/output error, first stop the node, unmount \
                                      its file system and mount it again \
                                      (docs/guides/runbooks.md#restore-a-lost-segment)";

/// Returns whether a failure to open or read a file is a fault of that file, rather than a shortage
/// of descriptors or memory.
pub(crate) fn is_lost(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    !matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

/// Reason why a data directory cannot be opened. Each message names the file. The remedy for
/// damage depends on the role of the node, so the startup adds it.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A file operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Another process holds the directory's lock.
    #[error(
        "{path} is in use by another process; two nodes must not share a data directory \
         (storePathRootDir)"
    )]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory belongs to another node or group.
    #[error(
        "{path} belongs to {found}, but this node is {expected}; check dLegerGroup, dLegerSelfId \
         and storePathRootDir"
    )]
    Foreign {
        /// The data directory.
        path: PathBuf,
        /// The owner recorded in the directory.
        found: String,
        /// This node's identity.
        expected: String,
    },
    /// The directory of a witness is opened by a data node, or the reverse.
    #[error(
        "{path} was created with witness={is_witness}, and a data directory never changes its \
         role. Restore that setting, or start with an empty directory \
         (docs/guides/runbooks.md#replace-a-voter-by-a-witness)"
    )]
    Role {
        /// The data directory.
        path: PathBuf,
        /// The role recorded in the directory.
        is_witness: bool,
    },
    /// The directory has a log or a vote, but its identity file is missing.
    #[error("{0} is missing, so the owner of the log and the vote is unknown")]
    IdentityLost(PathBuf),
    /// A file has an unsupported format version.
    #[error(
        "{path}: unsupported format version {found} (this program supports {known}); run the \
         version that wrote the file"
    )]
    Version {
        /// The affected file.
        path: PathBuf,
        /// The format version of the file.
        found: u32,
        /// The format version that this program supports.
        known: u32,
    },
    /// The directory, or data that the node has received for it, has a later format level.
    #[error(
        "{path}: the group needs format level {found}, but this program reads only levels up to \
         {max}. The data is intact. Run a newer version (docs/guides/upgrades.md)"
    )]
    Level {
        /// The data directory.
        path: PathBuf,
        /// The level of the data.
        found: Level,
        /// The highest level that this program reads.
        max: Level,
    },
    /// This data directory was written before the first release.
    #[error(
        "{0} has the unsupported format of an unreleased build, and was not changed. Run the \
         build that wrote it, or start with an empty directory"
    )]
    Unreleased(PathBuf),
    /// Data that was known to be durable is damaged or missing.
    #[error(
        "{path}: {entry} at byte {offset} is damaged, before the durable position {durable}; the \
         log was not truncated"
    )]
    Damaged {
        /// The affected file.
        path: PathBuf,
        /// Byte offset of the entry in the file.
        offset: u64,
        /// Description of the damaged entry or metadata, for the error message.
        entry: String,
        /// Log position up to which the log was known to be durable.
        durable: Position,
    },
    /// An entry has a valid checksum, but was written by a newer version or for another group.
    #[error(
        "{path}: entry {entry} at byte {offset} has a valid checksum, but was written by a newer \
         version or by a node of another group; the log was not truncated. Start the version or \
         the node that wrote this directory"
    )]
    Unknown {
        /// The affected file.
        path: PathBuf,
        /// Byte offset of the entry in the file.
        offset: u64,
        /// Description of the entry, for the error message.
        entry: String,
    },
    /// The newest segment that the vote file records does not exist.
    #[error(
        "{path}: the newest log segment (first position {first}) is missing, including entries \
         that this node acknowledged"
    )]
    Missing {
        /// The missing file.
        path: PathBuf,
        /// First log position of the missing segment.
        first: Position,
    },
    /// The newest segment, at this path, was copied from a backup.
    #[error(
        "{0} is the last segment of a backup, so it may lack acknowledged messages whose queue \
         offsets would be reused"
    )]
    FromBackup(PathBuf),
    /// This data directory has no intact snapshot of its purged entries.
    #[error(
        "{0}: both snapshot.0 and snapshot.1 are damaged or missing, and the entries that they \
         cover have been deleted"
    )]
    SnapshotLost(PathBuf),
    /// The vote file is missing, damaged or older than the log.
    #[error("{path}: {what}. This node cannot start, because it could vote twice in one term")]
    Vote {
        /// The vote file.
        path: PathBuf,
        /// Description of the problem.
        what: String,
    },
}

impl OpenError {
    /// Fails if the level `found` of the data in `dir` is above `max`.
    pub(crate) fn check_level(dir: &Path, found: Level, max: Level) -> Result<(), OpenError> {
        if found <= max || sabotage::on(Sabotage::LevelUnchecked) {
            return Ok(());
        }
        let path = dir.to_path_buf();
        Err(OpenError::Level { path, found, max })
    }

    pub(crate) fn io(path: &Path, source: io::Error) -> OpenError {
        OpenError::Io {
            path: path.to_path_buf(),
            source,
        }
    }
}

/// Reason why a positioned read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The requested log position was purged, or is beyond the end of the log.
    #[error("position {0} is not in this log")]
    OutOfRange(Position),
    /// Reading the segment file failed.
    #[error("{path}: {source}")]
    Io {
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The bytes on disk differ from those that were written. A retry succeeds once the segment has
    /// been repaired.
    #[error(
        "{path}: entry {entry} at byte {offset} is damaged and is not served until it is repaired \
         from another node"
    )]
    Damaged {
        /// The affected file.
        path: PathBuf,
        /// Byte offset of the entry in the file.
        offset: u64,
        /// Description of the entry, for the error message.
        entry: String,
    },
}
