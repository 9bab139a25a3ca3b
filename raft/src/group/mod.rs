//! One node of a group: starting it, the gate, proposals, status, and calls to other nodes.
//!
//! The only door of this crate for the broker. Leaves files to `log`, connections to `peer`.

mod before_start;
mod config;
mod gate;
mod inbound;
mod inner;
mod learners;
mod maintenance;
mod membership;
mod promotion;
mod start;
mod status;
mod view;
mod voters;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::timeout;

pub use self::config::{LearnerWait, RaftConfig, StartError, StartRole, Timers};
pub use self::gate::proposal::{Done, MAX_PAYLOAD_BYTES, Proposal, ProposeError};
use self::gate::quorum::Quorum;
use self::gate::{admission, proposal};
use self::inner::Inner;
pub use self::maintenance::watchdog::{OnFatal, exit_process};
use self::view::RoleState;
pub use self::voters::VoterError;
use crate::env::{DEAD_AFTER, Env};
pub use crate::log::FlushMode;
use crate::log::LogReader;
use crate::peer::{Link, RequestError};
use crate::sabotage::{self, Sabotage};
use crate::storage::Reply;
use crate::storage::entry::Payload;
use crate::types::*;

/// Bound of handing leadership over and finishing what is under way, when a node stops.
const HANDOVER: Duration = Duration::from_millis(500);
/// Bytes that a node may lack that is to lead: it gets them before it does.
const TRANSFER_LAG_MAX: u64 = 1 << 20;
/// Terms of [`Group::terms`].
const TERMS_TOLD: usize = 100;
/// Bound of everything else that stopping waits for: a disk that hangs must not keep a process alive.
const STOP_BOUND: Duration = Duration::from_secs(5);

/// Why a call to another node has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request did not leave this node: whatever it asked for was not done.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request may have been carried out.
    #[error("no answer: {0}")]
    NoAnswer(String),
}

/// One running node. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

impl Group {
    /// Locks the data directory, recovers the log, starts Raft and listens for peers. On the first
    /// start of a group, the configured peers become its voters.
    ///
    /// `make_machine` restores the state machine from the recovered log. It runs before Raft starts,
    /// on a thread that may block. `on_fatal` is called if the log or the Raft core fails later;
    /// production code passes [`exit_process`].
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, the log cannot be opened or repaired, `make_machine`
    /// fails, or the peer port is unavailable.
    pub async fn start(
        config: RaftConfig,
        env: Env,
        make_machine: impl FnOnce(LogReader) -> Result<Box<dyn StateMachine>, String> + Send + 'static,
        service: Arc<dyn PeerService>,
        on_fatal: OnFatal,
    ) -> Result<Group, StartError> {
        let inner = start::start(config, env, Box::new(make_machine), service, on_fatal).await?;
        Ok(Group {
            inner: Arc::new(inner),
        })
    }

    pub fn node(&self) -> NodeId {
        self.inner.config.node
    }

    /// Whether this node follows without a vote: as configured, or because another one got it meanwhile.
    pub fn is_learner(&self) -> bool {
        self.inner.config.is_learner()
    }

