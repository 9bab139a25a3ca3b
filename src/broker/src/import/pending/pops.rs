//! Tracks popped messages that are not acknowledged, as RocketMQ's `PopReviveService` does.
//!
//! A pop advances the group's offset, so the offsets alone would lose these messages. RocketMQ
//! writes a checkpoint for each pop, and a record for each acknowledgement. Both wait as timers
//! until the invisible time ends, and then move to the revive topic.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::rocketmq::is_checkpoint;
use quorumlog_protocol::message::Record;
use serde::Deserialize;

use super::identity::digest;
use crate::import::error::InvalidRecord;

/// The distance in the revive queue by which an acknowledgement may precede the processed offset
/// and still count. Overdue timers reach that queue out of order.
const REORDERING_MAX: i64 = 10_000;

/// The JSON body of a checkpoint (`PopCheckPoint`) or an acknowledgement (`AckMsg`).
#[derive(Deserialize)]
struct Body {
    #[serde(rename = "c")]
    group: String,
    #[serde(rename = "t")]
    topic: String,
    #[serde(rename = "q")]
    queue: i32,
    #[serde(rename = "so")]
    start: i64,
    #[serde(rename = "pt")]
    pop_ms: i64,
    #[serde(rename = "it", default)]
    invisible_ms: i64,
    #[serde(rename = "n", default)]
    count: u8,
    /// The distance of each popped offset from `start`. Without it, the offsets are consecutive.
    #[serde(rename = "d")]
    distances: Option<Vec<i64>>,
    /// One bit for each popped message that is already acknowledged.
    #[serde(rename = "bm", default)]
    acknowledged: i64,
    #[serde(rename = "ao")]
    offset: Option<i64>,
    #[serde(rename = "aol", default)]
    offsets: Vec<i64>,
}

impl Body {
    fn of(record: &Record<'_>) -> Result<Body, InvalidRecord> {
        serde_json::from_slice(record.body()).map_err(InvalidRecord::Pop)
    }

    /// Identifies the pop.
    fn id(&self) -> u128 {
        digest((
            &self.group,
            &self.topic,
            self.queue,
            self.start,
            self.pop_ms,
        ))
    }

    /// Returns the offsets of a checkpoint that its own bits do not mark as acknowledged.
    fn popped(&self) -> impl Iterator<Item = i64> {
        let listed = self.distances.clone().filter(|list| !list.is_empty());
        let distances = listed.unwrap_or_else(|| (0..self.count.into()).collect());
        let is_open = |bit: &u32| self.acknowledged.unbounded_shr(*bit) & 1 == 0;
        let open = (0..)
            .zip(distances)
            .filter(move |(bit, _)| *bit >= 32 || is_open(bit));
        open.map(|(_, distance)| self.start.saturating_add(distance))
    }
}

/// One delivery of a popped message. Times are in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::import) struct Delivery {
    pub pop_ms: i64,
    /// The end of the invisible time.
    pub until_ms: i64,
}

/// Unacknowledged messages by topic, group and queue, and then by offset.
pub(in crate::import) type InFlight = BTreeMap<(String, String, i32), BTreeMap<i64, Delivery>>;

#[derive(Default)]
pub(in crate::import) struct Pops {
    /// The checkpoints that RocketMQ has not processed, by pop.
    checkpoints: BTreeMap<u128, Body>,
    /// The digests of the pop and the offset of each acknowledgement.
    acknowledged: BTreeSet<u128>,
}

impl Pops {
    /// Processes a checkpoint or an acknowledgement that RocketMQ has not processed.
    pub(super) fn observe(&mut self, record: &Record<'_>) -> Result<(), InvalidRecord> {
        let body = Body::of(record)?;
        let id = body.id();
        if is_checkpoint(record) {
            self.checkpoints.insert(id, body);
        } else {
            let offsets = body.offsets.into_iter().chain(body.offset);
            self.acknowledged
                .extend(offsets.map(|offset| digest((id, offset))));
        }
        Ok(())
    }

    /// Processes a record of the revive topic that is `ahead` of the last processed offset.
    pub(super) fn observe_due(
        &mut self,
        record: &Record<'_>,
        ahead: i64,
    ) -> Result<(), InvalidRecord> {
        match is_checkpoint(record) {
            true if ahead > 0 => self.observe(record)?,
            true if !self.checkpoints.is_empty() => {
                self.checkpoints.remove(&Body::of(record)?.id());
            }
            false if ahead > -REORDERING_MAX => self.observe(record)?,
            _ => {}
        }
        Ok(())
    }

    /// Returns the latest delivery of each unacknowledged message.
    pub fn in_flight(&self) -> InFlight {
        let mut all = InFlight::new();
        for (id, pop) in &self.checkpoints {
            let delivery = Delivery {
                pop_ms: pop.pop_ms,
                until_ms: pop.pop_ms.saturating_add(pop.invisible_ms),
            };
            let is_open = |offset: &i64| !self.acknowledged.contains(&digest((*id, *offset)));
            for offset in pop.popped().filter(is_open) {
                let queue = all.entry((pop.topic.clone(), pop.group.clone(), pop.queue));
                let latest = queue.or_default().entry(offset).or_insert(delivery);
                *latest = delivery.max(*latest);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_lists_its_offsets_by_distance_or_by_count() {
        for (fields, expected) in [
            (r#""n":3"#, &[10, 11, 12][..]),
            (r#""n":3,"d":[0,4,9]"#, &[10, 14, 19]),
            (r#""n":3,"d":[0,4,9],"bm":5"#, &[14]),
            (r#""n":2,"d":null,"bm":-1"#, &[]),
        ] {
            let text = format!(r#"{{"c":"g","t":"t","q":0,"so":10,"pt":1,{fields}}}"#);
            let body: Body = serde_json::from_str(&text).unwrap();
            assert_eq!(Vec::from_iter(body.popped()), expected, "{fields}");
        }
    }
}
