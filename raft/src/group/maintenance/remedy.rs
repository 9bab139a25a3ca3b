//! Advice for operators on damage that a node cannot repair.
//!
//! A node cannot know whether the whole log of another replica is intact. The advice therefore
//! lists the remedies by rising loss, each with its condition. No remedy deletes or replaces a
//! file.

use rustix::io::Errno;

use crate::group::config::{RaftConfig, StartError, StartRole};
use crate::log::{MOUNT_AGAIN, OpenError};

/// The kind of data that a node has lost.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cause {
    /// Entries, the snapshot, or another file without which the log cannot be verified.
    Log,
    /// Only the vote.
    Vote,
}

const RESYNC: &str = "If another node is the leader or master, and `quorumlog status` shows all \
                      other nodes in sync and without damage, stop this node, move its data \
                      directory to a safe place, and start it with an empty one \
                      (docs/guides/runbooks.md#replace-a-disk)";
const PROMOTE: &str =
    "If the slaves are intact, promote a slave (docs/guides/runbooks.md#on-a-master)";
const RECOVER: &str = "If no replica is intact, run `quorumlog recover` on this node \
                       (docs/guides/runbooks.md#recover-from-the-last-surviving-node)";
const SALVAGE: &str = "If no replica is intact, keep all files and run `quorumlog recover \
                       --accept-loss` (docs/guides/runbooks.md#salvage-a-damaged-log)";
const SALVAGE_TAIL: &str = "If there is no leader, start the data nodes. If one of them is lost, \
                            pass this directory to `quorumlog recover --accept-loss` on the other \
                            (docs/guides/runbooks.md#salvage-a-damaged-log)";

/// Returns the remedies for the node `config`, as sentences without the final period.
pub(crate) fn remedy(config: &RaftConfig, cause: Cause) -> String {
    let last_resort = match cause {
        Cause::Log => SALVAGE,
        Cause::Vote => RECOVER,
    };
    let by_role = match config.role {
        StartRole::Master(_) => format!("{PROMOTE}. {last_resort}"),
        _ if config.is_witness => match cause {
            Cause::Log => format!("{RESYNC}. {SALVAGE_TAIL}"),
            Cause::Vote => RESYNC.to_string(),
        },
        _ if config.is_sole_voter() => last_resort.to_string(),
        _ => format!("{RESYNC}. {last_resort}"),
    };
    format!("{MOUNT_AGAIN}. {by_role}")
}

/// Adds the remedy to an error that reports damage or a failed device. Returns any other error
/// unchanged.
pub(crate) fn with_remedy(config: &RaftConfig, error: StartError) -> StartError {
    let cause = match &error {
        StartError::Log(OpenError::Vote { .. }) => Cause::Vote,
        StartError::Log(
            OpenError::Damaged { .. }
            | OpenError::Missing { .. }
            | OpenError::FromBackup(_)
            | OpenError::IdentityLost(_)
            | OpenError::SnapshotLost(_),
        ) => Cause::Log,
        // The failed operation may be a write, so the error proves no damage.
        StartError::Log(OpenError::Io { source, .. })
            if Errno::from_io_error(source) == Some(Errno::IO) =>
        {
            return StartError::State(format!("{error}. {MOUNT_AGAIN}"));
        }
        _ => return error,
    };
    StartError::State(format!("{error}. {}", remedy(config, cause)))
}
