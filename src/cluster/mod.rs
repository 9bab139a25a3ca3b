//! Which node serves a request, and how a write gets its outcome.
//!
//! The router finds the route of each request and the node that can serve it; the proposer gathers writes into entries of the
//! log. What a request does is decided by the handlers in `broker`.

pub mod acks;
mod barrier;
mod clock;
pub mod endpoint;
mod forwarding;
pub mod joining;
pub mod proposer;
pub mod request;
pub mod router;
mod session;
pub mod stats;
pub mod write;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_raft::{Group, NodeId, Refusal as LogRefusal, Role, View, WriteKind};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::acks::Acks;
use self::barrier::Barrier;
use self::clock::Clock;
use self::forwarding::Forwarding;
use self::proposer::Proposer;
use self::request::Request;
use self::session::{OpenNumber, Session};
use self::stats::Stats;
use crate::api::{Caller, ClientRequest, ClientResponse, Refusal};
use crate::config::Config;
use crate::store::{Command, Store};

/// How often a node asks whether it may still answer reads, and while it may not be sure.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const CHECK_AGAIN: Duration = Duration::from_millis(20);
/// A majority that is out of reach for this long is not waited for.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// How long the other nodes are waited for when each has a part of the answer, or may know more.
const OTHERS_WITHIN: Duration = Duration::from_millis(500);
/// How soon a command that no leader took is tried again.
const WRITE_AGAIN: Duration = Duration::from_millis(50);
/// How long a stale read waits for this node to catch up with what it has shown, and for how long none waits after one has
/// waited in vain.
const CATCH_UP_WITHIN: Duration = Duration::from_millis(500);
const LAG_FOR: Duration = Duration::from_secs(2);

/// This node's part in its group, for handlers and background work.
#[derive(Clone)]
pub struct Cluster {
    pub group: Group,
    pub proposer: Proposer,
    pub acks: Arc<Acks>,
    pub stats: Arc<Stats>,
    forwarding: Arc<Forwarding>,
    pub store: Store,
    pub clock: Arc<Clock>,
    session: Arc<Session>,
    slave_read: bool,
    /// With name servers apart (`namesrvAddr`).
    registers: bool,
    lag: Arc<Lag>,
    barrier: Arc<Barrier>,
    /// True when held requests must be answered: this node may no longer know what is new.
    outdated: watch::Receiver<bool>,
}

/// Whether a node can tell a client that there is nothing new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    Current,
    /// It leads, but has not heard from a majority lately, or has just taken over; or it follows, and is behind
    /// what it has shown.
    Uncertain,
    /// Others lead now.
    NotServing,
}

impl Cluster {
    /// Starts its background work on the current runtime.
    pub fn new(config: &Config, group: Group, store: Store) -> Cluster {
        let (outdated, receiver) = watch::channel(false);
        let clock = Arc::new(Clock::new(group.env().clock.clone(), store.clone()));
        let time = clock.clone();
        let acks = Arc::new(Acks::new(group.clone(), config.acks));
        tokio::spawn(acks.clone().watch());
        let asked = config.acks.is_asked_for.then(|| acks.clone());
        let now_ms = Box::new(move || time.now_ms());
        let cluster = Cluster {
            proposer: Proposer::new(group.clone(), now_ms, asked),
            acks,
            stats: Arc::default(),
            clock,
            session: Arc::default(),
            forwarding: Arc::new(Forwarding::new(group.clone())),
            slave_read: config.slave_read,
            registers: !config.name_servers.is_empty(),
            lag: Arc::default(),
            barrier: Arc::default(),
            store,
            outdated: receiver,
            group,
        };
        tokio::spawn(watch_freshness(cluster.clone(), outdated));
        let watched = cluster.clone();
        let can_write = move || watched.can_write();
        tokio::spawn(stats::watch(
            cluster.stats.clone(),
            cluster.group.view(),
            can_write,
        ));
        cluster
    }

    pub fn node(&self) -> NodeId {
        self.group.node()
    }

    /// Whether this node leads and may propose such a write now.
    pub fn accepts(&self, write_kind: WriteKind) -> bool {
        self.gate(write_kind).is_ok()
    }

    /// Why this node takes no ordinary send now.
    pub fn takes_sends(&self) -> Result<(), Refusal> {
        self.gate(WriteKind::Messages)?;
        self.acks.check().map_err(|(refusal, _)| refusal)
    }

