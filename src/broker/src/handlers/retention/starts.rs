//! The starts of pull consumers whose group has not committed in a topic here. Pure state.
//!
//! Such a group holds nothing, because it may keep its offsets elsewhere. Its first commit, in any
//! broker group, refutes that. The starts of its pulls are then stored, so that it neither skips the
//! messages that it has not finished, nor receives the whole history. A start remains until its
//! queue has an offset, so a failed write is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use quorumlog_api::{Caller, CommitOffsetRequest};
use tokio::time::Instant;

/// A start outlasts the long poll of its pull, and the commit that may follow it.
const LIFETIME: Duration = Duration::from_secs(30);
/// The time after which the write of a start is repeated.
const PAUSE: Duration = Duration::from_secs(3);
/// The most queues with a start. A further one gets its offset from a later pull or question.
const STARTS_MAX: usize = 16 * 1024;

/// A topic, a consumer group and a queue.
type Key = (String, String, i32);

#[derive(Clone)]
pub(crate) struct Start {
    pub commit: CommitOffsetRequest,
    pub caller: Caller,
    pub pulled_at: Instant,
    /// No write of this start begins before that time.
    pub due: Instant,
}

#[derive(Default)]
pub(crate) struct TentativeStarts {
    starts: BTreeMap<Key, Start>,
    /// Whether a task asks about these starts.
    pub is_watched: bool,
}

fn queues_of(topic: &str, group: &str) -> RangeInclusive<Key> {
    let key = |queue| (topic.into(), group.into(), queue);
    key(i32::MIN)..=key(i32::MAX)
}

impl TentativeStarts {
    /// Adds the start of a pull. The lowest start of a queue counts. Returns whether it fits.
    pub fn add(&mut self, mut start: Start) -> bool {
        let commit = &mut start.commit;
        let key = (commit.topic.clone(), commit.group.clone(), commit.queue);
        match self.starts.get(&key) {
            Some(earlier) => {
                commit.offset = commit.offset.min(earlier.commit.offset);
                start.due = start.due.max(earlier.due);
            }
            None if self.starts.len() >= STARTS_MAX => return false,
            None => {}
        }
        self.starts.insert(key, start);
        true
    }

    pub fn has(&self, topic: &str, group: &str) -> bool {
        self.starts.range(queues_of(topic, group)).next().is_some()
    }

    pub fn offset(&self, topic: &str, group: &str, queue: i32) -> Option<i64> {
        let start = self.starts.get(&(topic.into(), group.into(), queue))?;
        start.commit.offset
    }

    /// Drops the starts of the queues that have an offset. Returns the others that are due, and
    /// postpones them.
    pub fn take_turns(
        &mut self,
        (topic, group): (&str, &str),
        has_offset: impl Fn(i32) -> bool,
        now: Instant,
    ) -> Vec<Start> {
        let mut turns = Vec::new();
        let is_done = |(.., queue): &Key, start: &mut Start| {
            let is_done = has_offset(*queue);
            if !is_done && start.due <= now {
                start.due = now + PAUSE;
                turns.push(start.clone());
            }
            is_done
        };
        let queues = queues_of(topic, group);
        self.starts.extract_if(queues, is_done).for_each(drop);
        turns
    }

    /// Returns the groups with a start, by topic.
    pub fn groups(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for (topic, group, _) in self.starts.keys() {
            all.entry(topic.clone()).or_default().insert(group.clone());
        }
        all
    }

    /// Restarts the lifetime of all starts, because none can be stored during an outage.
    pub fn renew(&mut self, now: Instant) {
        for start in self.starts.values_mut() {
            start.pulled_at = now;
        }
    }

    /// Drops the starts that were too old at the time of a question. Returns whether one is left.
    pub fn expire(&mut self, asked_at: Instant) -> bool {
        self.starts
            .retain(|_, start| asked_at < start.pulled_at + LIFETIME);
        self.is_watched = !self.starts.is_empty();
        self.is_watched
    }
}
