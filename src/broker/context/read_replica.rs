//! How much of the log counts as being in memory (`accessMessageInMemoryMaxRatio`): who reads further back reads from the disk.

use std::sync::LazyLock;

use futures_util::FutureExt;
use procfs::{Current, Meminfo};
use quorumlog_raft::Role;

use super::node::Node;
use crate::cluster::Freshness;
use crate::store::SubscriptionGroupConfig;

/// The machine's memory, bytes; 0 when it cannot be told.
static MEMORY_BYTES: LazyLock<u64> =
    LazyLock::new(|| Meminfo::current().map_or(0, |info| info.mem_total));

impl Node {
    /// Bytes at the end of the log that count as being in memory.
    pub fn recent_bytes(&self) -> u64 {
        *MEMORY_BYTES / 100 * self.config.in_memory_percent
    }

    /// Where a consumer is to pull next that is at `offset` of a queue: from the broker that its group names, which is another
    /// one while it is so far back that the disk is read for it.
    pub fn broker_for(
        &self,
        group: &SubscriptionGroupConfig,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> u64 {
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

    /// The broker ids of followers that serve reads and keep up. A follower knows that only of itself.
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
    fn the_memory_is_read_from_the_kernels_table() {
        assert!(*MEMORY_BYTES > 64 * 1024 * 1024);
    }
}
