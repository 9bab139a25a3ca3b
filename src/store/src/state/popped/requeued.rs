//! The deliveries that were requeued last. They distinguish an acknowledgement that comes too late
//! from a repeated acknowledgement.

use std::collections::BTreeSet;

use quorumlog_runtime::crc::crc32c;
use serde::{Deserialize, Serialize};

use crate::format::codec;
use crate::format::pop::{Expected, Receipt, Requeue};

const DELIVERIES_MAX: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Requeued {
    /// The pop time of each delivery, and a hash of its group and message.
    deliveries: BTreeSet<(i64, u32)>,
    /// The latest pop time of a delivery that was evicted from the set.
    forgotten_ms: Option<i64>,
}

impl Requeued {
    pub(crate) fn len(&self) -> usize {
        self.deliveries.len()
    }

    pub(crate) fn insert(&mut self, from: &Requeue) {
        if let Expected::InFlight { pop_ms, .. } = from.expected {
            self.add(
                pop_ms,
                hash(&from.group, &from.topic, from.queue, from.offset),
            );
        }
    }

    fn add(&mut self, pop_ms: i64, hash: u32) {
        self.deliveries.insert((pop_ms, hash));
        if self.len() > DELIVERIES_MAX {
            let evicted = self.deliveries.pop_first().map(|(pop_ms, _)| pop_ms);
            self.forgotten_ms = self.forgotten_ms.max(evicted);
        }
    }

    /// Returns `false` only if the delivery of this offset has certainly not been requeued.
    pub(crate) fn may_contain(&self, receipt: &Receipt, offset: i64) -> bool {
        let hash = hash(&receipt.group, &receipt.topic, receipt.queue, offset);
        Some(receipt.pop_ms) <= self.forgotten_ms
            || self.deliveries.contains(&(receipt.pop_ms, hash))
    }
}

fn hash(group: &str, topic: &str, queue: i32, offset: i64) -> u32 {
    crc32c(&codec::encode(&(group, topic, queue, offset)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evicted_delivery_is_never_taken_for_an_acknowledged_one() {
        let mut requeued = Requeued::default();
        for pop_ms in (1..=DELIVERIES_MAX as i64 + 10).chain([2]) {
            requeued.add(pop_ms, hash("g", "t", 0, 7));
        }
        assert_eq!(requeued.len(), DELIVERIES_MAX);
        for (pop_ms, offset, expected) in
            [(1, 7, true), (10, 7, true), (11, 7, true), (11, 8, false)]
        {
            let receipt = Receipt {
                group: "g".into(),
                topic: "t".into(),
                queue: 0,
                offsets: vec![offset],
                pop_ms,
            };
            assert_eq!(requeued.may_contain(&receipt, offset), expected, "{pop_ms}");
        }
    }
}