    /// Waits until this node cannot go on without being started again, and says why.
    pub async fn must_restart(&self) -> &'static str {
        let mut replaced = self.inner.later_epoch.subscribe();
        let mut received = self.inner.install.saved.subscribe();
        // The senders live as long as this node.
        tokio::select! {
            biased;
            _ = replaced.wait_for(|is| *is) => "another broker has become the master: this one starts again as its slave",
            _ = received.wait_for(|is| *is) => "the leader has deleted what this node lacks: it starts again from the leader's snapshot",
        }
    }

    /// The percentage of their disks that a majority of the voters uses at least, as far as this leader knows.
    pub fn disk_percent(&self) -> u8 {
        self.inner
            .disk_space
            .percent_of_majority(&self.inner.view.borrow().voters)
    }

    /// A random number that tells this run of the node from all others.
    pub fn incarnation(&self) -> u64 {
        self.inner.incarnation
    }

    /// The outside world that this node was started in.
    pub fn env(&self) -> &Env {
        &self.inner.env
    }

    /// What this node knows about the group, now and on every change.
    pub fn view(&self) -> watch::Receiver<View> {
        self.inner.view.clone()
    }

    /// The gate: may such a write be proposed here now? A refusal is definite. Cheap enough to be asked for each write,
    /// no waiting. That it is open may be a millisecond old: [`Group::propose`] looks again, once an entry.
    pub fn gate(&self, write_kind: WriteKind) -> Result<(), Refusal> {
        let inner = &self.inner;
        inner.last_open.check(write_kind, || inner.gate(write_kind))
    }

    /// May this node, as leader, answer a read of the newest state now (a majority's leases not half over, and
    /// everything acknowledged before it took over is applied)? Cheap, no waiting.
    ///
    /// Right as long as no node's monotonic clock runs more than twice as fast as the leader's; only half of the
    /// lease counts for that.
    ///
    /// The lease may end between this call and the reply (a paused process): whoever must never show an
    /// older state than another node already has asks again just before the reply leaves.
    pub fn lease_read(&self) -> Result<(), Refusal> {
        let mut input = self.inner.gate_input();
        if sabotage::on(Sabotage::ReadWithoutLease) {
            input.alone = true; // I-8: another node may lead, and know more.
        }
        admission::read(&input)
    }

    /// Hands one entry to Raft. Passes the gate first. Returns as soon as Raft has queued it; proposals of
    /// one caller are appended in the order of the calls.
    ///
    /// Waits while 64 MiB of proposals are under way. Dropping the future before it returns means that
    /// nothing was proposed. At most [`MAX_PAYLOAD_BYTES`].
    pub async fn propose(
        &self,
        payload: Bytes,
        write_kind: WriteKind,
    ) -> Result<Proposal, ProposeError> {
        let inner = &self.inner;
        inner
            .gate(write_kind)
            .inspect_err(|_| inner.last_open.forget())?;
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(ProposeError::Refused(Refusal::TooLarge {
                bytes: payload.len() as u64,
                limit: MAX_PAYLOAD_BYTES as u64,
            }));
        }
        let share = inner
            .budget
            .share(payload.len(), || inner.gate(write_kind))
            .await?;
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

    /// Calls another node's [`PeerService`] and waits for its answer until `deadline` passes.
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
                .map_err(|_| CallError::NoAnswer(format!("no answer within {deadline:?}")));
        }
        let link = inner.links.get(to).ok_or_else(|| {
            CallError::NotSent(format!("node {} is not in dLegerPeers", NodeName(to)))
        })?;
        link.call(request, deadline)
            .await
            .map_err(|error| match error {
                RequestError::NotSent(text) => CallError::NotSent(text),
                // The other node has not looked at it.
                RequestError::Refused(text) => CallError::NotSent(text),
                RequestError::NoAnswer(text) => CallError::NoAnswer(text),
            })
    }

    /// The other nodes that this one knows.
    pub fn others(&self) -> Vec<NodeId> {
        self.inner.links.all().keys().copied().collect()
    }

    /// The other nodes that this one has had no connection to for `at_least` that long. Cheap.
    pub fn unreachable_peers(&self, at_least: Duration) -> BTreeSet<NodeId> {
        let links = self.inner.links.all();
        let down = links.iter().filter(|(_, link)| link.down_for() >= at_least);
        down.map(|(node, _)| *node).collect()
    }

    /// Those of the silent nodes whose machines say that no node runs there: they lead nobody. Cheap.
    pub fn stopped(&self, at_least: Duration) -> BTreeSet<NodeId> {
        let mut stopped = self.unreachable_peers(at_least);
        let links = self.inner.links.all();
        stopped.retain(|node| links.get(node).is_some_and(|link| link.is_refused()));
        stopped
    }

    /// Has this node lost or found another one, or got another leader, or started, within `span`? Cheap.
    pub fn changed_within(&self, span: Duration) -> bool {
        let links = self.inner.links.all();
        let led_for = self.inner.view.borrow().led_since.elapsed();
        led_for < span || links.values().any(|link| link.unchanged_for() < span)
    }

    /// The members that keep up with this node, the leader, and itself; nobody where it does not lead. A node without a
    /// connection, or an answer for a while, does not. Cheap enough to be asked every millisecond.
    pub fn in_sync(&self, rule: &InSync) -> BTreeSet<NodeId> {
        let inner = &self.inner;
        let view = inner.view.borrow();
        let (role, term) = (view.role, view.term);
        // An idle follower has nothing but heartbeats to answer.
        let heartbeats = 3 * inner.config.timers.heartbeat;
        let unreachable_after = rule.unreachable_after.min(DEAD_AFTER).max(heartbeats);
        let links = inner.links.all();
        let keeps_up = |node: &NodeId| {
            let Some(link) = links.get(node) else {
                return *node == inner.config.node;
            };
            let heard = link.lease_grant(term).map(|grant| grant.sent.elapsed());
            link.down_for().is_zero()
                && heard.is_some_and(|age| age < unreachable_after)
                && self.behind(link, term) < rule.behind_max
        };
        let members = view.members.iter().copied();
        match role {
            Role::Leader => members.filter(keeps_up).collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Bytes of this leader's log that another node is not known to have.
    pub fn lag(&self, node: NodeId) -> u64 {
        let term = self.inner.view.borrow().term;
        let link = self.inner.links.get(node);
        link.map_or(0, |link| self.behind(&link, term))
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

    /// The nodes that have an entry of this one's, the leader of its term, each as soon as it is known: an entry may be
    /// committed before the leader's own disk has it.
    pub fn copies(&self, entry: EntryId) -> BoxStream<'static, NodeId> {
        let links = self.inner.links.all();
        let has = |link: Arc<Link>| async move {
            link.has(entry).await;
            Some(link.target)
        };
        let others = links
            .values()
            .cloned()
            .map(has)
            .collect::<FuturesUnordered<_>>();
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

    /// Index of the last entry that is applied here; 0 when there is none. Cheap.
    pub fn applied_index(&self) -> u64 {
        let applied = self.inner.applied.borrow().id;
        applied.map_or(0, |id| id.index)
    }

    /// Waits until the entry at `index` is applied here; false when `limit` passes first, or the node stops.
    pub async fn wait_applied(&self, index: u64, limit: Duration) -> bool {
        let mut applied = self.inner.applied.clone();
        let reached = applied.wait_for(|at| at.id.is_some_and(|id| id.index >= index));
        matches!(tokio::time::timeout(limit, reached).await, Ok(Ok(_)))
    }

    /// Positioned reads of the log. Only positions at or below what was applied may be asked for.
    pub fn reader(&self) -> LogReader {
        self.inner.log.reader()
    }

    pub async fn status(&self) -> Status {
        let inner = &self.inner;
        let metrics = inner.metrics.borrow_watched().clone();
        let role_state = RoleState::of(&metrics);
        let applied = *inner.applied.borrow();
        let index = |id: Option<EntryId>| id.map(|id| id.index);
        Status {
            node: inner.config.node,
            group: inner.config.group.clone(),
            role: role_state.role,
            term: role_state.term,
            // The vote of term 0 is no vote: the first membership is written under it.
            voted_for: (metrics.vote.leader_id.term > 0)
                .then_some(metrics.vote.leader_id.voted_for),
            leader: role_state.leader,
            ready: inner.view.borrow().ready,
            appended: index(inner.log.appended()),
            durable: index(inner.log.durable()),
            committed: metrics.local_committed.as_ref().map(|id| id.index()),
            applied: index(applied.id),
            first_position: inner.log.reader().first_position(),
            end_position: inner.log.end_position(),
            applied_position: applied.position,
            durable_position: inner.log.durable_position(),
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

    /// Hands leadership over if this node leads, and waits until another node does and what was under way is done. What is
    /// proposed meanwhile finds no leader here, or the next one.
    pub async fn transfer(&self) {
        let _ = timeout(HANDOVER, self.inner.hand_over(None)).await;
    }

    /// Makes another voter the leader, if it is there and has nearly all of this leader's log. The error says why not.
    pub async fn transfer_to(&self, node: NodeId) -> Result<(), String> {
        let name = NodeName(node);
        let inner = &self.inner;
        if !inner.view.borrow().voters.contains(&node) {
            return Err(format!("{name} has no vote"));
        }
        if self
            .unreachable_peers(Duration::from_nanos(1))
            .contains(&node)
        {
            return Err(format!("{name} is not connected"));
        }
        let lag = self.lag(node);
        if lag > TRANSFER_LAG_MAX {
            return Err(format!("{name} lacks {lag} bytes of the log"));
        }
        let _ = timeout(HANDOVER, inner.hand_over(Some(node))).await;
        match inner.view.borrow().leader {
            Some(leader) if leader == node => Ok(()),
            Some(leader) => Err(format!("{} leads", NodeName(leader))),
            None => Err("nobody leads yet: ask again".to_string()),
        }
    }

    /// Where the entries of each term begin in the log, oldest first; of the newest terms only.
    pub async fn terms(&self) -> std::io::Result<Vec<(u64, Position)>> {
        let log = &self.inner.log;
        let Some(last) = log.appended() else {
            return Ok(Vec::new());
        };
        let first = log.purged().map_or(0, |purged| purged.index + 1);
        let (reading, upto) = (log.clone(), last.index);
        let ends = log
            .blocking(move || reading.last_of_terms(first, upto))
            .await?;
        let mut terms = Vec::new();
        let mut from = log.reader().first_position();
        for end in &ends[ends.len().saturating_sub(TERMS_TOLD)..] {
            terms.push((end.term, from));
            let entry = log.read_entries(end.index..end.index + 1, 0).await?;
            from = entry.first().map_or(from, |entry| entry.end());
        }
        Ok(terms)
    }

    /// Hands leadership over if this node leads, then stops: no reply leaves after it returns.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        if inner.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        let _ = timeout(HANDOVER, inner.hand_over(None)).await;
        let _ = timeout(STOP_BOUND, inner.raft.shutdown()).await;
        let mut view = inner.view.clone();
        let stopped = view.wait_for(|view| view.role == Role::Stopped);
        let _ = timeout(HANDOVER, stopped).await.map(|view| view.is_ok());
        inner.tasks.lock().abort_all();
        inner.links.all().values().for_each(|link| link.stop());
        match timeout(STOP_BOUND, inner.log.close()).await {
            Ok(Ok(())) => tracing::info!(node = %NodeName(inner.config.node), "stopped"),
            Ok(Err(error)) => {
                tracing::warn!(node = %NodeName(inner.config.node), %error, "closing the log")
            }
            Err(_) => tracing::warn!(
                node = %NodeName(inner.config.node),
                "the log is not closed: the disk is too slow"
            ),
        }
    }
}
