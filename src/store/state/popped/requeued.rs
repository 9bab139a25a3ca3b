//! The deliveries that were requeued last. They distinguish an acknowledgement that comes too late
//! from a repeated acknowledgement.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::store::format::codec;
use crate::store::format::pop::{Expected, Requeue};

const DELIVERIES_MAX: usize = 4096;

/// The hashes of the requeued messages with their groups and pop times, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Requeued(VecDeque<u64>);

impl Requeued {
    pub(crate) fn insert(&mut self, from: &Requeue) {
        if let Expected::InFlight { pop_ms, .. } = from.expected {
            if self.0.len() >= DELIVERIES_MAX {
                self.0.pop_front();
            }
            self.0.push_back(hash(
                &from.group,
                &from.topic,
                from.queue,
                from.offset,
                pop_ms,
            ));
        }
    }

    pub(crate) fn contains(
        &self,
        group: &str,
        topic: &str,
        queue: i32,
        offset: i64,
        pop_ms: i64,
    ) -> bool {
        self.0.contains(&hash(group, topic, queue, offset, pop_ms))
    }
}

fn hash(group: &str, topic: &str, queue: i32, offset: i64, pop_ms: i64) -> u64 {
    xxh3_64(&codec::encode(&(group, topic, queue, offset, pop_ms)))
}
