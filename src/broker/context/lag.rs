//! How far a consumer group is behind: its offsets in the state, and what this node knows of its consumers.

use super::node::Node;
use crate::protocol::body::MessageModel;
pub use crate::store::QueueLag;

impl Node {
    /// In each topic in which the group has an offset, or that it subscribes to; sorted.
    pub fn lag_of(&self, group: &str) -> Vec<QueueLag> {
        let mut topics = self.store.topics_of(group);
        // Consumers that broadcast keep their offsets to themselves.
        let connected = self.clients.consumer(group);
        if let Some(connected) =
            connected.filter(|data| data.message_model != MessageModel::Broadcasting)
        {
            topics.extend(connected.subscriptions.into_iter().map(|data| data.topic));
        }
        topics
            .iter()
            .flat_map(|topic| self.lag_in(group, topic))
            .collect()
    }

    pub fn lag_in(&self, group: &str, topic: &str) -> Vec<QueueLag> {
        let mut queues = self.store.lag(group, topic);
        // What a consumer had that is gone will be pulled again.
        if !self.clients.registered(group, topic).group {
            return queues;
        }
        let pulled = self.traffic.pulled(group, topic);
        for queue in queues.iter_mut().filter(|queue| queue.in_flight == 0) {
            if let Some(pulled) = pulled.get(&queue.queue) {
                let from = |offset| self.store.messages_from(topic, queue.queue, offset);
                queue.pulled = (*pulled).clamp(queue.next, queue.end);
                queue.in_flight = (from(queue.next) - from(queue.pulled)).clamp(0, queue.lag);
            }
        }
        queues
    }
}
