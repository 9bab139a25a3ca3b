//! Keeps concurrent pops of one group and topic from reading the same queue on the leader. On a
//! follower, claims keep one message from waking all parked pops.
//!
//! Claims only avoid wasted work. Apply decides which pop receives a message, so correctness does
//! not depend on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorumlog_api::PopSource;
use quorumlog_protocol::names::pop_retry_topic;
use quorumlog_store::format::pop::PopQueue;
use quorumlog_store::state::popped::Available;

use crate::handlers::context::long_poll::{ANY_QUEUE, LongPolls};

/// The log time in ms before which no message becomes available, unless a queue changes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NotBefore(pub i64);

/// The consumer group and the topic that a claim belongs to.
type Key = (String, String);
/// A FIFO queue of equivalent long polls. Only the poll that holds the lock checks for messages.
pub(crate) type WaitQueue = Arc<tokio::sync::Mutex<()>>;

#[derive(Default)]
pub(crate) struct PopClaims(Mutex<BTreeMap<Key, Pops>>);

#[derive(Default)]
struct Pops {
    count: usize,
    /// The claimed queues. A queue is claimed while a pop reads it or waits for its `Pop` command.
    busy: BTreeSet<PopQueue>,
    /// The wait queues by queue id, by whether the pop is orderly, and by the hash of its filter.
    wait_queues: BTreeMap<(i32, bool, u64), WaitQueue>,
}

/// The queues that one pop has claimed. Dropping the value releases them.
pub(crate) struct QueueClaim<'a> {
    registry: &'a PopClaims,
    long_polls: &'a LongPolls,
    key: Key,
    claimed: Vec<PopQueue>,
    pub wait_queue: WaitQueue,
}

impl PopClaims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Pops>> {
        self.0.lock()
    }

    pub fn enter<'a>(
        &'a self,
        long_polls: &'a LongPolls,
        source: &PopSource,
        filter: u64,
    ) -> QueueClaim<'a> {
        let key = (source.group.to_string(), source.topic.to_string());
        let mut all = self.lock();
        let pops = all.entry(key.clone()).or_default();
        pops.count += 1;
        let kind = (source.queue.max(ANY_QUEUE), source.orderly, filter);
        if !pops.wait_queues.contains_key(&kind) {
            // A client that keeps changing its filter must not grow the table.
            pops.wait_queues
                .retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        let wait_queue = pops.wait_queues.entry(kind).or_default().clone();
        QueueClaim {
            registry: self,
            long_polls,
            key,
            claimed: Vec::new(),
            wait_queue,
        }
    }
}

impl QueueClaim<'_> {
    /// Claims unclaimed queues until they provide `wanted` messages. The messages of a repeated
    /// attempt need no claim, because no other pop can take them. If the queues `are_ranked`, the
    /// claim ends at the first queue of another pop, which may leave more urgent messages behind.
    ///
    /// # Errors
    ///
    /// If no queue can be claimed, returns the earliest time at which an invisible message becomes
    /// visible, in log time, or `i64::MAX`.
    pub fn claim(
        &mut self,
        mut wanted: usize,
        are_ranked: bool,
        available: impl FnOnce() -> Vec<(PopQueue, Available)>,
    ) -> Result<Vec<(PopQueue, Available)>, NotBefore> {
        let mut all = self.registry.lock();
        let busy = &mut all
            .get_mut(&self.key)
            .expect("`enter` created the entry")
            .busy;
        let (mut claims, mut visible_ms) = (Vec::new(), i64::MAX);
        // Read the availability under the lock. A pop releases its queues only after its command is
        // applied, so the state of an unclaimed queue is up to date.
        for (queue, available) in available() {
            let count = match &available {
                Available::Again(_) => {
                    claims.push((queue, available));
                    continue;
                }
                Available::From { count, .. } => *count,
                Available::NotBefore(ms) => {
                    visible_ms = visible_ms.min(*ms);
                    continue;
                }
            };
            if wanted > 0 && busy.insert(queue) {
                wanted = wanted.saturating_sub(count);
                self.claimed.push(queue);
                claims.push((queue, available));
            } else if are_ranked {
                break;
            }
        }
        if claims.is_empty() {
            Err(NotBefore(visible_ms))
        } else {
            Ok(claims)
        }
    }

    /// Releases the claimed queues and wakes the pops that wait for them.
    pub fn release(&mut self) {
        if self.claimed.is_empty() {
            return;
        }
        if let Some(pops) = self.registry.lock().get_mut(&self.key) {
            pops.busy.retain(|queue| !self.claimed.contains(queue));
        }
        let (group, topic) = &self.key;
        for queue in self.claimed.drain(..) {
            match queue {
                PopQueue::Topic(id) => self.long_polls.wake(topic, id),
                PopQueue::Retry => self.long_polls.wake(&pop_retry_topic(group, topic), 0),
            }
        }
    }
}

impl Drop for QueueClaim<'_> {
    fn drop(&mut self) {
        self.release();
        let mut all = self.registry.lock();
        match all.get_mut(&self.key) {
            Some(pops) if pops.count > 1 => pops.count -= 1,
            _ => drop(all.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_pops_claim_different_queues_and_release_them_on_drop() {
        let (registry, long_polls) = (PopClaims::default(), LongPolls::default());
        let source = PopSource {
            group: "g".into(),
            topic: "t".into(),
            queue: ANY_QUEUE,
            ..PopSource::default()
        };
        let new = |queue| {
            (
                queue,
                Available::From {
                    offset: 0,
                    count: 5,
                },
            )
        };
        let (of_topic, retry) = (PopQueue::Topic(0), PopQueue::Retry);
        let waiting = (PopQueue::Topic(1), Available::NotBefore(7));
        let available = || vec![new(of_topic), waiting.clone(), new(retry)];
        let [mut first, mut second, mut third] =
            [0; 3].map(|_| registry.enter(&long_polls, &source, 0));
        assert_eq!(first.claim(5, false, available), Ok(vec![new(of_topic)]));
        assert_eq!(second.claim(32, true, available), Err(NotBefore(i64::MAX)));
        assert_eq!(second.claim(32, false, available), Ok(vec![new(retry)]));
        assert_eq!(third.claim(32, false, available), Err(NotBefore(7)));
        drop(first);
        assert_eq!(third.claim(32, false, available), Ok(vec![new(of_topic)]));
        drop((second, third));
        assert!(registry.lock().is_empty());
    }
}
