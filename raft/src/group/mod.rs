//! A running node of a Raft group: its startup, its identity and its own progress.
//!
//! [`Group`] is the broker's interface to this crate, and `handle` has most of its methods. The
//! submodules `gate`, `election`, `membership`, `promotion` and `maintenance` document the leader
//! lease, the election rules, lost-data recovery, promotion and repair.

mod before_start;
mod config;
mod election;
mod gate;
mod handle;
mod health;
mod inbound;
mod inner;
mod leadership;
mod learners;
mod maintenance;
mod membership;
mod peer_list;
mod promotion;
mod roster;
mod start;
mod status;
mod view;
mod voters;

use std::sync::Arc;
use std::time::Duration;

use quorumlog_runtime::env::Env;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::config::{
    EpochPayload, MasterClaim, RaftConfig, RosterSource, StartError, StartRole, Timers,
};
pub use self::gate::proposal::{Done, MAX_PAYLOAD_BYTES, Proposal, ProposeError};
pub use self::handle::peers::CallError;
pub use self::health::monitor::{ServedBytes, Speeds};
pub use self::health::pauses::Pauses;
pub use self::health::progress::Progress;
pub use self::health::slowness::Speed;
use self::inner::Inner;
pub use self::leadership::connectivity::Connectivity;
pub use self::leadership::transfer::TransferError;
pub use self::learners::LearnerError;
pub use self::maintenance::watchdog::{OnFatal, exit_process};
pub use self::membership::fencing::Fencing;
pub use self::membership::level::{LevelError, MemberLevels};
pub use self::peer_list::PeerListError;
pub use self::promotion::replica::Standing;
pub use self::promotion::rules::Blocker;
pub use self::roster::{Process, Registered, Roster};
pub(crate) use self::start::identity as peer_identity;
pub use self::voters::VoterError;
use crate::log::LogReader;
pub use crate::log::{FlushMode, TrimPosition};
use crate::types::*;

/// Maximum lag in bytes of a node that is to become leader or voter.
const TRANSFER_LAG_MAX: u64 = 1 << 20;

/// Handle to a running node. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

impl Group {
    /// Locks the data directory, recovers the log, starts Raft and listens for peers. On the first
    /// start of a group, the configured peers become its voters.
    ///
    /// `restore` restores the state machine from the recovered log. It runs before Raft
    /// starts, on a thread that may block. `on_fatal` is called if the log or the Raft core fails
    /// later; production code passes [`exit_process`]. A witness does not call `restore`.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, the log cannot be opened or repaired, `restore`
    /// fails, or the peer port is unavailable.
    pub async fn start(
        config: RaftConfig,
        env: Env,
        restore: impl FnOnce(LogReader) -> Result<Box<dyn StateMachine>, BoxError> + Send + 'static,
        service: Arc<dyn PeerService>,
        on_fatal: OnFatal,
    ) -> Result<Group, StartError> {
        let inner = start::start(config, env, Box::new(restore), service, on_fatal).await?;
        Ok(Group {
            inner: Arc::new(inner),
        })
    }

    /// Starts a witness, which has no state machine.
    ///
    /// # Errors
    ///
    /// Fails like [`Group::start`], and if [`RaftConfig::is_witness`] is not set.
    pub async fn start_witness(
        config: RaftConfig,
        env: Env,
        service: Arc<dyn PeerService>,
        on_fatal: OnFatal,
    ) -> Result<Group, StartError> {
        let restore = |_| Err("the node is not configured as a witness".into());
        Group::start(config, env, restore, service, on_fatal).await
    }

    /// Returns whether this node is a witness.
    pub fn is_witness(&self) -> bool {
        self.inner.config.is_witness
    }

    /// Returns this node's id.
    pub fn node(&self) -> NodeId {
        self.inner.config.node
    }

    /// Returns whether this node is configured as a learner or a slave.
    pub fn is_learner(&self) -> bool {
        self.inner.config.is_learner()
    }

    /// Returns a random id that identifies this run of the node.
    pub fn incarnation(&self) -> u64 {
        self.inner.us.incarnation
    }

    /// Returns the environment that this node was started with.
    pub fn env(&self) -> &Env {
        &self.inner.env
    }

    /// Subscribes to this node's view of the group. While a witness leads, the view has no leader.
    pub fn view(&self) -> watch::Receiver<View> {
        self.inner.public_view.clone()
    }

    /// Compares this node's applied state with the recent commits of the group. Cheap.
    pub fn progress(&self) -> Progress {
        let leads = {
            let view = self.inner.view.borrow();
            view.role == Role::Leader && view.ready
        };
        if leads {
            return Progress::Current;
        }
        let applied = self.applied_index();
        let commits = &self.inner.connectivity.leader_contact.commits;
        commits.lock().progress(applied, Instant::now())
    }

    /// Returns whether this node knows that its log lacks committed entries, other than the last
    /// few that any replica can lack when its leader fails.
    pub fn has_incomplete_log(&self) -> bool {
        let last = self.inner.log.ends().appended.map_or(0, |id| id.index);
        let commits = &self.inner.connectivity.leader_contact.commits;
        let has_replayed = self.inner.view.borrow().replayed;
        let was_behind = commits.lock().was_behind(last);
        was_behind
            || (!has_replayed && (self.needs_resync() || self.connectivity().had_peer_beyond(last)))
    }

    /// Returns the voters, or the configured peers while the log of this node is empty.
    pub fn expected_voters(&self) -> Vec<NodeId> {
        match self.inner.view.borrow().voters.as_slice() {
            [] => self.configured_peers(),
            voters => voters.to_vec(),
        }
    }

    /// Returns the index of the last applied entry, or 0 if there is none. Cheap.
    pub fn applied_index(&self) -> u64 {
        let applied = self.inner.applied.borrow().id;
        applied.map_or(0, |id| id.index)
    }

    /// Waits until the entry at `index` is applied on this node. Returns false after the timeout
    /// `limit`, or if the node stops.
    pub async fn wait_applied(&self, index: u64, limit: Duration) -> bool {
        let mut applied = self.inner.applied.clone();
        let reached = applied.wait_for(|at| at.id.is_some_and(|id| id.index >= index));
        matches!(tokio::time::timeout(limit, reached).await, Ok(Ok(_)))
    }

    /// Returns a handle for positioned reads. The caller must read only applied positions, because
    /// later entries can be truncated.
    pub fn reader(&self) -> LogReader {
        self.inner.log.reader()
    }

    /// Returns whether this node has lost data, and may not vote until its resync is complete.
    pub fn needs_resync(&self) -> bool {
        self.inner.log.needs_resync()
    }
}
