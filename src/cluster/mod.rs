//! Request routing and write replication within one Raft group.
//!
//! The router looks up the endpoint of each request and runs its handler on a node that may serve
//! it, forwarding the request if necessary. Every write goes through the `stream` of the node that
//! received it, and the leader's proposer batches writes into log entries. The handlers themselves
//! are in `broker`.
//!
//! Three invariants hold throughout: no write is acknowledged before it is committed, no write
//! takes effect twice, and a write whose outcome is unknown is never reported as refused.

pub(crate) mod acks;
pub(crate) mod availability;
pub(crate) mod clock;
pub(crate) mod consistency;
mod diagnosis;
pub(crate) mod endpoint;
mod forwarding;
pub(crate) mod names;
mod poll_calls;
pub mod proposer;
pub(crate) mod request;
pub mod router;
pub mod stats;
mod stream;
pub(crate) mod timekeeping;
pub(crate) mod witness;
pub(crate) mod write;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_raft::group::{LAG_MAX, Progress};
use quorumlog_raft::tasks::{Spawner, Tasks};
use quorumlog_raft::{Group, NodeId, Refusal as LogRefusal, Role, View, WriteKind, is_remote};
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::acks::Acks;
use self::clock::Clock;
use self::consistency::barrier::Barrier;
pub(crate) use self::consistency::verdict::Freshness;
use self::consistency::verdict::{Facts, Reason, Verdict};
use self::diagnosis::diagnose;
use self::endpoint::authorizer::Authorizer;
use self::forwarding::Forwarding;
use self::names::NodeNames;
use self::proposer::Proposer;
use self::request::{RESPONSE_MARGIN, Request, SMALL_WRITE_BYTES};
use self::stats::Stats;
use self::stats::downtime::Downtime;
use self::stats::stages::WriteStages;
use self::stream::{OpenWrite, Stream};
use crate::api::{
    Caller, ClientRequest, ClientResponse, LogPoint, NodeReportRequest, Owner, ProposeRequest,
    Refusal, Responder,
};
use crate::config::Config;
use crate::limits::Limits;
use crate::store::format::codec;
use crate::store::{Command, Deadline, ForwardedId, Store};

/// The interval at which this node checks whether its state is current.
const FRESHNESS_INTERVAL: Duration = Duration::from_secs(1);
/// The shorter check interval that applies while this node's freshness is uncertain.
const UNCERTAIN_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a ready node renews its verdict.
pub(crate) const VERDICT_INTERVAL: Duration = Duration::from_millis(250);
/// Requests stop waiting for a leader once a majority has been unreachable for this long.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// The timeout of a query to all peers.
pub(crate) const PEER_QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// The time that a local read waits for this node to reach the monotonic read index, and the time
/// for which reads skip that wait after it has timed out.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
const CATCH_UP_BACKOFF: Duration = Duration::from_secs(2);

/// A handle to this node's Raft group and peers, for handlers and background tasks.
#[derive(Clone)]
pub struct Cluster {
    /// The Raft group.
    pub group: Group,
    /// The queue through which the leader proposes writes. See [`proposer::Proposing`].
    proposer: Proposer,
    pub(crate) acks: Arc<Acks>,
    /// The send statistics of this node.
    pub(crate) stats: Arc<Stats>,
    /// The time that the writes which this node proposed have spent in each stage.
    pub(crate) stages: Arc<WriteStages>,
    /// The time during which the group accepted no sends.
    pub(crate) downtime: Arc<Downtime>,
    /// The names under which operators know the nodes.
    pub(crate) names: NodeNames,
    forwarding: Arc<Forwarding>,
    /// Access control.
    pub(crate) authorizer: Arc<Authorizer>,
    /// The limits on the resources that clients can grow.
    pub(crate) limits: Arc<Limits>,
    /// The replicated state.
    pub store: Store,
    pub(crate) clock: Arc<Clock>,
    stream: Arc<Stream>,
    /// The longest time that a client's write waits for a leader or a lease (`writeHoldTimeout`).
    write_hold: Duration,
    reads: Arc<LocalReads>,
    /// Becomes `true` when the node's shutdown begins.
    stops: watch::Sender<bool>,
    /// Starts tasks that stop with the node.
    pub(crate) tasks: Spawner,
}

