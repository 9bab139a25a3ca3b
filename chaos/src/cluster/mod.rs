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
mod error;
mod faults;
mod host;
mod leading;
mod leftover;
mod network;
mod node_process;
mod observe;
mod processes;
mod setup;
mod view;

pub use error::ClusterError;
pub use faults::disk;
pub(crate) use faults::{clock, damage, fsync_fail_disk, inject};
pub(crate) use host::cgroup;
pub use host::process::ServerProcess;
pub(crate) use host::timer_lag::TimerLag;
pub use host::tool::{Command, tool};
pub use host::usage;
pub use leading::wait_leader;
pub use leftover::remove_leftovers;
pub use network::netns::{Handle, Namespace, Network};
#[cfg(feature = "harness")]
pub(crate) use network::nfq::{Queued, Treatment};
pub use network::site::{Placement, Site};
pub use network::switch;
pub(crate) use network::{peer_handshake, proxy};
pub use node_process::NodeProcess;
pub use observe::Observed;
pub(crate) use observe::observe_all;
pub use processes::{Cluster, Ended};
pub use setup::{BROKER, Launch, Setup};
pub use view::{View, Views, agreed_leader, newest_leader, views};
