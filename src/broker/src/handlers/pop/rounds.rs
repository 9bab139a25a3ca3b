//! The invisible times of the messages that a leader delivers again from their own queue.
//!
//! A full disk has no room for the copy in a retry queue. A protected group must still receive its
//! unacknowledged messages, or it could never free that disk. Their receipts stay valid, so the
//! leader sends them again without a write. A consumer that keeps failing thus uses no space.
//!
//! A *round* delivers the expired messages of a queue in the order of their offsets. The next round
//! begins when its last invisible time has ended. A new leader may begin earlier.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorumlog_store::format::pop::{Pop, PopQueue};
use quorumlog_store::state::popped::InFlight;

/// Ascending offsets of one queue, and the delivery that they share.
pub(super) type Expired = (Vec<i64>, InFlight);

#[derive(Clone, Copy, Debug, Default)]
struct Round {
    /// The first offset that the round has not delivered.
    next: i64,
    /// The latest end of an invisible time in this round, in log time.
    until_ms: i64,
}

/// The rounds by their group, topic and queue.
#[derive(Default)]
pub(super) struct Rounds(Mutex<BTreeMap<(String, String, i32), Round>>);

impl Rounds {
    /// Takes up to `count` messages for `pop`. `find` returns the expired messages from an offset.
    pub fn take(
        &self,
        pop: &Pop,
        queue: PopQueue,
        count: usize,
        find: impl Fn(i64) -> Option<Expired>,
    ) -> Option<Expired> {
        let (topic, id) = pop.locate(queue);
        let key = (pop.group.clone(), topic, id);
        let mut rounds = self.0.lock();
        let round = rounds.get(&key).copied().unwrap_or_default();
        let has_ended = round.next > 0 && round.until_ms < pop.now_ms;
        let (mut offsets, delivery) = find(round.next).or_else(|| has_ended.then(|| find(0))?)?;
        offsets.truncate(count);
        let next = offsets.last()? + 1;
        let until_ms = round.until_ms.max(pop.now_ms + pop.invisible_ms);
        rounds.insert(key, Round { next, until_ms });
        Some((offsets, delivery))
    }

    /// Ends all rounds. Call this while the disks have room for copies.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
