//! A group of real server processes and the faults that are done to it from outside.
//!
//! `processes` starts, signals and ends the nodes, `node_process` is one of them, `leading` asks who leads. `site` is the
//! place where they run (loopback or network namespaces), `netns` the namespaces; `switch`, `links` and `nfq` are the
//! faults of the network between them, `proxy` and `peer_handshake` damaged and strange peers; `cgroup` hurts a process,
//! `disk`, `fsync_fail_disk`, `damage`, `inject` and `clock` what a node stands on. `usage` is what a process takes,
//! `observe` writes into the history what the nodes say of themselves, `timer_lag` tells whether the clients themselves
//! stood still, `leftover` removes what killed runs left, `doctor` says which faults this machine can do. What is checked
//! is the scenarios' own.

#[cfg(feature = "harness")]
pub mod doctor;
mod faults;
mod host;
mod leading;
mod leftover;
mod network;
mod node_process;
mod observe;
mod processes;
mod view;

pub use faults::{clock, damage, disk, fsync_fail_disk, inject};
pub use host::timer_lag::TimerLag;
pub use host::tool::{Command, tool};
pub use host::{cgroup, usage};
pub use leading::wait_leader;
pub use leftover::remove_leftovers;
pub use network::netns::{Handle, Namespace, Network};
#[cfg(feature = "harness")]
pub use network::nfq::{Queued, Treatment};
pub use network::site::{Placement, Site};
pub use network::{peer_handshake, proxy, switch};
pub use node_process::{Launch, NodeProcess};
pub use observe::{Observed, observe_all};
pub use processes::{Cluster, Ended, Setup};
pub use view::{View, Views, agreed_leader, newest_leader, views};

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use crate::wire::WireError;

/// The broker name of every group.
pub const BROKER: &str = "broker-a";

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
    pub fn is_the_groups(&self) -> bool {
        matches!(
            self,
            ClusterError::Ended { .. }
                | ClusterError::Lasting { .. }
                | ClusterError::NotServing { .. }
                | ClusterError::Wire { .. }
        )
    }
}
