//! The acknowledgement policy: the replicas that must store a message before its send succeeds.
//!
//! Raft commits every entry on a majority of the voters. The policy (`inSyncReplicas`,
//! `minInSyncReplicas`, `allAckInSyncStateSet` and related keys) can only add to that requirement.
//! The leader applies it to writes that wait for replicas (the `WAIT` property):
//!
//! 1. Before proposing, [`Acks::check`] refuses the write if too few replicas are in sync.
//! 2. Raft commits the entry, and the leader applies it.
//! 3. [`Acks::confirm`] waits until the required replicas have the entry. It reports
//!    `SLAVE_NOT_AVAILABLE` if too few replicas remain in sync, and `FLUSH_SLAVE_TIMEOUT` if the
//!    time runs out.
//!
//! A refusal is definite, because it happens only before the proposal. No uncommitted write is
//! acknowledged, because step 3 follows the commit. Its two failure statuses therefore mean
//! "stored, but on fewer replicas than requested". The in-sync set is the leader's local estimate.
//! It determines how many copies are required, but a copy counts only when its replica has
//! confirmed it.
//!
//! A replica that the policy can do without must not set the pace of the producers. If writes wait
//! for a slow replica, it therefore leaves the in-sync set: see [`Downgrades`].

mod downgrades;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use jiff::Timestamp;
use parking_lot::Mutex;
use quorumlog_api::{AckStatus, Failure};
use quorumlog_config::{AckPolicy, Copies};
use quorumlog_raft::{EntryId, Group, InSync, NodeId, Role, is_remote};
use tokio::time::{Instant, sleep, sleep_until};

use self::downgrades::Downgrades;
use super::names::NodeNames;

/// The time for which the in-sync set is cached.
const CACHE_TTL: Duration = Duration::from_millis(1);
/// The polling interval for in-sync changes that cause no event, such as an unresponsive replica.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of changes of the in-sync set that are kept for status reports.
const CHANGES_MAX: usize = 8;

/// The replicas that the policy currently requires for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequiredAcks {
    /// The write needs the given number of replicas, including the leader.
    Copies(usize),
    AllInSync,
    /// Too few replicas are in sync, so the write must be refused.
    Refuse,
}

/// Returns the replicas that must store a message, as RocketMQ's `CommitLog.calcNeedAckNums` does.
///
/// `in_sync` is the number of in-sync replicas including the leader. `waits` is the message's
/// `WAIT` property. The result does not account for the Raft majority, which always applies.
pub(crate) fn required_acks(
    copies: Copies,
    in_sync_min: usize,
    in_sync: usize,
    waits: bool,
) -> RequiredAcks {
    match copies {
        _ if !waits => RequiredAcks::Copies(1),
        _ if in_sync < in_sync_min => RequiredAcks::Refuse,
        Copies::Exactly(copies) => RequiredAcks::Copies(copies),
        Copies::AtMost(copies) => RequiredAcks::Copies(copies.min(in_sync).max(in_sync_min)),
        Copies::AllInSync => RequiredAcks::AllInSync,
    }
}

/// Enforces the acknowledgement policy on the leader.
pub(crate) struct Acks {
    group: Group,
    policy: AckPolicy,
    names: NodeNames,
    cache: Mutex<InSyncCache>,
}

/// The cached in-sync set and its history.
struct InSyncCache {
    at: Instant,
    in_sync: BTreeSet<NodeId>,
    /// The replicas that have left `in_sync` because they are slow.
    slow: BTreeSet<NodeId>,
    downgrades: Downgrades,
    /// The time at which the in-sync set became too small, if it still is.
    too_few_since: Option<Instant>,
    /// Descriptions of the latest changes of the in-sync set, oldest first.
    changes: VecDeque<String>,
}

impl Acks {
    pub fn new(group: Group, policy: AckPolicy, names: NodeNames) -> Acks {
        let cache = InSyncCache {
            at: Instant::now() - CACHE_TTL,
            in_sync: BTreeSet::new(),
            slow: BTreeSet::new(),
            downgrades: Downgrades::default(),
            too_few_since: None,
            changes: VecDeque::new(),
        };
        Acks {
            group,
            policy,
            names,
            cache: Mutex::new(cache),
        }
    }

    /// Returns the size of a majority of the voters. Every committed entry has this many copies.
    fn majority(&self) -> usize {
        quorumlog_raft::majority(self.group.view().borrow().voters.len())
    }

