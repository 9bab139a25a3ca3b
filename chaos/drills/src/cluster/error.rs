//! Errors of operations on a cluster.

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use crate::wire::WireError;

/// An error in managing a cluster or injecting a fault.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A system operation failed or had an unexpected result.
    #[error("{what}: {source}")]
    Io {
        /// The operation or resource that failed.
        what: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A file operation failed. The error includes the path.
    #[error(transparent)]
    File(#[from] std::io::Error),
    /// A system command exited with an error.
    #[error("`{command}` failed ({status}): {stderr}. Run `chaos doctor` to check this machine")]
    Tool {
        /// The command line of the failed system command.
        command: String,
        /// The exit status of the failed system command.
        status: ExitStatus,
        /// The standard error output of the failed system command.
        stderr: String,
    },
    /// The server binary does not exist.
    #[error(
        "no server binary at {path}; build it with `cargo build`, or pass another \
         path to --server"
    )]
    NoServer {
        /// The configured path of the server binary.
        path: PathBuf,
    },
    /// A disk fault was not injected, because it could have hit a file system of the host.
    #[error(
        "{path} is not the mount point of this run's test disk, so no fault was injected. Find \
         out what unmounted the disk, and repeat the run"
    )]
    NotOwnDisk {
        /// The expected mount point.
        path: PathBuf,
    },
    /// No block of loopback ports is free.
    #[error(
        "cannot find {count} consecutive free ports below 32,000; stop the processes that use them"
    )]
    NoPorts {
        /// Number of consecutive ports required.
        count: u16,
    },
    /// The operation requires a running node.
    #[error("{node} is not running")]
    NotRunning {
        /// Name of the node that is not running.
        node: String,
    },
    /// The node to be started is already running.
    #[error("{node} is already running")]
    Running {
        /// Name of the node that is already running.
        node: String,
    },
    /// A node exited unexpectedly.
    #[error("{node} exited with {status}; its last log lines:\n{log}")]
    Ended {
        /// Name of the node that exited.
        node: String,
        /// Exit status of the process.
        status: ExitStatus,
        /// The last lines of the node's log.
        log: String,
    },
    /// A node that was expected to exit is still running.
    #[error("{node} did not exit within {within:?}")]
    StillRunning {
        /// Name of the node that is still running.
        node: String,
        /// How long the caller waited for the node to exit.
        within: Duration,
    },
    /// The group did not agree on a leader in time.
    #[error("the group has no agreed leader after {within:?}: {views}")]
    NotServing {
        /// How long the caller waited for the group to agree on a leader.
        within: Duration,
        /// The state of each node, as text.
        views: String,
    },
    /// Process information could not be read from `/proc`.
    #[error(transparent)]
    Process(#[from] procfs::ProcError),
    /// A request to a node failed.
    #[error("{what}: {source}")]
    Wire {
        /// The node or topic that the failed request concerned.
        what: String,
        /// The error of the failed request.
        source: WireError,
    },
}

impl ClusterError {
    /// Returns a function that adds the operation or resource `what` to an I/O error.
    pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> ClusterError {
        let what = what.into();
        |source| ClusterError::Io { what, source }
    }

    /// Creates an error for an operation that succeeded but had an unexpected result.
    pub fn wrong(what: impl Into<String>, why: impl Into<String>) -> ClusterError {
        ClusterError::io(what)(std::io::Error::other(why.into()))
    }

    /// Returns whether the group under test caused the error, rather than the machine or the
    /// harness.
    pub fn is_group_failure(&self) -> bool {
        matches!(
            self,
            ClusterError::Ended { .. }
                | ClusterError::StillRunning { .. }
                | ClusterError::NotServing { .. }
                | ClusterError::Wire { .. }
        )
    }
}
