//! Chooses the replica for a consumer's next pull. As in RocketMQ, a consumer that lags by more
//! than `accessMessageInMemoryMaxRatio` of the memory is sent to a follower.

use std::time::Duration;

use quorumlog_raft::Role;
use quorumlog_store::SubscriptionGroupConfig;

use super::Pulls;
use crate::handlers::context::memory::recent_bytes;
use crate::routing::Freshness;

/// The time until every client has refreshed its routes, which clients do every 30 s.
const ROUTES_KNOWN_AFTER: Duration = Duration::from_secs(35);

impl Pulls {
    /// Returns whether consumers should move to another node.
    fn is_leaving(&self) -> bool {
        self.routing.is_stopping() || self.store.nodes_in_maintenance().contains(&self.id())
    }

    /// Returns the `suggestWhichBrokerId` that directs a consumer's next pull to the leader.
    ///
    /// The id is normally 0. Shortly after a leader change, clients may have stale routes in which
    /// 0 is the old leader. With `slaveReadEnable`, the result is then this node's own broker id,
    /// or the new leader's id if this node is leaving.
    pub(crate) fn suggested_broker(&self) -> u64 {
        let view = self.routing.group.view();
        let view = view.borrow();
        if !self.config.slave_read
            || !view.leader_changed
            || view.led_since.elapsed() > ROUTES_KNOWN_AFTER
        {
            return 0;
        }
        // `is_leaving` can wait for the state lock. A borrowed view would meanwhile block the next
        // change of the view, and every reader behind that change.
        let leader = view.leader;
        drop(view);
        if self.is_leaving() {
            leader.unwrap_or_default()
        } else {
            self.config.broker_id()
        }
    }

    /// Returns the broker id for the next pull of a consumer at `offset`: the group's `brokerId`,
    /// or its `whichBrokerWhenConsumeSlowly` if the pull would read from the disk. Falls back to
    /// the leader if no suitable follower serves reads.
    ///
    /// A slave without a master keeps the consumer until the end of the queue, but no longer: the
    /// slave may only be partitioned from a master that has newer messages.
    pub(crate) fn broker_for(
        &self,
        group: &SubscriptionGroupConfig,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> u64 {
        // Routes list a blocked leader only as broker 0.
        if self.routing.has_no_master() && !self.routing.group.is_blocked_by_witness() {
            let bounds = self.store.queue_bounds(topic, queue);
            let has_more = bounds.is_some_and(|(_, end)| offset < end);
            return if has_more { self.config.broker_id() } else { 0 };
        }
        if !self.config.slave_read {
            return self.suggested_broker();
        }
        let behind = self.store.bytes_behind(topic, queue, offset);
        let is_slow = behind.is_some_and(|behind| behind > recent_bytes(&self.config));
        let wanted = if is_slow {
            group.broker_id_when_slow
        } else {
            group.broker_id
        };
        if wanted == 0 {
            return self.suggested_broker();
        }
        let followers = self.serving_followers();
        if followers.contains(&wanted) {
            return wanted;
        }
        let other = followers.into_iter().min().filter(|_| is_slow);
        other.unwrap_or_else(|| self.suggested_broker())
    }

    /// Returns the broker ids of the in-sync followers that serve reads. A follower can report only
    /// itself.
    fn serving_followers(&self) -> Vec<u64> {
        if self.routing.group.view().borrow().role != Role::Leader {
            let stays = !self.is_leaving();
            let serves = stays && matches!(self.routing.freshness(), Freshness::Current);
            return Vec::from_iter(serves.then(|| self.config.broker_id()));
        }
        let in_sync = &self.routing.acks.in_sync() - &self.store.nodes_in_maintenance();
        let nodes = self.routing.names.data_nodes().into_iter();
        let followers = nodes.filter(|node| {
            node.node != self.id() && node.slave_read && in_sync.contains(&node.node)
        });
        followers.map(|node| node.broker_id).collect()
    }
}