    /// Whether somebody takes messages now, as far as this node knows.
    pub fn can_write(&self) -> bool {
        let leader = self.group.view().borrow().leader;
        match leader {
            Some(leader) if leader == self.node() => self.takes_sends().is_ok(),
            Some(leader) => !self
                .group
                .unreachable_peers(Duration::from_nanos(1))
                .contains(&leader),
            None => false,
        }
    }

    /// Why this node may not propose such a write now.
    fn gate(&self, write_kind: WriteKind) -> Result<(), LogRefusal> {
        self.group.gate(write_kind)?;
        if self.clock.is_known() {
            Ok(())
        } else {
            Err(LogRefusal::NotReady)
        }
    }

    /// Writes a command, through whichever node leads, and waits for a leader until `deadline`. It may be written twice.
    /// The index of an entry that the leader had applied then, no earlier one than the command's.
    pub async fn write(&self, command: &Command, deadline: Instant) -> Result<u64, Refusal> {
        let mut view = self.group.view();
        loop {
            let leader = view.borrow_and_update().leader;
            let written = match leader {
                Some(leader) if leader != self.node() => {
                    self.forwarding.write(leader, command, deadline).await
                }
                _ => match self.gate(WriteKind::State) {
                    Ok(()) => {
                        let written = self.proposer.command(deadline, command).await;
                        written.map(|_| self.store.applied_index())
                    }
                    Err(refusal) => Err(refusal.into()),
                },
            };
            match written {
                Err(refusal) if refusal.is_retryable() && Instant::now() < deadline => {
                    wait_for_change(&mut view, WRITE_AGAIN.min(deadline - Instant::now())).await;
                }
                written => return written,
            }
        }
    }

    /// Writes an entry that changes nothing, and waits until this node has applied it: what was answered `[UNKNOWN]`
    /// before the call is in the state then, or never will be. Waits for a majority until `deadline`.
    pub async fn read_barrier(&self, deadline: Instant) -> Result<(), Refusal> {
        let write = async {
            loop {
                let left = || deadline.saturating_duration_since(Instant::now());
                match self.write(&Command::Noop, deadline).await {
                    // To write it twice does no harm.
                    Err(Refusal::Unknown(_)) if !left().is_zero() => {}
                    Err(refusal) => return Err(refusal),
                    Ok(applied) if self.group.wait_applied(applied, left()).await => return Ok(()),
                    Ok(_) => return Err(Refusal::Busy("this node is behind".to_string())),
                }
            }
        };
        let late = |_| {
            Err(Refusal::NoQuorum(
                "no majority answered in time".to_string(),
            ))
        };
        let settled = timeout_at(deadline, self.barrier.pass(write)).await;
        settled.unwrap_or_else(late)
    }

    /// Sends a request to all reachable peers, and returns the responses that arrive within 500 ms.
    /// Refusals are omitted.
    pub async fn ask_others(&self, request: &Request) -> Vec<ClientResponse> {
        let outcomes = (self.forwarding).ask_others(request, Instant::now() + OTHERS_WITHIN);
        outcomes.await.into_iter().flatten().collect()
    }

    /// Like [`Cluster::ask_others`], for a request that this node sends on its own behalf.
    pub async fn ask_peers(&self, body: ClientRequest) -> Vec<ClientResponse> {
        self.ask_others(&Request::new(body, Caller::NODE, Instant::now()))
            .await
    }

    /// Numbers a send that has just arrived and must be answered within `time_limit`.
    fn number_send(&self, time_limit: Duration) -> Option<OpenNumber> {
        self.session.number(self.clock.now_ms(), time_limit)
    }

    /// Whether a follower answers reads from its own state: `slaveReadEnable`, and all that it had shown before it started
    /// is there again.
    pub fn follower_serves(&self) -> bool {
        self.slave_read && self.has_replayed()
    }

    fn has_replayed(&self) -> bool {
        let view = self.group.view();
        let view = view.borrow();
        view.replayed && view.role != Role::Stopped
    }

    /// Whether so many nodes have been out of reach for a while that nobody can lead whom this node could ask.
    pub fn has_lost_majority(&self) -> bool {
        let silent = self.group.unreachable_peers(LOST_AFTER);
        leave_no_majority(&silent, &self.group.view().borrow().voters)
    }

