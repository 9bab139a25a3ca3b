//! Keeps the pops of one group and topic out of each other's way on the leader. It saves work only: who gets a message is
//! decided when a pop is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::long_poll::{ANY_QUEUE, LongPolls};
use crate::api::PopSource;
use crate::store::state::popped::Available;

/// Group and topic.
type Key = (String, String);
/// Of those that wait for the same, only the first one looks.
pub type WaitQueue = Arc<tokio::sync::Mutex<()>>;

#[derive(Default)]
pub struct PopClaims(Mutex<BTreeMap<Key, Pops>>);

#[derive(Default)]
struct Pops {
    count: usize,
    /// Queues that a pop is reading, or waits for the log with.
    busy: BTreeSet<i32>,
    /// By queue, and whether they are orderly.
    lines: BTreeMap<(i32, bool), WaitQueue>,
}

/// One pop under way.
pub struct Claim<'a> {
    turns: &'a PopClaims,
    held: &'a LongPolls,
    key: Key,
    claimed: Vec<i32>,
    pub line: WaitQueue,
}

impl PopClaims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Pops>> {
        self.0.lock()
    }

    pub fn enter<'a>(&'a self, held: &'a LongPolls, asked: &PopSource) -> Claim<'a> {
        let key = (asked.group.to_string(), asked.topic.to_string());
        let mut all = self.lock();
        let pops = all.entry(key.clone()).or_default();
        pops.count += 1;
        let line = pops
            .lines
            .entry((asked.queue.max(ANY_QUEUE), asked.orderly))
            .or_default()
            .clone();
        Claim {
            turns: self,
            held,
            key,
            claimed: Vec::new(),
            line,
        }
    }
}

impl Claim<'_> {
    /// Claims queues that no other pop is busy with, until they have `wanted` messages. The error is the time at which one may
    /// become visible.
    pub fn claim(
        &mut self,
        mut wanted: usize,
        available: impl FnOnce() -> Vec<(i32, Available)>,
    ) -> Result<Vec<(i32, Available)>, i64> {
        let mut all = self.turns.lock();
        let busy = &mut all.get_mut(&self.key).expect("it has entered").busy;
        let (mut claims, mut visible_ms) = (Vec::new(), i64::MAX);
        // Under the lock: what a pop has taken is in the state before its queue is free.
        for (queue, available) in available() {
            let count = match &available {
                Available::Again(offsets) => offsets.len(),
                Available::New { count, .. } => *count,
                Available::NotBefore(ms) => {
                    visible_ms = visible_ms.min(*ms);
                    continue;
                }
            };
            if wanted > 0 && busy.insert(queue) {
                wanted = wanted.saturating_sub(count);
                self.claimed.push(queue);
                claims.push((queue, available));
            }
        }
        if claims.is_empty() {
            Err(visible_ms)
        } else {
            Ok(claims)
        }
    }

    /// Frees the queues that were claimed, and lets other pops look at them.
    pub fn release(&mut self) {
        if self.claimed.is_empty() {
            return;
        }
        if let Some(pops) = self.turns.lock().get_mut(&self.key) {
            pops.busy.retain(|queue| !self.claimed.contains(queue));
        }
        for queue in self.claimed.drain(..) {
            self.held.wake(&self.key.1, queue);
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.release();
        let mut all = self.turns.lock();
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
    fn two_pops_get_different_queues_and_nothing_is_kept_of_them() {
        let (turns, held) = (PopClaims::default(), LongPolls::default());
        let asked = PopSource {
            group: "g".into(),
            topic: "t".into(),
            queue: ANY_QUEUE,
            ..PopSource::default()
        };
        let new = || Available::New { from: 0, count: 5 };
        let available = || vec![(0, new()), (1, Available::NotBefore(7)), (2, new())];
        let [mut first, mut second, mut third] = [0; 3].map(|_| turns.enter(&held, &asked));
        assert_eq!(first.claim(5, available), Ok(vec![(0, new())]));
        assert_eq!(second.claim(32, available), Ok(vec![(2, new())]));
        assert_eq!(third.claim(32, available), Err(7));
        drop(first);
        assert_eq!(third.claim(32, available), Ok(vec![(0, new())]));
        drop((second, third));
        assert!(turns.lock().is_empty());
    }
}
