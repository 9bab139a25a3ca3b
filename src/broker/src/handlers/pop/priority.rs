//! The order in which a pop reads the queues of a priority topic.
//!
//! The id of a queue is its level, and the highest level comes first. Retries of all levels share
//! one queue, so they have no rank. Some pops begin with that queue. Otherwise a steady supply of
//! new messages would starve the retries.

use std::cmp::Reverse;

use quorumlog_protocol::attributes::{PRIORITY_FACTOR, percentage};
use quorumlog_runtime::env::random::chance;
use quorumlog_store::format::pop::PopQueue;
use quorumlog_store::{SubscriptionGroupConfig, TopicConfig};

use crate::handlers::context::attributes::is_priority;

/// The percentage of pops that begin with the retries.
const RETRIES_FIRST_PERCENT: u32 = 20;

/// The order of the queues for one pop that follows the priorities.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ranking {
    retries_first: bool,
}

impl Ranking {
    /// Chooses the order for a pop. Returns `None` if the pop treats all queues alike.
    pub fn choose(group: &SubscriptionGroupConfig, topic: &TopicConfig) -> Option<Ranking> {
        let factor = group.attributes.get(PRIORITY_FACTOR);
        let factor = factor.and_then(|text| percentage(text)).unwrap_or(100);
        (is_priority(&topic.attributes) && chance(factor)).then(|| Ranking {
            retries_first: chance(RETRIES_FIRST_PERCENT),
        })
    }

    /// Sorts the most urgent queue to the front.
    pub fn sort<T>(self, queues: &mut [(PopQueue, T)]) {
        queues.sort_by_key(|(queue, _)| {
            Reverse(match queue {
                PopQueue::Topic(level) => *level,
                PopQueue::Retry if self.retries_first => i32::MAX,
                PopQueue::Retry => -1,
            })
        });
    }
}
