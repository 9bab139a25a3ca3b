//! A replica group of real server processes, and the faults injected into it from outside.
//!
//! - [`Cluster`] starts, signals and stops the nodes, and finds the leader.
//! - [`Deployment`] runs brokers of any replication mode with a standalone name server.
//! - [`Broker`] is one node of either: its files and its process.
//! - `network` places the nodes on loopback or in network namespaces, and injects network faults.
//! - `faults` injects faults into disks, files, system calls and clocks.
//! - `host` wraps system commands, cgroups and process statistics.
//! - `observe` records the nodes' status reports in the history.
//! - `doctor` detects which faults this machine supports, and `leftover` cleans up after killed
//!   runs.

mod broker;
mod deployment;
#[cfg(feature = "harness")]
pub mod doctor;
mod error;
mod faults;
mod host;
mod leading;
mod leftover;
mod network;
mod observe;
mod processes;
mod setup;
mod view;

pub use broker::{Broker, Launch};
pub use deployment::Deployment;
pub use error::ClusterError;
pub use faults::clock::WallClock;
pub use faults::disk;
pub(crate) use faults::{damage, fsync_fail_disk, inject};
pub(crate) use host::cgroup;
pub use host::process::ServerProcess;
pub(crate) use host::timer_lag::TimerLag;
pub use host::tool::{Command, tool};
pub use host::usage;
pub use leading::wait_leader;
pub use leftover::{exec_on_interruption, interruption, remove_leftovers};
pub use network::balancer::Balancer;
pub use network::netns::{Handle, Namespace, Network};
#[cfg(feature = "harness")]
pub(crate) use network::nfq::{Queued, Treatment};
pub use network::peer_handshake;
pub(crate) use network::proxy;
pub use network::site::{Placement, Site};
pub use network::switch;
pub use observe::Observed;
pub(crate) use observe::observe_all;
pub use processes::{Cluster, Ended};
pub use setup::{BROKER, Setup};
pub use view::{View, Views, agreed_leader, newest_leader, views};
