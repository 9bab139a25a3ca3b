//! Errors of backup and recovery.

use std::io;
use std::path::{Path, PathBuf};

use crate::log::{MOUNT_AGAIN, OpenError};
use crate::types::EntryId;

/// Reason why a backup or a recovery failed. Each message states the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The process at this address runs, but does not reveal whether it has data.
    #[error(
        "a process at {0} is running, but rejects this node, so the group may still be working. \
         Check clusterSecretFile and peerWhitelist, or stop that process"
    )]
    Rejected(String),
    /// A file cannot be read or written.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Another process holds the lock of the directory.
    #[error("{0} is in use by a running node or by another command. Stop it first")]
    InUse(PathBuf),
    /// The directory has no identity or no entries.
    #[error("{0} holds no log. Specify the data directory of a node with data, or a backup")]
    NoLog(PathBuf),
    /// The directory is the target of a copy that did not finish.
    #[error("{0} is an incomplete copy. Repeat the command that created it")]
    Incomplete(PathBuf),
    /// The source of a restore is not a backup.
    #[error(
        "{0} is not a backup. To recover from a data directory, make it the node's \
         storePathRootDir and omit --from"
    )]
    NotABackup(PathBuf),
    /// The target of a backup has other content.
    #[error("{0} is not empty. Specify a new directory")]
    NotEmpty(PathBuf),
    /// The target of a backup is inside the data directory.
    #[error("{0} is inside the data directory. Specify a directory elsewhere")]
    InsideSource(PathBuf),
    /// The target of a linked backup is on another mount than a file of the source.
    #[error(
        "{from} cannot be linked to {to}, which is on another mount. The backup, the log and the \
         checkpoints must share one mount. Choose such a directory, or take a full copy"
    )]
    OtherMount {
        /// The file of the node.
        from: PathBuf,
        /// The link that was to be created.
        to: PathBuf,
    },
    /// A linked file has changed or disappeared since the backup has verified it.
    #[error(
        "{0} has changed or disappeared since it was linked, for example because its node has \
         truncated or repaired the log. Discard this backup and its copies, and take a new one"
    )]
    LinkChanged(PathBuf),
    /// The file is missing, or is not the list of a linked backup.
    #[error(
        "{0} is missing, or is not the list of a linked backup. Check the path, or take a new \
         backup with --link"
    )]
    NoLinks(PathBuf),
    /// A recovery in place would write to a file that has another name.
    #[error(
        "{0} has another hard link, so a recovery in place could change another log or a backup. \
         To restore a linked backup, pass it with --from. To recover a data directory, first \
         remove its folder linked-backup and any other links (`find -samefile` finds them)"
    )]
    Linked(PathBuf),
    /// The target of a restore has other content.
    #[error(
        "{0} is not empty, and may be more recent than the backup. To recover from it, or to \
         finish an interrupted restore, omit --from. Otherwise move it to a safe place"
    )]
    Occupied(PathBuf),
    /// The source of a backup lacks entries that its group has committed.
    #[error("{0} has not finished its resync. Back up another node, or wait until it is in sync")]
    Resyncing(PathBuf),
    /// Retention deleted segments faster than they were copied.
    #[error(
        "retention deletes the segments of {0} faster than they are copied. Use a faster disk for \
         the backup, or retain more data"
    )]
    Outrun(PathBuf),
    /// The log failed verification.
    #[error(
        "the log of {dir} is damaged: {what}. {MOUNT_AGAIN}. Otherwise use another node or \
         another backup. If none is intact, run `quorumlog recover --accept-loss` \
         (docs/guides/runbooks.md#salvage-a-damaged-log)"
    )]
    Damaged {
        /// The data directory or backup that was read.
        dir: PathBuf,
        /// Description of the first problem.
        what: String,
    },
    /// The source of a backup is damaged, and was copied as it is.
    #[error(
        "the log is damaged: {what}. {dir} is a copy that includes the damage, and only \
         `quorumlog recover --accept-loss` can use it. Keep your earlier backups, and back up \
         another node. {MOUNT_AGAIN}"
    )]
    DamagedCopy {
        /// The copy.
        dir: PathBuf,
        /// Description of the first problem.
        what: String,
    },
    /// Two sources of a salvage are not replicas of one log.
    #[error("{0} and {1} hold different histories, which cannot be combined. Omit one of them")]
    TwoHistories(PathBuf, PathBuf),
    /// An entry of this file was damaged between two reads.
    #[error(
        "{0} changed while it was read. Copy its directory to a working disk, and use the copy"
    )]
    Unstable(PathBuf),
    /// The log belongs to another group than the configured one.
    #[error(
        "{dir} belongs to the group {found}, but the configuration names the group {configured}. \
         Use the mode, brokerName and dLegerGroup of the node that wrote it"
    )]
    OtherGroup {
        /// The data directory or backup that was read.
        dir: PathBuf,
        /// The group name in the directory, without its generation.
        found: String,
        /// The configured group name.
        configured: String,
    },
    /// Another node of the group is running with data.
    #[error(
        "the node at {address} is running and has data: its log ends with entry {}, and this log \
         with entry {ours}. If the group still works, do not recover it. Otherwise stop all nodes \
         that have data, and recover the one whose last entry has the highest term, then the \
         highest index",
        theirs.map_or("unknown".to_string(), |id| id.to_string())
    )]
    PeerHasData {
        /// Peer address of the running node.
        address: String,
        /// Last entry of the running node, or `None` while that node repairs its log.
        theirs: Option<EntryId>,
        /// Last entry of the log that was to be recovered.
        ours: EntryId,
    },
    /// The directory or the configuration is that of a witness.
    #[error(
        "{0} belongs to a witness, which has only the tail of the log. Use a data node. \
         `quorumlog recover --witness-dir` adds the tail to its log"
    )]
    Witness(PathBuf),
    /// The source of a tail is not the directory of a witness.
    #[error("{0} does not belong to a witness. Omit it, and recover the most recent data node")]
    NotAWitness(PathBuf),
    /// The witness at this address or directory has deleted entries that the log lacks.
    #[error(
        "the witness at {0} has more recent entries, but this log lacks the entries before them. \
         To keep its entries, stop the witness and salvage both directories \
         (docs/guides/runbooks.md#salvage-a-damaged-log). To lose them, recover with \
         --ignore-tail instead of --use-tail or --witness-dir"
    )]
    TailGap(String),
    /// A running witness has a more recent log, and the operator has not chosen whether to use it.
    #[error(
        "the witness at {witness} may have acknowledged messages that this log lacks: its log ends \
         with entry {theirs}, and this log with entry {ours}. Add --use-tail to keep its entries, \
         or --ignore-tail to lose them, for example if a restore must undo them"
    )]
    LongerTail {
        /// The peer address of the witness.
        witness: String,
        /// Last entry of the witness.
        theirs: EntryId,
        /// Last entry that the recovery keeps without the witness.
        ours: EntryId,
    },
    /// The entries of a witness cannot be read.
    #[error(
        "cannot read the tail of the witness at {witness}: {source}. Stop the witness, and pass a \
         copy of its data directory with --witness-dir"
    )]
    TailUnreadable {
        /// The peer address or the directory of the witness.
        witness: String,
        /// The cause.
        source: io::Error,
    },
    /// A node of a later generation is running.
    #[error(
        "the group was already recovered as {0}, and one of its nodes is running. To join it, \
         start this node with an empty directory. To replace it, stop all of its nodes first"
    )]
    Superseded(String),
    /// The directory of a rehearsal was given to a real recovery.
    #[error(
        "{0} holds the data of a rehearsal, which must not replace the original group. Recover a \
         data directory or a backup of the original"
    )]
    Rehearsal(PathBuf),
    /// The addresses to check or to fence are unknown.
    #[error(
        "{0} does not record the addresses of all old voters, so one of them may still lead. Pass \
         all their peer addresses with --old-peers. If you are sure that none can run again, use \
         --ignore-unknown-peers without --fence"
    )]
    UnknownVoters(PathBuf),
    /// The group that has fenced this directory may be running at unknown addresses.
    #[error(
        "{0} was fenced by a recovered group, which may be running. To join that group, start \
         this node with an empty directory. To replace that group, stop its nodes, and pass their \
         peer addresses with --old-peers (docs/guides/runbooks.md#undo-a-mistaken-failover)"
    )]
    Fenced(PathBuf),
}

/// Returns a function that attaches `path` to an I/O error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> OfflineError {
    move |source| OpenError::io(path, source).into()
}