/// The settings and the state that decide whether this node serves reads from its own state.
struct LocalReads {
    slave_read: bool,
    started: Instant,
    /// In master/slave mode, the time without a request from a master after which this node serves
    /// reads from its own state. `None` in the other modes.
    master_timeout: Option<Duration>,
    /// Whether this node registers with external name servers (`namesrvAddr`).
    registers: bool,
    /// The time at which a read last timed out waiting for this node to catch up.
    lagged: Mutex<Option<Instant>>,
    barrier: Barrier,
    /// The freshness for which long polls had to end at the last check.
    outdated: watch::Sender<Option<Freshness>>,
    /// Whether this node is behind or has lost its leader, so that its state shows no new messages.
    lagging: watch::Sender<bool>,
}

/// This node's knowledge of the group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    /// This node is the leader, or is connected to it.
    Known(NodeId),
    /// A leader is expected soon.
    Electing,
    /// See [`Cluster::has_no_master`]. `is_certain` states whether the master is known to be
    /// stopped.
    NoMaster { is_certain: bool },
    /// This node has not reached a majority for a second. `is_certain` states whether so many
    /// voters are known to be stopped that no leader can exist. A partitioned node cannot know
    /// that.
    NoQuorum { is_certain: bool },
}

impl Leadership {
    pub fn leader(self) -> Option<NodeId> {
        match self {
            Leadership::Known(leader) => Some(leader),
            _ => None,
        }
    }

    /// Returns whether a request should stop waiting for a leader.
    pub fn is_lost(self) -> bool {
        matches!(
            self,
            Leadership::NoMaster { .. } | Leadership::NoQuorum { .. }
        )
    }

    /// Returns whether no leader can exist anywhere.
    pub fn is_certainly_lost(self) -> bool {
        use Leadership::{NoMaster, NoQuorum};
        matches!(
            self,
            NoMaster { is_certain: true } | NoQuorum { is_certain: true }
        )
    }
}

impl Cluster {
    /// Creates the handle and adds its background tasks to `tasks`.
    pub(crate) fn new(config: &Config, group: Group, store: Store, tasks: &Tasks) -> Cluster {
        let clock = Arc::new(Clock::new(group.env().clock.clone(), store.clone()));
        let time = clock.clone();
        let names = NodeNames {
            master_slave: config.is_master_slave(),
            group: group.clone(),
            store: store.clone(),
        };
        let acks = Arc::new(Acks::new(group.clone(), config.acks, names.clone()));
        tasks.spawn_finite("in-sync set", acks.clone().watch());
        let policy = config.acks.is_enabled.then(|| acks.clone());
        let now_ms = Box::new(move || time.log_time_ms());
        let limits = Arc::new(Limits::new(&config.limits.values()));
        let stages = Arc::new(WriteStages::new(group.reader().timeline().clone()));
        let observed = group.clone();
        let stream = Stream::new(group.incarnation(), move |refusal, arrived| {
            diagnose(&observed, refusal, arrived)
        });
        let cluster = Cluster {
            proposer: Proposer::new(group.clone(), now_ms, policy, stages.clone(), tasks),
            stages,
            acks,
            stats: Arc::default(),
            downtime: Arc::new(Downtime::new(group.env().clock.clone())),
            names,
            clock,
            stream: Arc::new(stream),
            write_hold: config.write_hold,
            forwarding: Arc::new(Forwarding::new(group.clone(), limits.clone())),
            limits,
            authorizer: Arc::new(Authorizer::new(
                config.security.auth.clone(),
                &config.cluster,
                store.users(),
            )),
            reads: Arc::new(LocalReads {
                slave_read: config.slave_read,
                started: Instant::now(),
                master_timeout: config
                    .is_master_slave()
                    .then(|| LOST_AFTER.max(2 * config.election_max)),
                registers: !config.name_servers.is_empty(),
                lagged: Mutex::default(),
                barrier: Barrier::default(),
                outdated: watch::Sender::new(None),
                lagging: watch::Sender::new(false),
            }),
            store,
            tasks: tasks.handle(),
            stops: watch::Sender::new(false),
            group,
        };
        tasks.spawn("freshness", watch_freshness(cluster.clone()));
        tasks.spawn("announce readiness", announce_readiness(cluster.clone()));
        let stats = cluster.stats.clone();
        let view = cluster.group.view();
        tasks.spawn_finite("leader changes", stats::count_leader_changes(stats, view));
        cluster
    }

