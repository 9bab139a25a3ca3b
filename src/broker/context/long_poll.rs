//! Pulls in long polling: which queues are waited for, and waking those who wait when one grows.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::{Equivalent, HashMap};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::store::MessageArrivingListener;

/// Pulls held by one node at most; beyond, a pull that finds nothing is answered at once.
pub const HELD_MAX: usize = 100_000;
/// Stands for all queues of a topic.
pub const ANY_QUEUE: i32 = -1;

/// The queues that pulls of this node wait for.
#[derive(Default)]
pub struct LongPolls {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queues: HashMap<QueueKey, Waiters, FixedState>,
    held: usize,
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

/// A key to look a queue up by, without owning its name.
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
}

/// One pull that waits for a queue. It leaves when dropped.
pub struct LongPoll {
    pulls: Arc<LongPolls>,
    key: QueueKey,
    grown: Arc<Notify>,
}

impl LongPolls {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No code panics while it holds this lock: a poisoned one is whole.
        self.state.lock()
    }

    /// Has those who wait for a queue look at it again.
    pub fn wake(&self, topic: &str, queue: i32) {
        let state = self.lock();
        for queue in [queue, ANY_QUEUE] {
            if let Some(waiters) = state.queues.get(&QueueRef(topic, queue)) {
                waiters.grown.notify_waiters();
            }
        }
    }

    /// Number of pulls held.
    pub fn len(&self) -> usize {
        self.lock().held
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Holds a pull, unless there are [`HELD_MAX`] already.
    pub fn hold(self: &Arc<Self>, topic: &Arc<str>, queue: i32) -> Option<LongPoll> {
        let key = QueueKey {
            topic: topic.clone(),
            queue,
        };
        let mut state = self.lock();
        if state.held >= HELD_MAX {
            return None;
        }
        state.held += 1;
        let waiters = state.queues.entry(key.clone()).or_insert_with(|| Waiters {
            grown: Arc::default(),
            count: 0,
        });
        waiters.count += 1;
        Some(LongPoll {
            pulls: self.clone(),
            grown: waiters.grown.clone(),
            key,
        })
    }
}

impl LongPoll {
    /// Resolves when the queue has grown since this call: look at its end after it.
    pub fn grown(&self) -> Notified<'_> {
        self.grown.notified()
    }
}

impl Drop for LongPoll {
    fn drop(&mut self) {
        let mut state = self.pulls.lock();
        state.held -= 1;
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
    fn those_who_wait_for_a_queue_are_woken_when_it_grows() {
        let pulls = Arc::new(LongPolls::default());
        let topic: Arc<str> = Arc::from("t");
        let held = [0, 0, 1].map(|queue| pulls.hold(&topic, queue).unwrap());
        let mut waiting: Vec<_> = held.iter().map(|held| Box::pin(held.grown())).collect();
        pulls.arrived("t", 0, 1);
        pulls.arrived("other", 1, 1);
        let woken = waiting
            .iter_mut()
            .map(|grown| grown.now_or_never().is_some());
        // Though nobody had polled them before.
        assert_eq!(woken.collect::<Vec<_>>(), [true, true, false]);
    }

    #[test]
    fn nothing_is_kept_of_pulls_that_have_left_and_their_number_is_bounded() {
        let pulls = Arc::new(LongPolls::default());
        let topic: Arc<str> = Arc::from("t");
        let held: Vec<_> = (0..HELD_MAX as i32)
            .map(|queue| pulls.hold(&topic, queue % 8).expect("room"))
            .collect();
        assert!(pulls.hold(&topic, 0).is_none());
        drop(held);
        assert!(pulls.is_empty() && pulls.lock().queues.is_empty());
        assert!(pulls.hold(&topic, 0).is_some());
    }
}
