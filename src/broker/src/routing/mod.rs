//! Request routing and write replication within one Raft group.
//!
//! The router looks up the endpoint of each request and runs its handler on a node that may serve
//! it, forwarding the request if necessary. Every write goes through the `stream` of the node that
//! received it, and the leader's proposer batches writes into log entries. The handlers themselves
//! are in `handlers`.
//!
//! Three invariants hold throughout: no write is acknowledged before it is committed, no write
//! takes effect twice, and a write whose outcome is unknown is never reported as refused.

pub(crate) mod acks;
pub(crate) mod availability;
mod backlog;
pub(crate) mod clock;
pub(crate) mod consistency;
mod diagnosis;
pub(crate) mod endpoint;
mod forwarding;
mod handle;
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

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::Failure;
use quorumlog_limits::Limits;
use quorumlog_raft::{Group, NodeId, View};
use quorumlog_runtime::tasks::Spawner;
use quorumlog_store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::acks::Acks;
use self::clock::GroupClock;
use self::consistency::barrier::Barrier;
pub(crate) use self::consistency::verdict::Freshness;
use self::diagnosis::diagnose;
use self::endpoint::authorizer::Authorizer;
use self::forwarding::Forwarding;
pub(crate) use self::handle::freshness::{CATCH_UP_TIMEOUT, VERDICT_INTERVAL};
pub(crate) use self::handle::leadership::Leadership;
pub(crate) use self::handle::peers::PEER_QUERY_TIMEOUT;
use self::names::NodeNames;
use self::proposer::Proposer;
use self::stats::Stats;
use self::stats::downtime::Downtime;
use self::stats::stages::WriteStages;
use self::stream::Stream;

/// A handle to this node's Raft group and peers, for handlers and background tasks.
#[derive(Clone)]
pub struct Routing {
    /// The Raft group.
    pub group: Group,
    /// The queue through which the leader proposes writes. See [`proposer::Proposing`].
    proposer: Proposer,
    pub(crate) acks: Arc<Acks>,
    /// The protected consumer groups on a full disk.
    pub(crate) backlog: Arc<backlog::Backlog>,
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
    pub(crate) clock: Arc<GroupClock>,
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

impl Routing {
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

    /// Names the cause for which a request that has `arrived` at this node has timed out. See
    /// [`diagnose`].
    pub(crate) fn diagnose(&self, failure: Failure, arrived: Instant) -> Failure {
        diagnose(&self.group, failure, arrived)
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
