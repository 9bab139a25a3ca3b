//! A running node of a Raft group: startup, the gate, proposals, status, and calls to peers.
//!
//! [`Group`] is the broker's interface to this crate. The submodules `gate`, `election`,
//! `membership`, `promotion` and `maintenance` document the leader lease, the election rules,
//! lost-data recovery, promotion and repair.

mod before_start;
mod config;
mod election;
mod gate;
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

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

pub use self::config::{
    EpochPayload, MasterClaim, RaftConfig, RosterSource, StartError, StartRole, Timers,
};
pub use self::gate::proposal::{Done, MAX_PAYLOAD_BYTES, Proposal, ProposeError};
use self::gate::quorum::Quorum;
use self::gate::{admission, proposal};
use self::inner::Inner;
pub use self::leadership::connectivity::Connectivity;
pub use self::leadership::progress::{LAG_MAX, Progress};
use self::leadership::transfer::Reason;
pub use self::leadership::transfer::TransferError;
pub use self::learners::LearnerError;
pub use self::maintenance::watchdog::{OnFatal, exit_process};
pub use self::membership::fencing::Fencing;
use self::membership::level::Upgrade;
pub use self::membership::level::{LevelError, MemberLevels};
use self::membership::roles;
pub use self::peer_list::PeerListError;
pub use self::promotion::replica::Standing;
pub use self::promotion::rules::Blocker;
pub use self::roster::{Process, Registered, Roster};
pub(crate) use self::start::identity as peer_identity;

use self::view::RoleState;
pub use self::voters::VoterError;
use crate::env::{DEAD_AFTER, Env};
use crate::history::Fork;
use crate::log::LogReader;
pub use crate::log::{FlushMode, TrimPosition};
use crate::peer::{Link, RequestError};
use crate::sabotage::{self, Sabotage};
use crate::storage::Reply;
use crate::storage::entry::Payload;
use crate::types::*;

