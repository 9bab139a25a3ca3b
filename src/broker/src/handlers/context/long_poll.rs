//! The registry of long polls. It wakes waiting pulls and pops when their queue grows.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::{Equivalent, HashMap};
use parking_lot::{Mutex, MutexGuard};
use quorumlog_store::MessageArrivingListener;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// The queue id that denotes all queues of a topic.
pub(crate) const ANY_QUEUE: i32 = -1;

/// The long polls of this node, by topic and queue.
#[derive(Default)]
pub(crate) struct LongPolls {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queues: HashMap<QueueKey, Waiters, FixedState>,
    registered: usize,
}

struct Waiters {
    grown: Arc<Notify>,
    count: usize,
}

#[derive(Clone, PartialEq, Eq)]
struct QueueKey {
    topic: Arc<str>,
    queue: i32,
}

impl Hash for QueueKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&*self.topic, self.queue).hash(state);
    }
}

/// A borrowed [`QueueKey`], for lookups without an allocation.
#[derive(Hash)]
struct QueueRef<'a>(&'a str, i32);

impl Equivalent<QueueKey> for QueueRef<'_> {
    fn equivalent(&self, key: &QueueKey) -> bool {
        self.1 == key.queue && self.0 == &*key.topic
    }
}

impl MessageArrivingListener for LongPolls {
    fn arrived(&self, topic: &str, queue: i32, _end: i64) {
        self.wake(topic, queue);
    }

    fn unblocked(&self, topic: &str, queue: i32) {
        self.wake(topic, queue);
    }
}

/// One registered long poll. Dropping the value unregisters it.
pub(crate) struct LongPoll {
    polls: Arc<LongPolls>,
    key: QueueKey,
    grown: Arc<Notify>,
}

impl LongPolls {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Wakes the long polls on a queue, including the polls on all queues of its topic.
    pub fn wake(&self, topic: &str, queue: i32) {
        let state = self.lock();
        for queue in [queue, ANY_QUEUE] {
            if let Some(waiters) = state.queues.get(&QueueRef(topic, queue)) {
                waiters.grown.notify_waiters();
            }
        }
    }

    /// Returns the number of registered long polls.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.lock().registered
    }

    /// Returns whether no long poll is registered.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Registers a long poll. The router has counted it against `maxLongPollBytes`.
    pub fn register(self: &Arc<Self>, topic: &Arc<str>, queue: i32) -> LongPoll {
        let key = QueueKey {
            topic: topic.clone(),
            queue,
        };
        let mut state = self.lock();
        state.registered += 1;
        let waiters = state.queues.entry(key.clone()).or_insert_with(|| Waiters {
            grown: Arc::default(),
            count: 0,
        });
        waiters.count += 1;
        LongPoll {
            polls: self.clone(),
            grown: waiters.grown.clone(),
            key,
        }
    }
}

impl LongPoll {
    /// Resolves when the queue is woken after this call. To miss no message, call this method
    /// before reading the queue's end.
    pub fn grown(&self) -> Notified<'_> {
        self.grown.notified()
    }
}

impl Drop for LongPoll {
    fn drop(&mut self) {
        let mut state = self.polls.lock();
        state.registered -= 1;
        if let Some(waiters) = state.queues.get_mut(&self.key) {
            waiters.count -= 1;
            if waiters.count == 0 {
                state.queues.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn long_polls_are_woken_when_their_queue_grows() {
        let polls = Arc::new(LongPolls::default());
        let topic: Arc<str> = Arc::from("t");
        let registered = [0, 0, 1].map(|queue| polls.register(&topic, queue));
        let mut waiting: Vec<_> = registered
            .iter()
            .map(|registered| Box::pin(registered.grown()))
            .collect();
        polls.arrived("t", 0, 1);
        polls.arrived("other", 1, 1);
        let woken = waiting
            .iter_mut()
            .map(|grown| grown.now_or_never().is_some());
        // The futures are woken although they had not been polled before.
        assert_eq!(woken.collect::<Vec<_>>(), [true, true, false]);
    }

    #[test]
    fn long_polls_are_unregistered_on_drop() {
        let polls = Arc::new(LongPolls::default());
        let topic: Arc<str> = Arc::from("t");
        let registered = [0, 0, 1].map(|queue| polls.register(&topic, queue));
        assert_eq!(polls.len(), 3);
        drop(registered);
        assert!(polls.is_empty() && polls.lock().queues.is_empty());
    }
}
