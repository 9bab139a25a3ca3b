//! Chooses the replica for a consumer's next pull. As in RocketMQ, a consumer that lags by more
//! than `accessMessageInMemoryMaxRatio` of the memory is sent to a follower.

use std::sync::LazyLock;

use futures_util::FutureExt;
use procfs::{Current, Meminfo};
use quorumlog_raft::Role;

use crate::broker::context::node::Node;
use crate::cluster::Freshness;
use crate::store::SubscriptionGroupConfig;

/// The machine's total memory in bytes, or 0 if it is unknown.
static MEMORY_BYTES: LazyLock<u64> =
    LazyLock::new(|| Meminfo::current().map_or(0, |info| info.mem_total));

impl Node {
    /// Returns the number of bytes at the end of the log within which a consumer is not slow.
    pub(crate) fn recent_bytes(&self) -> u64 {
        *MEMORY_BYTES / 100 * self.config.in_memory_percent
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
        if self.cluster.has_no_master() {
            let bounds = self.store.queue_bounds(topic, queue);
            let has_more = bounds.is_some_and(|(_, end)| offset < end);
            return if has_more { self.config.broker_id() } else { 0 };
        }
        if !self.config.slave_read {
            return self.suggested_broker();
        }
        let behind = self.store.bytes_behind(topic, queue, offset);
        let is_slow = behind.is_some_and(|behind| behind > self.recent_bytes());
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
        if self.cluster.group.view().borrow().role != Role::Leader {
            let stays = self.stopping().now_or_never().is_none();
            let serves = stays && matches!(self.cluster.freshness(), Freshness::Current);
            return Vec::from_iter(serves.then(|| self.config.broker_id()));
        }
        let in_sync = self.cluster.acks.in_sync();
        let nodes = self.store.nodes().into_iter();
        let followers = nodes.filter(|node| {
            node.node != self.id() && node.slave_read && in_sync.contains(&node.node)
        });
        followers.map(|node| node.broker_id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_memory_is_read_from_procfs() {
        assert!(*MEMORY_BYTES > 64 * 1024 * 1024);
    }
}