    fn required(&self, in_sync: usize) -> RequiredAcks {
        let copies = self.policy.copies;
        let in_sync_min = self.policy.in_sync_min;
        match required_acks(copies, in_sync_min, in_sync, true) {
            RequiredAcks::Refuse if in_sync_min <= self.majority() => {
                RequiredAcks::Copies(in_sync_min)
            }
            required => required,
        }
    }

    /// Returns the in-sync replicas including the leader. The set is empty on other nodes.
    pub fn in_sync(&self) -> BTreeSet<NodeId> {
        self.with_cache(|cache| cache.in_sync.clone())
    }

    /// Returns the replicas that have left the in-sync set because they are slow, or recently were.
    fn slow(&self) -> BTreeSet<NodeId> {
        self.with_cache(|cache| cache.slow.clone())
    }

    /// Returns the in-sync replicas that trail, if sends must wait for them. A replica on a
    /// supported link stays in the set, and slows the producers down.
    pub fn awaited(&self) -> BTreeSet<NodeId> {
        let (in_sync, speeds) = (self.in_sync(), self.group.speeds().replicas);
        let trails = |node: &NodeId| speeds.get(node).is_some_and(|speed| speed.trails);
        let trailing: BTreeSet<_> = in_sync.iter().copied().filter(trails).collect();
        let waits = match self.required(in_sync.len()) {
            RequiredAcks::Copies(copies) => {
                copies > self.majority().max(in_sync.len() - trailing.len())
            }
            RequiredAcks::AllInSync => true,
            RequiredAcks::Refuse => false,
        };
        if self.policy.is_enabled && waits {
            trailing
        } else {
            BTreeSet::new()
        }
    }

    fn with_cache<T>(&self, then: impl FnOnce(&InSyncCache) -> T) -> T {
        let mut cache = self.cache.lock();
        let now = Instant::now();
        if now >= cache.at + CACHE_TTL {
            cache.at = now;
            let policy = &self.policy;
            let mut in_sync = self.group.in_sync(&InSync {
                behind_max: policy.behind_max,
                unreachable_after: policy.unreachable_after,
            });
            if policy.is_enabled {
                let speeds = self.group.speeds().replicas;
                cache.slow =
                    cache
                        .downgrades
                        .update(policy, self.majority(), &in_sync, &speeds, now);
                in_sync.retain(|node| !cache.slow.contains(node));
            }
            cache.in_sync = in_sync;
            // The leader is always in its own in-sync set, so an empty set means another role.
            let leads = !cache.in_sync.is_empty();
            let too_few = leads && self.required(cache.in_sync.len()) == RequiredAcks::Refuse;
            cache.too_few_since = too_few.then(|| cache.too_few_since.unwrap_or(now));
        }
        then(&cache)
    }

    /// Checks that enough replicas are in sync to propose a write that waits for replicas.
    ///
    /// # Errors
    ///
    /// Returns the refusal, and for how long too few replicas have been in sync.
    pub fn check(&self) -> Result<(), (Failure, Duration)> {
        if !self.policy.is_enabled {
            return Ok(());
        }
        let required_min = self.policy.in_sync_min;
        let too_few = self.with_cache(|cache| Some((cache.too_few_since?, cache.in_sync.clone())));
        let Some((since, in_sync)) = too_few else {
            return Ok(());
        };
        let count = in_sync.len();
        let names = self.list(&in_sync);
        let verb = if count == 1 { "is" } else { "are" };
        assert!(count < required_min, "{count} of {required_min} suffice");
        let why =
            format!("{required_min} replicas must be in sync, but only {count} {verb} ({names})");
        Err((Failure::NoQuorum(why), since.elapsed()))
    }

    /// Returns whether this node is the leader, and stores sends but returns `SLAVE_NOT_AVAILABLE`.
    pub fn lacks_slaves(&self) -> bool {
        let in_sync = self.with_cache(|cache| cache.in_sync.len());
        self.policy.is_enabled
            && in_sync >= self.majority()
            && matches!(self.required(in_sync), RequiredAcks::Copies(copies) if copies > in_sync)
    }

    fn list(&self, nodes: &BTreeSet<NodeId>) -> String {
        Vec::from_iter(nodes.iter().map(|node| self.names.of(*node))).join(", ")
    }

    /// Returns the longest time that a committed write waits for more replicas (`slaveTimeout`).
    pub fn wait(&self) -> Duration {
        self.policy.wait
    }

