//! A replica group of real server processes, and the faults injected into it from outside.
//!
//! - [`Cluster`] starts, signals and stops the nodes, and finds the leader.
//! - [`Deployment`] runs brokers of any replication mode with a standalone name server.
//! - [`Broker`] is one node of either: its files and its process.
//! - `network` places the nodes on loopback or in network namespaces, and injects network faults.
//! - `faults` injects faults into disks.
//! - `host` wraps system commands, cgroups and process statistics.
//! - `observe` records the nodes' status reports in the history.
//! - `leftover` cleans up after killed runs.

mod broker;
mod deployment;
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
pub use faults::disk;
pub use faults::mount::OwnMount;
pub use host::process::ServerProcess;
pub use host::tool::{Command, tool};
pub use host::{cgroup, owner, usage};
pub use leading::wait_leader;
pub use leftover::{exec_on_interruption, interruption, remove_leftovers};
pub use network::balancer::Balancer;
pub use network::netns::{Handle, Namespace, Network};
pub use network::site::{Placement, Site};
pub use network::switch;
pub use observe::{Observed, observe_all};
pub use processes::{Cluster, Ended};
pub use setup::{BROKER, Setup};
pub use view::{View, Views, agreed_leader, newest_leader, views};