    /// Whether so many nodes certainly do not run that nobody can lead. One that is only cut off from the others cannot say so.
    pub fn is_without_majority(&self) -> bool {
        let stopped = self.group.stopped(LOST_AFTER);
        leave_no_majority(&stopped, &self.group.view().borrow().voters)
    }

    /// Whether a tool that asks this node can find no leader. A name server apart would have sent it to one beyond a partition.
    fn may_serve_last_known(&self) -> bool {
        self.has_replayed()
            && (self.is_without_majority() || (self.registers && self.has_lost_majority()))
    }

    /// Waits until this node has applied all that it has shown. After waiting in vain nobody waits for a while: a follower with
    /// a full disk is behind for as long as it has no space.
    async fn catches_up(&self) -> bool {
        if self.lag.is_recent() {
            return false;
        }
        let index = self.forwarding.monotonic_read_index();
        let level = self.group.wait_applied(index, CATCH_UP_WITHIN).await;
        if !level {
            self.lag.begin();
        }
        level
    }

    pub fn freshness(&self) -> Freshness {
        match self.group.lease_read() {
            Ok(()) => Freshness::Current,
            Err(LogRefusal::NoLease { .. } | LogRefusal::NotReady) => Freshness::Uncertain,
            Err(_) if self.follower_serves() => {
                if self.forwarding.has_reached_monotonic_read_index() {
                    Freshness::Current
                } else {
                    Freshness::Uncertain
                }
            }
            Err(_) => Freshness::NotServing,
        }
    }

    /// Waits at most `limit` until this node can say that there is nothing new.
    pub async fn becomes_current(&self, limit: Duration) -> bool {
        let until = Instant::now() + limit;
        loop {
            match self.freshness() {
                Freshness::Current => return true,
                Freshness::Uncertain if Instant::now() < until => sleep(CHECK_AGAIN).await,
                Freshness::Uncertain | Freshness::NotServing => return false,
            }
        }
    }

    /// Waits until this node may no longer answer held requests.
    pub async fn becomes_outdated(&self) {
        let mut outdated = self.outdated.clone();
        if outdated.wait_for(|outdated| *outdated).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// When a read last waited in vain for this node to catch up.
#[derive(Default)]
struct Lag(Mutex<Option<Instant>>);

impl Lag {
    fn is_recent(&self) -> bool {
        let seen = *self.0.lock();
        seen.is_some_and(|at| at.elapsed() < LAG_FOR)
    }

    fn begin(&self) {
        *self.0.lock() = Some(Instant::now());
    }
}

/// Tells the held requests when their time here is over: at once when another node leads, and after a second of
/// uncertainty, since a lease that is missed for a moment comes back and clients that are refused wait for 3 s.
async fn watch_freshness(cluster: Cluster, outdated: watch::Sender<bool>) {
    let mut view = cluster.group.view();
    let mut uncertain_since: Option<Instant> = None;
    loop {
        let now = Instant::now();
        let freshness = cluster.freshness();
        if freshness != Freshness::Uncertain {
            uncertain_since = None;
        }
        let over = match freshness {
            Freshness::Current => false,
            Freshness::Uncertain => now - *uncertain_since.get_or_insert(now) >= CHECK_EVERY,
            Freshness::NotServing => true,
        };
        outdated.send_if_modified(|before| std::mem::replace(before, over) != over);
        let pause = match freshness {
            Freshness::Uncertain => CHECK_AGAIN,
            Freshness::Current | Freshness::NotServing => CHECK_EVERY,
        };
        wait_for_change(&mut view, pause).await;
    }
}

/// Waits for a change of view, at most `limit`: much that matters (a lease, a peer's connection, the disk)
/// changes without one.
pub async fn wait_for_change(view: &mut watch::Receiver<View>, limit: Duration) {
    if let Ok(Err(_)) = timeout(limit, view.changed()).await {
        // The group has ended: no change will come, and asking again at once would spin.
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
        // How many vote, and who is gone. Node 9 is a learner.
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
            let (gone, voters) = (BTreeSet::from_iter(gone), Vec::from_iter(1..=count));
            assert_eq!(
                leave_no_majority(&gone, &voters),
                expected,
                "{gone:?} of {count}"
            );
        }
    }
}
