//! Scenarios: what is done to a cluster, under which load, and what must be seen. `catalogue` has
//! them all, one file per family their code; `context` is what a scenario works with, `fault` the faults that end and undo themselves,
//! `evidence` reads the history while it runs, `runner` and `finish` start, heal, drain and check, `verdict`
//! decides what a run proved.

mod catalogue;
mod clients;
mod context;
mod kinds;
mod network;
mod operator;
mod process;
mod refusal;
mod runner;
mod storage;
mod verdict;

pub use catalogue::{Scenario, Tier, all, find};
pub use context::Run;
pub use context::fault::{Active, Fault};
pub use runner::{RunError, Runner};
pub use verdict::{Record, Verdict, exit_status};

pub use crate::checker::Coverage;

use crate::cluster::ClusterError;
use crate::history::HistoryError;
use crate::workload::DrainError;

/// What every family of scenarios uses.
mod prelude {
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
    pub use super::context::{
        CLIENT_LIMIT, PATIENCE, QUEUES, RECOVERS_WITHIN, Run, TOPIC, wait_until,
    };
    pub use super::{Result, ScenarioError};
    pub(super) use super::{invalid, violated};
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
        Connection, Consumer, Frame, HeaderKind, Message, Pull, SendOptions, SendOutcome,
        WireError, code,
    };
    pub use crate::workload::Client;

    pub const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    pub const fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }
}

pub type Result<T = (), E = ScenarioError> = std::result::Result<T, E>;

/// What ends a scenario early.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// A property does not hold.
    #[error("{0}")]
    Violated(String),
    /// Something took too long. Not a violation where the machine itself stood still.
    #[error("{0}")]
    Late(String),
    /// The run proves nothing.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    Drain(#[from] DrainError),
    #[error(transparent)]
    History(#[from] HistoryError),
}

fn violated(what: impl ToString) -> ScenarioError {
    ScenarioError::Violated(what.to_string())
}

fn invalid(why: impl ToString) -> ScenarioError {
    ScenarioError::Invalid(why.to_string())
}
