//! The components of a running node, and the inputs of its gate.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::metrics::RaftMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use quorumlog_runtime::env::Env;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_runtime::tasks::Tasks;
use tokio::sync::watch;

use super::config::RaftConfig;
use super::election::observer::Observer;
use super::election::slow_leader::SlowLeader;
use super::gate::admission::{self, GateInput, LastOpen};
use super::gate::disk_space::DiskSpace;
use super::gate::proposal::{Budget, ProposeError};
use super::gate::quorum::Quorum;
use super::gate::storing::{self, OwnDisk, Voter};
use super::health::monitor::Monitor;
use super::health::peer::PeerHealth;
use super::leadership::connectivity::Connectivity;
use super::leadership::transfer::Transfers;
use super::maintenance::install::Install;
use super::membership::fencing::Fencing;
use super::membership::lost_data::LostDataGuard;
use super::promotion::replica::Replica;
use super::view;
use crate::log::Log;
use crate::peer::{CatchUp, Identity, Links};
use crate::storage::entry::{Payload, TypeConfig};
use crate::storage::{AppliedAt, RaftNode};
use crate::types::{PeerService, Refusal, Role, View, WriteKind};

/// State shared by all [`super::Group`] handles of a node.
pub(super) struct Inner {
    pub config: RaftConfig,
    pub us: Identity,
    pub env: Env,
    pub raft: RaftNode,
    pub log: Log,
    pub install: Arc<Install>,
    pub links: Links,
    pub catch_up: Arc<CatchUp>,
    pub lost_data: Arc<LostDataGuard>,
    pub election: Arc<Observer>,
    /// The state of the master/slave protocol, or `None` in other modes.
    pub replica: Option<Arc<Replica>>,
    pub connectivity: Arc<Connectivity>,
    pub monitor: Arc<Monitor>,
    pub transfers: Arc<Transfers>,
    /// Becomes true when this node must restart to give up entries that a majority has lost.
    pub is_outvoted: watch::Sender<bool>,
    pub fencing: watch::Sender<Fencing>,
    /// True during [`Inner::begin_epoch`], which closes the gate.
    pub beginning_epoch: AtomicBool,
    /// The last node id allocated to a joining learner.
    pub last_id: AtomicU64,
    /// Serializes membership changes.
    pub changing_voters: Arc<tokio::sync::Mutex<()>>,
    pub service: Arc<dyn PeerService>,
    pub metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub applied: watch::Receiver<AppliedAt>,
    pub view: watch::Receiver<View>,
    /// Like `view`, but a leading witness appears as no leader.
    pub public_view: watch::Receiver<View>,
    pub disk_space: Arc<DiskSpace>,
    pub last_open: LastOpen,
    pub own_disk: OwnDisk,
    pub budget: Budget,
    pub stopping: Arc<AtomicBool>,
    /// Background tasks, aborted on shutdown or when the last handle is dropped. They must not hold
    /// a handle.
    pub tasks: Tasks,
}

/// Keeps a flag that closes the gate set until it is dropped. Only one may exist at a time.
struct ClosedGate<'a>(&'a AtomicBool);

impl ClosedGate<'_> {
    fn new(flag: &AtomicBool) -> ClosedGate<'_> {
        let was_closed = flag.swap(true, Ordering::SeqCst);
        assert!(!was_closed, "two epochs begin at the same time");
        ClosedGate(flag)
    }
}

impl Drop for ClosedGate<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl Inner {
    pub fn slow_leader(&self) -> SlowLeader {
        SlowLeader {
            connectivity: self.connectivity.clone(),
            monitor: self.monitor.clone(),
            transfers: self.transfers.clone(),
            observer: self.election.clone(),
        }
    }

    pub fn gate_input(&self) -> GateInput {
        let metrics = self.metrics.borrow_watched();
        let view = self.view.borrow();
        let (role, leader) = match view::role_and_leader(&metrics) {
            _ if self.config.is_witness && !sabotage::on(Sabotage::WitnessAcceptsWrite) => {
                (Role::Follower, None)
            }
            (role, leader) => (role, leader.filter(|node| !view.witnesses.contains(node))),
        };
        let term = metrics.current_term;
        GateInput {
            transfer_started: self.transfers.has_started(term),
            role,
            leader,
            ready: view.ready && view.term == term && view.role == role,
            quorum: Quorum::now(&self.config, &self.links, &metrics, &view.voters),
            lease: self.config.timers.election_max,
            alone: view.voters.len() == 1,
            stopping: self.stopping.load(Ordering::Acquire),
        }
    }

    /// Checks whether this node may propose a write of the given kind now: it must be a ready
    /// leader with a lease, enough disks must have space, and a majority must store entries.
    pub fn gate(&self, write_kind: WriteKind) -> Result<(), Refusal> {
        let mut input = self.gate_input();
        if sabotage::on(Sabotage::WriteWithoutLease) {
            // Fault injection: proposes without a lease instead of refusing immediately.
            input.alone = true;
        }
        admission::lead(&input)?;
        debug_assert!(
            !self.config.is_witness || sabotage::on(Sabotage::WitnessAcceptsWrite),
            "the gate of a witness is open"
        );
        if self.replica.as_deref().is_some_and(Replica::holds_writes)
            || self.beginning_epoch.load(Ordering::SeqCst)
        {
            return Err(Refusal::NotReady);
        }
        let view = self.view.borrow();
        self.disk_space.check(&view.voters, write_kind)?;
        let links = self.links.all();
        storing::check(view.voters.iter().map(|voter| match links.get(voter) {
            Some(link) => PeerHealth::of(link, &self.log, view.term, input.lease).into(),
            None if *voter == self.config.node => self.own_disk.voter(&self.log),
            None => Voter::Unresponsive,
        }))
    }

    /// Implements [`super::Group::begin_epoch`].
    pub async fn begin_epoch(&self, record: &str) -> Result<(), ProposeError> {
        let _changing = self.changing_voters.lock().await;
        self.gate(WriteKind::State)?;
        let _closed = ClosedGate::new(&self.beginning_epoch);
        self.budget.all_done().await;
        // An epoch must begin a segment, and every membership entry does.
        let unchanged = ChangeMembers::AddNodes(Default::default());
        let unknown = |error: RaftError<_, _>| ProposeError::Unknown(error.to_string());
        self.raft
            .change_membership(unchanged, true)
            .await
            .map_err(unknown)?;
        let payload = (self.config.epoch_payload)(self.env.clock.wall_ms(), record);
        self.raft
            .client_write(Payload(payload.into()))
            .await
            .map(drop)
            .map_err(unknown)
    }
}
