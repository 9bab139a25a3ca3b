//! Consumer lag, computed from the committed offsets and the pulls that this node has served.

use quorumlog_protocol::body::MessageModel;
use quorumlog_store::QueueLag;

use super::Clients;

impl Clients {
    /// Returns a group's lag in every queue of the topics in which it has an offset or a
    /// subscription, or keeps unread messages. The queues are sorted by topic and queue.
    pub(crate) fn lag_of(&self, group: &str) -> Vec<QueueLag> {
        let mut topics = self.store.topics_of(group);
        if let Some(config) = self.store.group(group) {
            topics.extend(config.kept_topics_and_retries());
        }
        // Broadcasting consumers store their offsets locally, so their lag is unknown.
        let connected = self.registry.consumer(group);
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

    /// Returns a group's lag in each queue of a topic. Messages that were pulled from this node but
    /// not committed count as in flight.
    pub(crate) fn lag_in(&self, group: &str, topic: &str) -> Vec<QueueLag> {
        let mut queues = self.store.lag(group, topic);
        // Without a connected consumer, pulled messages are not in flight: they will be
        // redelivered.
        if !self.registry.registered(group, topic).group {
            return queues;
        }
        let pulled = self.traffic.pulled(group, topic);
        for queue in queues.iter_mut().filter(|queue| queue.in_flight == 0) {
            if let Some(pulled) = pulled.get(&queue.queue) {
                queue.pulled = (*pulled).clamp(queue.next, queue.end);
                let offsets = queue.next..queue.pulled;
                let count = self.store.messages_in(topic, queue.queue, offsets);
                queue.in_flight = count.min(queue.lag);
            }
        }
        queues
    }
}
