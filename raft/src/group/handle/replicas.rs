//! The progress of the replicas, as their leader sees it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use quorumlog_runtime::env::DEAD_AFTER;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::group::health::peer::{Contact, PeerHealth};
use crate::group::membership::roles;
use crate::group::{Group, Pauses, ServedBytes, Speeds};
use crate::peer::Link;
use crate::types::{EntryId, InSync, NodeId, Role};

impl Group {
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
            let peer = self.health_in(term, link);
            peer.contact != Contact::Down
                && peer.silence < unreachable_after
                && (!peer.rejects || sabotage::on(Sabotage::RejectingInSync))
                && peer.lag < rule.behind_max
        };
        let members = view.members.iter().copied();
        let members = members.filter(|node| roles::counts(*node));
        match role {
            Role::Leader => members.filter(keeps_up).collect(),
            _ => BTreeSet::new(),
        }
    }

    /// Returns the speeds of the last second.
    pub fn speeds(&self) -> Speeds {
        self.inner.monitor.speeds.borrow().clone()
    }

    /// Returns whether the leader has found its own disk, or that of a replica, to be slow.
    pub fn has_slow_disks(&self) -> bool {
        let leader = self.inner.view.borrow().leader;
        match leader.and_then(|leader| self.inner.links.get(leader)) {
            Some(link) => link
                .recent_status(DEAD_AFTER)
                .is_some_and(|status| status.slowness.has_slow_disks),
            None => self.inner.monitor.speeds.borrow().has_slow_disks(),
        }
    }

    /// Sets the counter of the bytes that this node sends to consumers. They share its link with
    /// the replicas. The counter is read every second, and only the first call has an effect.
    pub fn count_served_bytes(&self, counter: ServedBytes) {
        let _ = self.inner.monitor.served_bytes.set(counter);
    }

    /// Returns the record of the pauses of this process.
    pub fn pauses(&self) -> &Arc<Pauses> {
        &self.inner.monitor.pauses
    }

    /// Returns whether `node` has rejected an entry from this leader, for example because its disk
    /// is full, and has not stored that entry since.
    pub fn is_rejecting(&self, node: NodeId) -> bool {
        self.health(node).is_some_and(|peer| peer.rejects)
    }

    /// Returns the number of bytes of this leader's log that `node` has not acknowledged.
    pub fn lag(&self, node: NodeId) -> u64 {
        self.health(node).map_or(0, |peer| peer.lag)
    }

    /// Returns the estimated time until `node` has caught up with this leader. Returns `None`
    /// unless the replica is far behind and gains on the log.
    pub fn catch_up_time(&self, node: NodeId) -> Option<Duration> {
        self.inner.catch_up.time_left(node)
    }

    fn health(&self, node: NodeId) -> Option<PeerHealth> {
        let term = self.inner.view.borrow().term;
        let link = self.inner.links.get(node)?;
        Some(self.health_in(term, &link))
    }

    fn health_in(&self, term: u64, link: &Link) -> PeerHealth {
        let lease = self.inner.config.timers.election_max;
        PeerHealth::of(link, &self.inner.log, term, lease)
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
}