    /// Waits until the required replicas have a committed entry, or until `deadline`.
    pub async fn confirm(&self, entry: EntryId, deadline: Instant) -> AckStatus {
        assert!(self.policy.is_enabled, "only a policy delays {entry:?}");
        let mut copies = self.group.copies(entry);
        let mut have = BTreeSet::new();
        loop {
            let in_sync = self.in_sync();
            // Confirmed copies count even if this node has lost leadership and its in-sync set.
            match self.required(in_sync.len().max(have.len())) {
                RequiredAcks::Copies(copies) if copies <= have.len().max(self.majority()) => {
                    return AckStatus::Replicated;
                }
                RequiredAcks::AllInSync if in_sync.is_subset(&have) && !in_sync.is_empty() => {
                    return AckStatus::Replicated;
                }
                RequiredAcks::Copies(copies) if in_sync.len() >= copies => {}
                RequiredAcks::AllInSync if !in_sync.is_empty() => {}
                RequiredAcks::AllInSync | RequiredAcks::Copies(_) | RequiredAcks::Refuse => {
                    return AckStatus::NoSlave;
                }
            }
            let now = Instant::now();
            if now >= deadline {
                return AckStatus::SlaveTimeout;
            }
            tokio::select! {
                Some(node) = copies.next() => { have.insert(node); }
                () = sleep_until(deadline.min(now + POLL_INTERVAL)) => {}
            }
        }
    }

    /// Logs and records each change of the in-sync set. Runs until the Raft group stops.
    pub async fn watch(self: Arc<Self>) {
        let mut view = self.group.view();
        let mut last = BTreeSet::new();
        loop {
            // Only the leader has an in-sync set.
            if view.borrow().role != Role::Leader {
                last.clear();
            }
            let leads = view.wait_for(|view| view.role == Role::Leader);
            if leads.await.is_err() {
                return;
            }
            sleep(POLL_INTERVAL).await;
            let now = self.in_sync();
            if now != last && !now.is_empty() {
                self.report_change(&now, now.len() < last.len());
            }
            last = now;
        }
    }

    /// Returns the latest in-sync changes that this process saw as the leader, oldest first.
    pub fn changes(&self) -> Vec<String> {
        self.with_cache(|cache| cache.changes.iter().cloned().collect())
    }

    fn report_change(&self, now: &BTreeSet<NodeId>, has_shrunk: bool) {
        let majority = self.majority();
        let writes = match self.required(now.len()) {
            _ if now.len() < majority => "refused".to_string(),
            RequiredAcks::Refuse => "refused".to_string(),
            RequiredAcks::AllInSync => format!("acknowledged by {} replica(s)", now.len()),
            RequiredAcks::Copies(copies) if copies > now.len() => {
                "stored, with status SLAVE_NOT_AVAILABLE".to_string()
            }
            RequiredAcks::Copies(copies) => {
                format!("acknowledged by {} replica(s)", copies.max(majority))
            }
        };
        let members = self.group.view().borrow().members.clone();
        let gone = members.into_iter().filter(|node| !now.contains(node));
        let gone = gone.filter(|node| !is_remote(*node));
        let describe = |node| {
            let reason = self.out_of_sync_reason(node);
            format!("{} ({reason})", self.names.of(node))
        };
        let present = self.list(now);
        let gone = Vec::from_iter(gone.map(describe)).join(", ");
        let gone = if gone.is_empty() { "none" } else { &gone };
        const CHANGED: &str = "the set of replicas in sync has changed";
        if has_shrunk {
            tracing::warn!(in_sync = %present, out_of_sync = %gone, %writes, "{CHANGED}");
        } else {
            tracing::info!(in_sync = %present, out_of_sync = %gone, %writes, "{CHANGED}");
        }
        let at = Timestamp::from_millisecond(self.group.env().clock.wall_ms()).unwrap_or_default();
        let mut cache = self.cache.lock();
        if cache.changes.len() == CHANGES_MAX {
            cache.changes.pop_front();
        }
        cache.changes.push_back(format!(
            "{} in sync: {present}; out of sync: {gone}; writes: {writes}",
            at.strftime("%F %TZ")
        ));
    }

    fn out_of_sync_reason(&self, node: NodeId) -> String {
        match self.group.lag(node) {
            _ if self.group.disconnected_peers().contains(&node) => "not connected".to_string(),
            _ if self.group.is_rejecting(node) => "rejects entries".to_string(),
            _ if self.slow().contains(&node) => "slow".to_string(),
            lag if lag >= self.policy.behind_max => format!("{lag} bytes behind"),
            _ => "not responding".to_string(),
        }
    }
}

#[cfg(test)]
mod tests;
