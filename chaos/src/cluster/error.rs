//! Errors of operations on a cluster.

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use crate::wire::WireError;

/// Why something could not be done.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("{what}: {source}")]
    Io {
        what: String,
        source: std::io::Error,
    },
    /// It names the file.
    #[error(transparent)]
    File(#[from] std::io::Error),
    /// A program of the system refused.
    #[error("`{command}` failed ({status}): {said}. `chaos doctor` says what this machine lacks")]
    Tool {
        command: String,
        status: ExitStatus,
        said: String,
    },
    #[error(
        "there is no server at {path}; build it with `cargo build -p quorumlog` or name another with --server"
    )]
    NoServer { path: PathBuf },
    #[error("no {count} free ports in a row below 32,000; end what occupies them")]
    NoPorts { count: u16 },
    #[error("{node} does not run")]
    NotRunning { node: String },
    #[error("{node} runs already")]
    Running { node: String },
    /// A node ended that nobody asked to.
    #[error("{node} ended with {status}; the end of its log:\n{log}")]
    Ended {
        node: String,
        status: ExitStatus,
        log: String,
    },
    #[error("{node} did not end within {within:?}")]
    Lasting { node: String, within: Duration },
    #[error("the group does not serve after {within:?}: {views}")]
    NotServing { within: Duration, views: String },
    /// What the kernel says of a process.
    #[error(transparent)]
    Process(#[from] procfs::ProcError),
    #[error("{what}: {source}")]
    Wire { what: String, source: WireError },
}

impl ClusterError {
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> ClusterError {
        let what = what.into();
        |source| ClusterError::Io { what, source }
    }

    /// Something that did not fail and is wrong.
    pub(crate) fn wrong(what: impl Into<String>, why: impl Into<String>) -> ClusterError {
        ClusterError::io(what)(std::io::Error::other(why.into()))
    }

    /// True when it is the group that failed, not the machine or this program.
    pub(crate) fn is_the_groups(&self) -> bool {
        matches!(
            self,
            ClusterError::Ended { .. }
                | ClusterError::Lasting { .. }
                | ClusterError::NotServing { .. }
                | ClusterError::Wire { .. }
        )
    }
}
