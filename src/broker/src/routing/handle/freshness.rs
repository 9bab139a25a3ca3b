//! Decides whether this node may serve requests from its own state, and signals each change.

use std::time::Duration;

use quorumlog_raft::group::Progress;
use quorumlog_raft::thresholds::LAG_MAX;
use quorumlog_raft::{NodeId, Role, is_remote};
use tokio::time::{Instant, sleep};

use crate::routing::consistency::verdict::{Facts, Freshness, Reason, ServingVerdict};
use crate::routing::{Routing, wait_for_change};

/// The interval at which this node checks whether its state is current.
const FRESHNESS_INTERVAL: Duration = Duration::from_secs(1);
/// The shorter check interval that applies while this node's freshness is uncertain.
const UNCERTAIN_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a ready node renews its verdict.
pub(crate) const VERDICT_INTERVAL: Duration = Duration::from_millis(250);
/// The time that a local read waits for this node to reach the monotonic read index, and the time
/// for which reads skip that wait after it has timed out.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
const CATCH_UP_BACKOFF: Duration = Duration::from_secs(2);

impl Routing {
    /// Returns the kinds of request that this node can serve now. Does no I/O.
    pub(crate) fn verdict(&self) -> ServingVerdict {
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

    /// Returns [`ServingVerdict::serves_site`]. Only a remote replica computes a verdict.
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

    /// Resolves when [`Routing::has_no_master`] is true.
    pub(in crate::routing) async fn loses_master(&self) {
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

    /// Waits briefly for this node to reach the monotonic read index, and returns whether it did.
    ///
    /// After a timeout, calls fail immediately for [`CATCH_UP_BACKOFF`], because a follower can lag
    /// for a long time, for example with a full disk.
    pub(in crate::routing) async fn catches_up(&self) -> bool {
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

    /// Like [`Routing::freshness`], with an earlier monotonic read index. A wait must keep its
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
    pub(in crate::routing) async fn lags(&self) {
        let mut lagging = self.reads.lagging.subscribe();
        let _ = lagging.wait_for(|lags| *lags).await;
    }
}

/// Passes this node's verdict to its peers, whose routes offer only nodes that are ready.
pub(super) async fn announce_readiness(routing: Routing) {
    let mut view = routing.group.view();
    loop {
        let is_ready = routing.verdict().writes.is_ok();
        routing.group.connectivity().announce(is_ready);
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
/// 3 s. Also signals [`Routing::lags`].
pub(super) async fn watch_freshness(routing: Routing) {
    let mut view = routing.group.view();
    let outdated = &routing.reads.outdated;
    let lagging = &routing.reads.lagging;
    // The start of the uncertainty, and the monotonic read index at that time.
    let mut uncertain_since: Option<(Instant, u64)> = None;
    loop {
        let now = Instant::now();
        let had_master = !routing.has_no_master();
        if !had_master {
            // The next master may have a shorter log than the previous one.
            routing.forwarding.reset_monotonic_read_index();
        }
        let freshness = routing.freshness();
        uncertain_since.take_if(|(_, index)| routing.freshness_at(*index) != Freshness::Uncertain);
        let over = match freshness {
            Freshness::Current => false,
            Freshness::Uncertain => {
                let read_index = routing.forwarding.monotonic_read_index();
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
        let lags = routing.verdict().local_reads.is_err() || routing.leadership().is_lost();
        lagging.send_if_modified(|before| std::mem::replace(before, lags) != lags);
        let pause = match freshness {
            Freshness::Uncertain => UNCERTAIN_INTERVAL,
            Freshness::Current | Freshness::NotServing => FRESHNESS_INTERVAL,
        };
        tokio::select! {
            biased;
            () = wait_for_change(&mut view, pause) => {}
            () = routing.loses_master(), if had_master && over => {}
        }
    }
}