/// Shortest timeout of a leaving leader for its transfer and for the proposals in flight.
const HANDOVER: Duration = Duration::from_millis(500);
/// Maximum lag in bytes of a node that is to become leader or voter.
const TRANSFER_LAG_MAX: u64 = 1 << 20;
/// Maximum number of terms that [`Group::terms`] returns.
const MAX_TERMS: usize = 100;
/// Timeout for each later step of a shutdown, so that a hanging disk cannot keep the process alive.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Reason why a call to another node has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was definitely not executed by the peer.
    #[error("not sent: {0}")]
    NotSent(String),
    /// No response arrived, so the peer may have executed the request.
    #[error("no response: {0}")]
    NoAnswer(String),
}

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

    /// Returns the group's format level at this node's last applied entry.
    pub fn level(&self) -> Level {
        self.inner.applied.borrow().level
    }

    /// Returns the highest format level that this node reads.
    pub fn level_max(&self) -> Level {
        self.inner.config.level_max
    }

    /// Returns the format level that a program must read to open this node's directory. It exceeds
    /// [`Group::level`] if the entry that raised the level is not applied yet, or was truncated.
    pub fn level_required(&self) -> Level {
        self.inner.log.level_required()
    }

    /// Requests the format levels of all members, including this node. Waits for up to 1 s.
    pub async fn member_levels(&self) -> MemberLevels {
        let members = self.inner.view.borrow().members.clone();
        self.upgrade().ask(members).await
    }

    /// Raises the group's format level, and waits until this node has applied the change. Returns
    /// `false` if the level was already at least `to`. The call has no time limit.
    ///
    /// # Errors
    ///
    /// Fails unless this node is the leader, and every member responds and reads the level.
    pub async fn raise_level(&self, to: Level) -> Result<bool, LevelError> {
        let _alone = self.inner.changing_voters.lock().await;
        if self.level() >= to {
            return Ok(false);
        }
        self.inner.gate(WriteKind::State)?;
        self.upgrade().raise(to).await?;
        Ok(true)
    }

    fn upgrade(&self) -> Upgrade<'_> {
        let applied = self.level();
        let max = self.level_max();
        Upgrade {
            node: self.node(),
            own: Levels { applied, max },
            raft: &self.inner.raft,
            links: &self.inner.links,
        }
    }

    /// Returns the name of the group. After a recovery it differs from the configured name.
    pub fn name(&self) -> String {
        self.inner.log.group_name()
    }

    /// Returns whether this node is configured as a learner or a slave.
    pub fn is_learner(&self) -> bool {
        self.inner.config.is_learner()
    }

    /// Waits until this node must be restarted, to truncate its log or to install a snapshot, and
    /// returns the reason.
    pub async fn must_restart(&self) -> &'static str {
        let diverged = async {
            match &self.inner.replica {
                Some(replica) => drop(replica.has_diverged.subscribe().wait_for(|is| *is).await),
                None => std::future::pending().await,
            }
        };
        let mut outvoted = self.inner.is_outvoted.subscribe();
        let mut received = self.inner.install.saved.subscribe();
        // Cannot fail: the senders live as long as this node.
        tokio::select! {
            biased;
            () = diverged => "this broker has entries that a later master lacks: restarting to \
                 truncate them",
            _ = outvoted.wait_for(|is| *is) => "a majority has lost entries under ASYNC_FLUSH that \
                 this node has: restarting to truncate them",
            _ = received.wait_for(|is| *is) => "the leader has deleted entries that this node \
                 lacks or has no space for: restarting to install the leader's snapshot",
        }
    }

    /// Subscribes to the peers whose logs have another history than this node's log. A peer stays
    /// listed while it is down.
    pub fn forks(&self) -> watch::Receiver<BTreeMap<NodeId, Fork>> {
        self.inner.links.history().forks.subscribe()
    }

    /// Returns whether this group is the rehearsal of a recovery.
    pub fn is_rehearsal(&self) -> bool {
        crate::log::is_rehearsal(&self.name())
    }

    /// Returns the results of this node's latest fencing calls.
    pub fn fencing(&self) -> Fencing {
        self.inner.fencing.borrow().clone()
    }

    /// Returns the random id that all replicas of this log share, if this node knows it.
    pub fn log_id(&self) -> Option<u64> {
        self.inner.links.history().summary().log.map(|log| log.id)
    }

    /// Returns whether a voter has another history, and the connected voters with this node's
    /// history are no majority. Such a node must not serve clients from its own state.
    pub fn is_forked_off(&self) -> bool {
        let links = &self.inner.links;
        let forked: Vec<NodeId> = links.history().forks.borrow().keys().copied().collect();
        if forked.is_empty() {
            return false;
        }
        let voters = self.inner.view.borrow().voters.clone();
        let agrees = |voter: &&NodeId| {
            **voter == self.node()
                || links
                    .get(**voter)
                    .is_some_and(|link| link.current().is_some())
        };
        forked.iter().any(|node| voters.contains(node))
            && voters.iter().filter(agrees).count() <= voters.len() / 2
    }

    /// Commits the entry of [`RaftConfig::epoch_payload`] at the start of a segment. The gate is
    /// closed until the future completes or is dropped.
    ///
    /// Success means that the entry is applied, not that the state machine has accepted it. Another
    /// leader can write to the segment first, so the caller must check the state for the epoch.
    ///
    /// # Errors
    ///
    /// Fails if this node is not, or does not remain, a leader that accepts writes.
    pub async fn begin_epoch(&self, record: &str) -> Result<(), ProposeError> {
        self.inner.begin_epoch(record).await
    }

    /// Returns the highest disk usage, in percent, that a majority of the data voters reaches.
    /// Meaningful only on the leader.
    pub fn disk_percent(&self) -> u8 {
        let view = self.inner.view.borrow();
        let mut voters = view.voters.clone();
        voters.retain(|voter| !roles::is_witness(*voter, &view, &self.inner.links));
        self.inner.disk_space.percent_of_majority(&voters)
    }

    /// Returns the free space on this node's disk in bytes, as last measured.
    pub fn disk_free(&self) -> u64 {
        self.inner.disk_space.free()
    }

    /// Returns the bytes that can still be written to this node's disk before it refuses messages.
    pub fn disk_available(&self) -> u64 {
        self.inner.disk_space.available()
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

    /// Checks whether a write of this kind may be proposed on this node now.
    ///
    /// Cheap and non-blocking. A positive result may be up to 1 ms old, so [`Group::propose`]
    /// checks again.
    ///
    /// # Errors
    ///
    /// Returns the reason why the write must be rejected.
    pub fn gate(&self, write_kind: WriteKind) -> Result<(), Refusal> {
        let inner = &self.inner;
        inner.last_open.check(write_kind, || inner.gate(write_kind))
    }

    /// Checks whether this node may serve a linearizable read from its local state. Cheap and
    /// non-blocking.
    ///
    /// The result is correct as long as no node's monotonic clock runs more than twice as fast as
    /// the leader's. The lease can expire between this call and the reply, for example if the
    /// process is paused. A caller that must never return stale data has to check again just before
    /// it replies.
    ///
    /// # Errors
    ///
    /// Fails unless this node is a ready leader with a valid read lease and no leadership transfer
    /// has started.
    pub fn lease_read(&self) -> Result<(), Refusal> {
        let mut input = self.inner.gate_input();
        if sabotage::on(Sabotage::ReadWithoutLease) {
            // Fault injection: serves reads although another leader may have newer writes.
            input.alone = true;
        }
        admission::read(&input)
    }

    /// Returns whether this data node leads, but cannot commit its first entry because a witness is
    /// full. Its state is then a prefix of the committed log, and may be stale. Cheap.
    pub fn is_blocked_by_witness(&self) -> bool {
        let (term, voters) = {
            let view = self.inner.view.borrow();
            if view.ready || view.role != Role::Leader || self.is_witness() {
                return false;
            }
            (view.term, view.voters.clone())
        };
        let disk_space = &self.inner.disk_space;
        disk_space.blocks_first_commit(&voters, term, self.applied_index())
    }

    /// Submits an entry to Raft, and returns as soon as it is queued.
    ///
    /// The proposals of one caller are appended in call order. The call waits while 64 MiB of
    /// proposals are in flight. If the future is dropped before it completes, nothing was proposed.
    ///
    /// # Errors
    ///
    /// Returns [`ProposeError::Refused`] if the gate is closed or the payload exceeds
    /// [`MAX_PAYLOAD_BYTES`], and [`ProposeError::Unknown`] if the Raft core has stopped.
    pub async fn propose(
        &self,
        payload: Bytes,
        write_kind: WriteKind,
    ) -> Result<Proposal, ProposeError> {
        let inner = &self.inner;
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(ProposeError::Refused(Refusal::TooLarge {
                bytes: payload.len() as u64,
                limit: MAX_PAYLOAD_BYTES as u64,
            }));
        }
        let share = inner.budget.share(payload.len(), || inner.gate(write_kind));
        let share = share.await.inspect_err(|_| inner.last_open.invalidate())?;
        let (reply, result) = Reply::new(share);
        inner
            .raft
            .client_write_ff(Payload(payload.into()), Some(reply))
            .await
            .map_err(|fatal| ProposeError::Unknown(fatal.to_string()))?;
        let lease = inner.config.timers.election_max;
        Ok(Proposal {
            result: Box::pin(proposal::outcome(result, lease)),
        })
    }

    /// Calls the [`PeerService`] of the node `to`, which may be this node, and waits up to
    /// `deadline` for the response. If the caller stops waiting, the peer drops its handler.
    ///
    /// # Errors
    ///
    /// The [`CallError`] states whether the request may have been executed.
    pub async fn call(
        &self,
        to: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let inner = &self.inner;
        if to == inner.config.node {
            let answer = inner.service.call(to, request);
            return timeout(deadline, answer)
                .await
                .map_err(|_| CallError::NoAnswer(format!("no response within {deadline:?}")));
        }
        let link = inner.links.get(to).ok_or_else(|| {
            CallError::NotSent(format!("node {} is not in dLegerPeers", NodeName(to)))
        })?;
        link.call(request, deadline)
            .await
            .map_err(|error| match error {
                RequestError::NotSent(text) => CallError::NotSent(text),
                // The peer rejected the request without executing it.
                RequestError::Refused(text) => CallError::NotSent(text),
                RequestError::NoAnswer(text) => CallError::NoAnswer(text),
            })
    }

    /// Returns this node's knowledge of the links between the nodes.
    pub fn connectivity(&self) -> &Connectivity {
        &self.inner.connectivity
    }

    /// Returns whether this node's disk is too full for the entries of a working leader.
    pub fn lacks_space_to_follow(&self) -> bool {
        self.inner.disk_space.shortage().is_some() && self.connectivity().reaches_leader()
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

    /// Returns the ids of all peers that this node has a link to, connected or not.
    pub fn others(&self) -> Vec<NodeId> {
        self.inner.links.all().keys().copied().collect()
    }

    /// Returns the peers that have been disconnected for at least `at_least`. Cheap.
    pub fn unreachable_peers(&self, at_least: Duration) -> BTreeSet<NodeId> {
        let links = self.inner.links.all();
        let down = links.iter().filter(|(_, link)| link.down_for() >= at_least);
        down.map(|(node, _)| *node).collect()
    }

    /// Returns the peers that are not connected now. Cheap.
    pub fn disconnected_peers(&self) -> BTreeSet<NodeId> {
        self.unreachable_peers(Duration::from_nanos(1))
    }

    /// Returns the unreachable peers whose hosts refuse connections, and whose processes have
    /// exited or were never reached. Cheap.
    pub fn stopped(&self, at_least: Duration) -> BTreeSet<NodeId> {
        let mut stopped = self.unreachable_peers(at_least);
        let links = self.inner.links.all();
        stopped.retain(|node| links.get(node).is_some_and(|link| link.is_stopped()));
        stopped
    }

    /// Returns the time since this node last accepted a request from a leader, or since its start
    /// if it has accepted none. Cheap.
    pub fn leader_silence(&self) -> Duration {
        self.inner.connectivity.leader_contact.silence()
    }

    /// Returns whether this node started, the leader changed, or a peer connected or disconnected
    /// within the last `span`. Remote replicas are ignored. Cheap.
    pub fn changed_within(&self, span: Duration) -> bool {
        let links = self.inner.links.all();
        let led_for = self.inner.view.borrow().led_since.elapsed();
        let mut local = links
            .values()
            .filter(|link| !crate::types::is_remote(link.target));
        led_for < span || local.any(|link| link.unchanged_for() < span)
    }

    /// Returns the in-sync set: this leader, and the connected members that accept entries and
    /// satisfy `rule`. Empty if this node is not the leader. Cheap enough to call every
    /// millisecond. A remote replica is never in the set.
    pub fn in_sync(&self, rule: &InSync) -> BTreeSet<NodeId> {
        let inner = &self.inner;
        let view = inner.view.borrow();
        let role = view.role;
        let term = view.term;
        // An idle follower responds only to heartbeats, so allow for three of them.
        let heartbeats = 3 * inner.config.timers.heartbeat;
        let unreachable_after = rule.unreachable_after.min(DEAD_AFTER).max(heartbeats);
        let links = inner.links.all();
        let keeps_up = |node: &NodeId| {
            let Some(link) = links.get(node) else {
                return *node == inner.config.node;
            };
            let heard = link.lease_grant(term).map(|grant| grant.sent.elapsed());
            link.down_for().is_zero()
                && (!link.is_rejecting(term) || sabotage::on(Sabotage::RejectingInSync))
                && heard.is_some_and(|age| age < unreachable_after)
                && self.behind(link, term) < rule.behind_max
        };
        let members = view.members.iter().copied();
        let members = members.filter(|node| roles::counts(*node));
        match role {
            Role::Leader => members.filter(keeps_up).collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Returns whether `node` has rejected an entry from this leader, for example because its disk
    /// is full, and has not stored that entry since.
    pub fn is_rejecting(&self, node: NodeId) -> bool {
        let term = self.inner.view.borrow().term;
        let link = self.inner.links.get(node);
        link.is_some_and(|link| link.is_rejecting(term))
    }

    /// Returns the number of bytes of this leader's log that `node` has not acknowledged.
    pub fn lag(&self, node: NodeId) -> u64 {
        let term = self.inner.view.borrow().term;
        let link = self.inner.links.get(node);
        link.map_or(0, |link| self.behind(&link, term))
    }

    /// Returns the estimated time until `node` has caught up with this leader. Returns `None`
    /// unless the replica is far behind and gains on the log.
    pub fn catch_up_time(&self, node: NodeId) -> Option<Duration> {
        self.inner.catch_up.time_left(node)
    }

    fn behind(&self, link: &Link, term: u64) -> u64 {
        let log = &self.inner.log;
        let matched = link.matched(term).unwrap_or_default();
        let appended = log.appended().map_or(0, |id| id.index);
        if matched.index >= appended {
            0
        } else {
            log.end_position().saturating_sub(matched.end)
        }
    }

    /// Yields the id of each node as soon as it has stored `entry`, which this node must have
    /// created as leader. Remote replicas are omitted.
    ///
    /// This node is yielded only after its own write, because an entry can commit before the
    /// leader's disk has it.
    pub fn copies(&self, entry: EntryId) -> BoxStream<'static, NodeId> {
        let links = self.inner.links.all();
        let has = |link: Arc<Link>| async move {
            link.has(entry).await;
            Some(link.target)
        };
        let counted = links.values().filter(|link| roles::counts(link.target));
        let others: FuturesUnordered<_> = counted.cloned().map(has).collect();
        let inner = self.inner.clone();
        let own = async move {
            let is_durable = inner
                .log
                .durable()
                .is_some_and(|id| id.index >= entry.index);
            let is_there = is_durable || inner.log.barrier().await.is_ok();
            is_there.then_some(inner.config.node)
        };
        let all = stream::select(others, stream::once(own));
        Box::pin(all.filter_map(std::future::ready))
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

    /// Returns whether this node's disk counts as full because it has too few free inodes.
    pub fn lacks_inodes(&self) -> bool {
        self.inner.disk_space.lacks_inodes()
    }

    /// Returns a handle for positioned reads. The caller must read only applied positions, because
    /// later entries can be truncated.
    pub fn reader(&self) -> LogReader {
        self.inner.log.reader()
    }

    /// Returns this node's current status. Unlike [`Group::view`], it shows a leading witness.
    pub async fn status(&self) -> Status {
        let inner = &self.inner;
        let metrics = inner.metrics.borrow_watched().clone();
        // A later read could find the log purged beyond the applied position.
        let first_position = inner.log.reader().first_position();
        let ready = inner.view.borrow().ready;
        let (applied, ends) = status::applied_and_ends(&inner.applied, &inner.log);
        // The vote is read after the log's end, so a truncated log is never reported in the old
        // term. openraft can publish a new term before the vote of that term.
        let published = &metrics.vote.leader_id;
        let (vote_term, voted_for) = match inner.log.vote() {
            Some(vote) if vote.term > published.term => (vote.term, vote.voted_for),
            _ => (published.term, published.voted_for),
        };
        let role_state = RoleState::of(&metrics).after_vote(vote_term);
        let index = |id: Option<EntryId>| id.map(|id| id.index);
        Status {
            node: inner.config.node,
            group: self.name(),
            role: role_state.role,
            term: role_state.term,
            // Term 0 has no real vote, only the one under which the first membership was written.
            voted_for: (vote_term > 0).then_some(candidate_of(voted_for)),
            leader: role_state.leader,
            ready,
            appended: index(ends.appended),
            durable: index(ends.durable),
            committed: metrics.local_committed.as_ref().map(|id| id.index()),
            applied: index(applied.id),
            first_position,
            end_position: ends.position,
            applied_position: applied.position,
            durable_position: ends.durable_position,
            disk_free: inner.disk_space.free(),
            disk_bytes: inner.disk_space.size(),
            disk_full: inner.disk_space.accepts() < Some(WriteKind::Messages),
            since_quorum: match (role_state.role, role_state.voters.len()) {
                (Role::Leader, 1) => Some(Duration::ZERO),
                (Role::Leader, _) => {
                    Quorum::now(&inner.config, &inner.links, &metrics, &role_state.voters).since
                }
                _ => None,
            },
            lease: inner.config.timers.election_max,
            replicas: status::replicas(&metrics, &inner.links),
        }
    }

    /// If this node is the leader, transfers leadership to the best voter that reaches a majority.
    ///
    /// Waits for the new leader and for the proposals in flight, for two leases and at most 2 s.
    /// New proposals are refused during the transfer.
    pub async fn transfer(&self) {
        let transfer = async {
            if self.inner.transfers.run(Reason::Leaving).await != Err(TransferError::NotLeader) {
                self.inner.budget.all_done().await;
            }
        };
        let limit = (2 * self.inner.config.timers.election_max).clamp(HANDOVER, 4 * HANDOVER);
        let _ = timeout(limit, transfer).await;
    }

    /// Sets the voters that this node avoids as its successor when it stops or has a full disk.
    /// They can still win an election.
    pub fn avoid_successors(&self, nodes: BTreeSet<NodeId>) {
        self.inner.transfers.avoided.send_replace(nodes);
    }

    /// Describes the rule by which this voter delays an election, if no leader contacts it. The
    /// text follows the node's name, as in "n2 does not vote for n1: ...".
    pub fn election_obstacle(&self) -> Option<String> {
        let config = &self.inner.config;
        let leads = self.inner.view.borrow().role == Role::Leader;
        if leads || !config.campaigns() || self.connectivity().active_leader().is_some() {
            return None;
        }
        self.inner.election.obstacle()
    }

    /// Returns whether this node has lost data, and may not vote until its resync is complete.
    pub fn needs_resync(&self) -> bool {
        self.inner.log.needs_resync()
    }

    /// Transfers leadership to the voter `node`.
    ///
    /// # Errors
    ///
    /// Fails without an effect if `node` could not lead, or lags by more than 1 MiB. If it is not
    /// elected within two leases, this node campaigns again and returns an error.
    pub async fn transfer_to(&self, node: NodeId) -> Result<(), TransferError> {
        if !self.inner.view.borrow().voters.contains(&node) {
            return Err(TransferError::NotVoter);
        }
        if roles::is_witness(node, &self.inner.view.borrow(), &self.inner.links) {
            return Err(TransferError::Witness);
        }
        match self.lag(node) {
            ..=TRANSFER_LAG_MAX => self.inner.transfers.run(Reason::Requested(node)).await,
            lag => Err(TransferError::Behind(lag)),
        }
    }

    /// Returns the newest 100 terms in the log, oldest first, each with the position of its first
    /// entry.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read.
    pub async fn terms(&self) -> std::io::Result<Vec<(u64, Position)>> {
        let log = &self.inner.log;
        let Some(last) = log.appended() else {
            return Ok(Vec::new());
        };
        let first = log.purged().map_or(0, |purged| purged.index + 1);
        let reading = log.clone();
        let upto = last.index;
        let ends = log
            .blocking(move || reading.last_of_terms(first, upto))
            .await?;
        let mut terms = Vec::new();
        let mut from = log.reader().first_position();
        // The oldest returned term begins where the term before it ends.
        for end in &ends[ends.len().saturating_sub(MAX_TERMS + 1)..] {
            terms.push((end.term, from));
            let entry = log.read_entries(end.index..end.index + 1, 0).await?;
            from = entry.first().map_or(from, |entry| entry.end());
        }
        Ok(terms.split_off(terms.len().saturating_sub(MAX_TERMS)))
    }

    /// Transfers leadership if this node is the leader, then stops the node and closes its log. The
    /// node sends no response after this returns.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        if inner.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        self.transfer().await;
        if let Some(master) = inner.replica.as_ref().filter(|replica| replica.leads()) {
            master.drain().await;
        }
        let _ = timeout(STOP_TIMEOUT, inner.raft.shutdown()).await;
        let mut view = inner.view.clone();
        let stopped = view.wait_for(|view| view.role == Role::Stopped);
        let _ = timeout(HANDOVER, stopped).await.map(|view| view.is_ok());
        inner.links.all().values().for_each(|link| link.stop());
        let _ = timeout(STOP_TIMEOUT, inner.tasks.stop()).await;
        let node = NodeName(inner.config.node);
        match timeout(STOP_TIMEOUT, inner.log.close()).await {
            Ok(Ok(())) => tracing::info!(%node, "stopped"),
            Ok(Err(error)) => {
                tracing::warn!(
                    %node, %error,
                    "cannot close the log cleanly during shutdown; the next start will recover \
                     it"
                )
            }
            Err(_) => tracing::warn!(
                %node,
                "closing the log timed out: the disk is too slow. The next start will recover \
                 the log"
            ),
        }
    }
}
