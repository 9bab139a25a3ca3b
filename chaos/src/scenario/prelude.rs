//! Imports and helpers that every scenario uses.

pub(super) use std::collections::BTreeMap;
pub(super) use std::net::SocketAddr;
pub(super) use std::path::{Path, PathBuf};
pub(super) use std::sync::Arc;
pub(super) use std::time::{Duration, Instant};

pub(super) use futures_util::future::join_all;
pub(super) use quorumlog_drills::cluster::disk::{Disk, Disks, Kind};
pub(super) use quorumlog_drills::cluster::switch::{Cut, both, isolated, mute};
pub(super) use quorumlog_drills::cluster::{
    BROKER, Cluster, ClusterError, Launch, Placement, Setup, Site, View, usage,
};
pub(super) use quorumlog_drills::history::nanos;
pub(super) use quorumlog_drills::measure::{leader_changes, sends, term_growth};
pub(super) use quorumlog_drills::retry::retry;
pub(super) use quorumlog_drills::rng::Rng;
pub(super) use quorumlog_drills::wire::{
    Connection, Consumer, Frame, HeaderKind, Message, Pull, SendOptions, SendOutcome, WireError,
    code,
};
pub(super) use quorumlog_drills::workload::Client;
pub(super) use tokio::io::{AsyncReadExt, AsyncWriteExt};
pub(super) use tokio::net::TcpStream;
pub(super) use tokio::task::JoinSet;
pub(super) use tokio::time::sleep;

pub(super) use super::context::fault::{Active, Fault};
pub(super) use super::context::{
    CLIENT_LIMIT, PROGRESS_TIMEOUT, QUEUES, RECOVERS_WITHIN, Run, TOPIC, wait_until,
};
pub(super) use super::error::{Result, ScenarioError};
pub(super) use super::error::{invalid, violated};
pub(super) use crate::faults::damage;
pub(super) use crate::faults::inject::{Effect, SyscallFault};

pub(super) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(super) const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Turns a condition into the result that [`wait_until`] expects. `lack` describes its failure.
pub(super) fn ensure<E>(holds: bool, lack: E) -> Result<(), E> {
    if holds { Ok(()) } else { Err(lack) }
}
