//! The times at which new consumer groups began to read a topic at its end. Pure state.
//!
//! A broker group that such a reader could not reach starts it at that time. Without a record, it
//! starts the reader at its first message, which repeats the history but skips nothing.

use std::collections::BTreeMap;

use quorumlog_raft::Position;
use tokio::time::Instant;

const BEGINNINGS_MAX: usize = 4096;

#[derive(Clone, Copy)]
pub(super) struct Beginning {
    pub at: Instant,
    /// The end of the applied log at that time. A later reset or deletion voids the record.
    pub position: Position,
}

/// The beginnings, by topic and consumer group.
#[derive(Default)]
pub(super) struct Beginnings(BTreeMap<(String, String), Beginning>);

impl Beginnings {
    /// Replaces the record of a group. A full table drops its oldest half.
    pub fn set(&mut self, topic: &str, group: &str, beginning: Option<Beginning>) {
        if self.0.len() >= BEGINNINGS_MAX {
            let mut times = Vec::from_iter(self.0.values().map(|it| it.at));
            let median = *times.select_nth_unstable(BEGINNINGS_MAX / 2).1;
            self.0.retain(|_, it| it.at > median);
        }
        let key = (topic.into(), group.into());
        match beginning {
            Some(beginning) => self.0.insert(key, beginning),
            None => self.0.remove(&key),
        };
    }

    pub fn get(&self, topic: &str, group: &str) -> Option<Beginning> {
        self.0.get(&(topic.into(), group.into())).copied()
    }
}