    /// Begins shutdown: long polls end, connections close and the listeners stop accepting.
    pub(crate) fn stop_serving(&self) {
        self.stops.send_replace(true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stops.borrow()
    }

    /// Resolves when shutdown has begun.
    pub(crate) async fn stopping(&self) {
        // The wait cannot fail, because `self` owns a sender.
        let _ = self.stops.subscribe().wait_for(|stops| *stops).await;
    }

    /// Returns this node's id.
    pub(crate) fn node(&self) -> NodeId {
        self.group.node()
    }

    /// Returns whether this node is the leader and may propose a write of this kind now.
    pub(crate) fn accepts(&self, write_kind: WriteKind) -> bool {
        self.gate(write_kind).is_ok()
    }

    /// Checks that this node can accept an ordinary send now.
    ///
    /// # Errors
    ///
    /// Returns the refusal that a send would receive from the Raft group or the acknowledgement
    /// policy.
    pub(crate) fn check_accepts_sends(&self) -> Result<(), Refusal> {
        if self.group.is_blocked_by_witness() {
            return Err(Refusal::WitnessFull);
        }
        self.gate(WriteKind::Messages)?;
        self.acks.check().map_err(|(refusal, _)| refusal)
    }

    /// Names the cause for which a request that has `arrived` at this node has timed out. See
    /// [`diagnose`].
    pub(crate) fn diagnose(&self, refusal: Refusal, arrived: Instant) -> Refusal {
        diagnose(&self.group, refusal, arrived)
    }

    /// Returns this node's knowledge of the leader.
    pub(crate) fn leadership(&self) -> Leadership {
        let is_certain = || {
            let stopped = self.group.stopped(LOST_AFTER);
            leave_no_majority(&stopped, &self.group.view().borrow().voters)
        };
        if self.has_no_master() {
            return Leadership::NoMaster {
                is_certain: is_certain(),
            };
        }
        if self.reads.master_timeout.is_none() && self.has_lost_majority() {
            return Leadership::NoQuorum {
                is_certain: is_certain(),
            };
        }
        let leader = self.group.view().borrow().leader;
        let leader = leader.filter(|leader| !self.group.disconnected_peers().contains(leader));
        leader.map_or(Leadership::Electing, Leadership::Known)
    }

    #[cfg(test)]
    pub(crate) fn set_window_max(&self, writes: usize) {
        self.stream.set_window_max(writes);
    }

    /// Checks that this node may propose a write of the given kind now.
    fn gate(&self, write_kind: WriteKind) -> Result<(), LogRefusal> {
        self.group.gate(write_kind)?;
        if self.clock.is_known() {
            Ok(())
        } else {
            Err(LogRefusal::NotReady)
        }
    }

    /// Returns the latest point of the log that a leader is known to have applied.
    pub(crate) fn applied_point(&self) -> LogPoint {
        let (term, position) = self.store.applied_term_and_end();
        LogPoint { term, position }.max(*self.forwarding.leader_point.lock())
    }

    /// Returns whether the last attempt to open a pass of the write stream has succeeded.
    pub(crate) fn has_pass(&self) -> bool {
        self.stream.has_pass.load(Ordering::Relaxed)
    }

    /// Returns the total time for which threads have waited for the write stream's lock.
    pub(crate) fn stream_lock_waits(&self) -> Duration {
        self.stream.lock_waits()
    }

    /// Returns the total time for which threads have waited for the proposer's lock.
    pub(crate) fn proposer_lock_waits(&self) -> Duration {
        self.proposer.lock_waits()
    }

    /// Appends an admitted write to the write stream.
    pub(crate) fn submit(&self, mut request: Request, responder: Box<dyn Responder>) {
        let is_own = request.caller.owner() == Owner::Node;
        // The connections' flow control bounds the small writes of a leader's own clients.
        request.is_counted =
            !is_own && (request.wire_bytes > SMALL_WRITE_BYTES || !self.stream.flows_locally());
        let permit = request.is_counted.then(|| self.forwarding.admit(&request));
        let has_client = !is_own || request.caller.address != Caller::NODE.address;
        let hold = has_client.then_some(self.write_hold);
        let write = match permit.transpose() {
            Ok(permit) => OpenWrite::new(request, responder, hold, permit),
            Err(refusal) => return responder.respond(Err(refusal)),
        };
        self.stream.push(write);
    }

    /// Appends a command of this node to the write stream. The future resolves to a log index at or
    /// after the command's entry. Dropping it does not withdraw the command.
    ///
    /// # Errors
    ///
    /// The future resolves to a refusal, or to an unknown outcome after `deadline`.
    pub(crate) fn write(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, Refusal>> + Send + use<> {
        self.write_for(&Caller::NODE, command, deadline)
    }

    /// Like [`Cluster::write`], in the order of the writes of the connection of `client`.
    pub(crate) fn write_for(
        &self,
        client: &Caller,
        command: &Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, Refusal>> + Send + use<> {
        let (command, (sender, outcome)) = (codec::encode(command), oneshot::channel());
        let request = Request {
            deadline,
            wire_bytes: command.len(),
            ..Request::new(
                ClientRequest::Propose(ProposeRequest(command)),
                Caller {
                    address: client.address,
                    ..Caller::NODE
                },
                Instant::now(),
            )
        };
        self.submit(request, Box::new(sender));
        async move {
            match outcome.await {
                Ok(Ok(ClientResponse::Applied(index))) => Ok(index),
                Ok(Err(refusal)) => Err(refusal),
                _ => Err(Refusal::Unknown(
                    "the command ended without a result".into(),
                )),
            }
        }
    }

    /// Commits a no-op entry and waits until this node has applied it.
    ///
    /// Afterwards the local state reflects every write that was acknowledged before the call. A
    /// write whose outcome was reported as unknown before the call is either applied or never will
    /// be.
    ///
    /// # Errors
    ///
    /// Returns a refusal if the entry is not committed and applied locally by `deadline`.
    pub(crate) async fn read_barrier(&self, deadline: Instant) -> Result<(), Refusal> {
        let write = async {
            let applied = self.write(&Command::Noop, deadline).await?;
            let left = deadline.duration_since(Instant::now());
            let behind = || Refusal::Busy("this node has not caught up with the leader".into());
            let is_applied = self.group.wait_applied(applied, left).await;
            is_applied.then_some(()).ok_or_else(behind)
        };
        let begun = Instant::now();
        let late = || Refusal::Busy("the read timed out while it waited for a commit".into());
        let result = timeout_at(deadline, self.reads.barrier.pass(write)).await;
        result.map_err(|_| self.diagnose(late(), begun))?
    }

    /// Sends a request to all reachable peers, and returns the responses that arrive within 500 ms.
    /// Refusals are omitted.
    pub(crate) async fn ask_others(&self, request: &Request) -> Vec<ClientResponse> {
        let give_up = Instant::now() + PEER_QUERY_TIMEOUT;
        let outcomes = self.forwarding.ask_others(request, give_up);
        outcomes
            .await
            .into_iter()
            .flat_map(|(outcome, _)| outcome)
            .collect()
    }

    /// Like [`Cluster::ask_others`], for a request that this node sends on its own behalf.
    pub(crate) async fn ask_peers(&self, body: ClientRequest) -> Vec<ClientResponse> {
        self.ask_others(&Request::new(body, Caller::NODE, Instant::now()))
            .await
    }

    /// Like [`Cluster::ask_peers`], for one peer. Returns `None` if the peer does not respond in
    /// time.
    pub(crate) async fn ask_peer(
        &self,
        peer: NodeId,
        body: ClientRequest,
    ) -> Option<ClientResponse> {
        self.ask_peer_within(peer, body, PEER_QUERY_TIMEOUT).await
    }

    /// Returns the fields `T` of a peer's status report, if the peer responds within `limit`.
    pub(crate) async fn report_of<T: DeserializeOwned>(
        &self,
        peer: NodeId,
        limit: Duration,
    ) -> Option<T> {
        let request = ClientRequest::NodeReport(NodeReportRequest);
        match self.ask_peer_within(peer, request, limit).await? {
            ClientResponse::NodeReport(json) => serde_json::from_str(&json).ok(),
            _ => None,
        }
    }

    async fn ask_peer_within(
        &self,
        peer: NodeId,
        body: ClientRequest,
        limit: Duration,
    ) -> Option<ClientResponse> {
        let request = Request::new(body, Caller::NODE, Instant::now());
        let give_up = request.arrived + limit;
        let call = self.forwarding.ask(peer, &request, give_up);
        call.await.ok()??.0.ok()
    }

    /// Returns the id for the next copy of a read that this node forwards to the leader, or `None`
    /// if this node does not know log time yet.
    fn next_forwarded_id(&self, request: &Request) -> Option<ForwardedId> {
        let now = self.clock.is_known().then(|| self.clock.now())?;
        // Apply rejects all copies of an earlier generation.
        if let Some(id) = request
            .forwarded_id
            .filter(|id| id.deadline.generation == now.generation)
        {
            let repeats = id.repeats + 1;
            return Some(ForwardedId { repeats, ..id });
        }
        let give_up = request.deadline + request.long_poll();
        let left = give_up.duration_since(Instant::now() + RESPONSE_MARGIN);
        Some(ForwardedId {
            request: self.forwarding.next_request.fetch_add(1, Ordering::Relaxed),
            repeats: 0,
            deadline: Deadline {
                ms: now.ms + left.as_millis() as i64,
                ..now
            },
        })
    }

    /// Returns the kinds of request that this node can serve now. Does no I/O.
    pub(crate) fn verdict(&self) -> Verdict {
        let connectivity = self.group.connectivity();
        let is_calling = |leader: NodeId| connectivity.callers().contains(&leader);
        let is_ready = self.group.view().borrow().ready;
        let progress = self.group.progress();
        let facts = Facts {
            progress,
            has_incomplete_log: progress != Progress::Current && self.group.has_incomplete_log(),
            left_behind: self.left_behind(),
            has_replayed: self.has_replayed(),
            is_starting: self.reads.started.elapsed() < LAG_MAX,
            is_leaderless: self.leadership().is_lost() && connectivity.active_leader().is_none(),
            has_newer_peer: connectivity.has_peer_beyond(self.group.applied_index()),
            has_write_stream: self.has_pass() && connectivity.has_leader_link(),
            has_users: self.authorizer.is_loaded(),
            is_remote: is_remote(self.node()),
            is_leader_calling: is_remote(self.node())
                && connectivity.active_leader().is_some_and(is_calling),
            is_ready,
            has_no_master: self.has_no_master(),
            slave_read: self.reads.slave_read,
        };
        facts.verdict()
    }

    /// Returns the reason why the group continues without this node, if it does.
    fn left_behind(&self) -> Option<Reason> {
        if self.group.is_forked_off() {
            Some(Reason::Forked)
        } else if self.group.connectivity().bypassing_leader().is_some() {
            Some(Reason::Bypassed)
        } else {
            self.group
                .lacks_space_to_follow()
                .then_some(Reason::DiskFull)
        }
    }

    /// Returns whether this node is a slave, or a master that does not lead, and has had no request
    /// from a master for a second. Such a node serves reads from its own state.
    ///
    /// The silence covers every cause alike: the master is stopped, unreachable or paused, or it
    /// runs but does not lead. Always false for an empty node, and for a slave that can still
    /// forward requests to a working master.
    ///
    /// A leader that [a full witness blocks](Group::is_blocked_by_witness) serves reads by the same
    /// rules, because no election ends that state either.
    pub(crate) fn has_no_master(&self) -> bool {
        if self.group.is_blocked_by_witness() {
            return true;
        }
        let connectivity = self.group.connectivity();
        self.reads.master_timeout.is_some_and(|limit| {
            let view = self.group.view();
            let view = view.borrow();
            view.voters.len() == 1
                && !matches!(view.role, Role::Leader | Role::Stopped)
                && self.group.leader_silence() >= limit
        }) && !(connectivity.bypassing_leader().is_some() && connectivity.reaches_leader())
    }

    /// Returns [`Verdict::serves_site`]. Other nodes than remote replicas compute no verdict.
    pub(crate) fn serves_site(&self) -> bool {
        is_remote(self.node()) && self.verdict().serves_site
    }

    /// Returns whether this node serves pulls without the writes that they otherwise cause. It is
    /// then a slave without a master, or a remote replica to which no leader responds.
    pub(crate) fn is_detached(&self) -> bool {
        let responds = |node: NodeId| self.group.connectivity().reached_peers().contains(&node);
        self.has_no_master()
            || (self.serves_site() && !self.leadership().leader().is_some_and(responds))
    }

    /// Waits at most `limit` for this node to reach the monotonic read index of this moment, and
    /// returns whether it did.
    pub(crate) async fn reaches_read_index(&self, limit: Duration) -> bool {
        let index = self.forwarding.monotonic_read_index();
        self.group.wait_applied(index, limit).await
    }

    /// Resolves when [`Cluster::has_no_master`] is true.
    async fn loses_master(&self) {
        let Some(limit) = self.reads.master_timeout else {
            return std::future::pending().await;
        };
        while !self.has_no_master() {
            let left = limit.saturating_sub(self.group.leader_silence());
            sleep(left.max(UNCERTAIN_INTERVAL)).await;
        }
    }

    pub(crate) fn has_replayed(&self) -> bool {
        let view = self.group.view();
        let view = view.borrow();
        view.replayed && view.role != Role::Stopped
    }

    /// Returns whether this node has been unable to reach a majority of the voters for a second,
    /// and reaches no working leader either.
    fn has_lost_majority(&self) -> bool {
        let unreachable = self.group.unreachable_peers(LOST_AFTER);
        let is_lost = leave_no_majority(&unreachable, &self.group.expected_voters());
        is_lost && !self.group.connectivity().reaches_leader()
    }

    /// Waits briefly for this node to reach the monotonic read index, and returns whether it did.
    ///
    /// After a timeout, calls fail immediately for [`CATCH_UP_BACKOFF`], because a follower can lag
    /// for a long time, for example with a full disk.
    async fn catches_up(&self) -> bool {
        let lagged = *self.reads.lagged.lock();
        if lagged.is_some_and(|at| at.elapsed() < CATCH_UP_BACKOFF) {
            return false;
        }
        let caught_up = self.reaches_read_index(CATCH_UP_TIMEOUT).await;
        if !caught_up {
            *self.reads.lagged.lock() = Some(Instant::now());
        }
        caught_up
    }

    /// Returns whether this node's state is current.
    pub(crate) fn freshness(&self) -> Freshness {
        self.freshness_at(self.forwarding.monotonic_read_index())
    }

    /// Like [`Cluster::freshness`], with an earlier monotonic read index. A wait must keep its
    /// index: under load, a follower that trails by a few entries never reaches the latest one.
    fn freshness_at(&self, read_index: u64) -> Freshness {
        let Err(refusal) = self.group.lease_read() else {
            return Freshness::Current;
        };
        // The loss of a master resets the index.
        let read_index = read_index.min(self.forwarding.monotonic_read_index());
        let has_read_index = self.group.applied_index() >= read_index;
        self.verdict().freshness(&refusal, has_read_index)
    }

    /// Waits at most `limit` for this node's state to be current, and returns whether it is.
    pub(crate) async fn becomes_current(&self, limit: Duration) -> bool {
        let until = Instant::now() + limit;
        let read_index = self.forwarding.monotonic_read_index();
        loop {
            match self.freshness_at(read_index) {
                Freshness::Current => return true,
                Freshness::Uncertain if Instant::now() < until => sleep(UNCERTAIN_INTERVAL).await,
                Freshness::Uncertain | Freshness::NotServing => return false,
            }
        }
    }

    /// Resolves when this node must end its long polls because its state may be stale, and returns
    /// the cause.
    pub(crate) async fn becomes_outdated(&self) -> Freshness {
        let mut outdated = self.reads.outdated.subscribe();
        // The signal can be a second old, and this node may have begun to serve since.
        let holds = |cause: &Option<Freshness>| cause.is_some_and(|old| old == self.freshness());
        let cause = outdated.wait_for(holds).await.ok().and_then(|cause| *cause);
        cause.expect("the cluster owns the sender, and only a cause ends the wait")
    }

    /// Resolves when parked long polls cannot rely on this node's state to show new messages.
    async fn lags(&self) {
        let mut lagging = self.reads.lagging.subscribe();
        let _ = lagging.wait_for(|lags| *lags).await;
    }
}

/// Passes this node's verdict to its peers, whose routes offer only nodes that are ready.
async fn announce_readiness(cluster: Cluster) {
    let mut view = cluster.group.view();
    loop {
        let is_ready = cluster.verdict().writes.is_ok();
        cluster.group.connectivity().announce(is_ready);
        let pause = if is_ready {
            VERDICT_INTERVAL
        } else {
            UNCERTAIN_INTERVAL
        };
        wait_for_change(&mut view, pause).await;
    }
}

/// Signals when long polls must end: immediately if this node stops serving reads, and after one
/// second of uncertainty. The delay covers brief lease lapses, because an error pauses a client for
/// 3 s. Also signals [`Cluster::lags`].
async fn watch_freshness(cluster: Cluster) {
    let mut view = cluster.group.view();
    let outdated = &cluster.reads.outdated;
    let lagging = &cluster.reads.lagging;
    // The start of the uncertainty, and the monotonic read index at that time.
    let mut uncertain_since: Option<(Instant, u64)> = None;
    loop {
        let now = Instant::now();
        let had_master = !cluster.has_no_master();
        if !had_master {
            // The next master may have a shorter log than the previous one.
            cluster.forwarding.reset_monotonic_read_index();
        }
        let freshness = cluster.freshness();
        uncertain_since.take_if(|(_, index)| cluster.freshness_at(*index) != Freshness::Uncertain);
        let over = match freshness {
            Freshness::Current => false,
            Freshness::Uncertain => {
                let read_index = cluster.forwarding.monotonic_read_index();
                let (since, _) = uncertain_since.get_or_insert((now, read_index));
                now - *since >= FRESHNESS_INTERVAL
            }
            Freshness::NotServing => true,
        };
        // The signal is repeated, because a poll may have ignored it while its cause was absent.
        outdated.send_if_modified(|cause| {
            *cause = over.then_some(freshness);
            over
        });
        let lags = cluster.verdict().local_reads.is_err() || cluster.leadership().is_lost();
        lagging.send_if_modified(|before| std::mem::replace(before, lags) != lags);
        let pause = match freshness {
            Freshness::Uncertain => UNCERTAIN_INTERVAL,
            Freshness::Current | Freshness::NotServing => FRESHNESS_INTERVAL,
        };
        tokio::select! {
            biased;
            () = wait_for_change(&mut view, pause) => {}
            () = cluster.loses_master(), if had_master && over => {}
        }
    }
}

/// Waits for the Raft view to change, for at most `limit`. The limit lets callers poll conditions
/// that are not part of the view, such as the lease, peer connections and disk space.
pub(crate) async fn wait_for_change(view: &mut watch::Receiver<View>, limit: Duration) {
    if let Ok(Err(_)) = timeout(limit, view.changed()).await {
        // The group has stopped. Sleep, or the caller's retry loop would spin.
        sleep(limit).await;
    }
}

fn leave_no_majority(nodes: &BTreeSet<NodeId>, voters: &[NodeId]) -> bool {
    let among = voters.iter().filter(|voter| nodes.contains(voter));
    !voters.is_empty() && among.count() >= voters.len().div_ceil(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_is_lost_with_half_of_the_voters() {
        // Columns: number of voters, unreachable nodes, expected result. Node 9 is a learner.
        for (count, gone, expected) in [
            (0, vec![], false),
            (1, vec![9], false),
            (2, vec![2], true),
            (3, vec![2, 9], false),
            (3, vec![2, 3], true),
            (4, vec![2], false),
            (4, vec![2, 3], true),
            (5, vec![2, 3], false),
            (5, vec![2, 3, 4], true),
        ] {
            let gone = BTreeSet::from_iter(gone);
            let voters = Vec::from_iter(1..=count);
            assert_eq!(
                leave_no_majority(&gone, &voters),
                expected,
                "{gone:?} of {count}"
            );
        }
    }
}
