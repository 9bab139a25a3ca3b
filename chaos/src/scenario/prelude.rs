//! Imports and helpers that every scenario uses.

pub use std::collections::BTreeMap;
pub use std::net::SocketAddr;
pub use std::path::{Path, PathBuf};
pub use std::sync::Arc;
pub use std::time::{Duration, Instant};

pub use futures_util::future::join_all;
pub use tokio::io::{AsyncReadExt, AsyncWriteExt};
pub use tokio::net::TcpStream;
pub use tokio::task::JoinSet;
pub use tokio::time::sleep;

pub use super::context::fault::{Active, Fault};
pub use super::context::{CLIENT_LIMIT, PATIENCE, QUEUES, RECOVERS_WITHIN, Run, TOPIC, wait_until};
pub use super::error::{Result, ScenarioError};
pub(super) use super::error::{invalid, violated};
pub use crate::cluster::disk::{Disk, Disks, Kind};
pub use crate::cluster::inject::{Effect, SyscallFault};
pub use crate::cluster::switch::{Cut, both, isolated, mute};
pub use crate::cluster::{
    BROKER, Cluster, ClusterError, Launch, Placement, Setup, Site, View, damage, usage,
};
pub use crate::history::nanos;
pub use crate::measure::{leader_changes, sends, term_growth};
pub use crate::retry::retry;
pub use crate::rng::Rng;
pub use crate::wire::{
    Connection, Consumer, Frame, HeaderKind, Message, Pull, SendOptions, SendOutcome, WireError,
    code,
};
pub use crate::workload::Client;

pub const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}
