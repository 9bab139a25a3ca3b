//! Counts RocketMQ's pending timers by reading its timer topic.
//!
//! RocketMQ's own count (`timerCongestNum`) subtracts one for each recall, even if the recall is
//! repeated or names no timer. It is therefore only a lower bound. The topic is read once that
//! bound is zero, and then at most as many timers as recalls are pending, which bounds the memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorumlog_client::{Pull, admin};
use quorumlog_protocol::message::{Record, property};
use quorumlog_protocol::names::{TIMER_TOPIC, TOOLS_GROUP};

use super::broker::Broker;
use super::error::MoveError;

/// The most pulls of one observation. The next observation continues.
const PULLS_MAX: usize = 10_000;

#[derive(Default)]
struct Slot {
    /// The topic and the unique key of each timer. A timer that RocketMQ has copied counts once.
    timers: BTreeSet<(String, String)>,
    recalled_keys: BTreeSet<String>,
}

/// The part of the timer topic that has been read.
#[derive(Default)]
pub(super) struct TimerScan {
    /// The broker that was read. Another leader may have another position in its wheel.
    address: String,
    next_offset: i64,
    /// The undelivered slots of the wheel, by their time in ms since the Unix epoch.
    slots: BTreeMap<i64, Slot>,
}

impl TimerScan {
    /// Reads on in `stored`. Returns the number of pending timers, or `None` before the end.
    pub async fn count(
        &mut self,
        broker: &Broker,
        stored: &Range<i64>,
    ) -> Result<Option<i64>, MoveError> {
        if self.address != broker.address {
            *self = TimerScan {
                address: broker.address.clone(),
                ..TimerScan::default()
            };
        }
        let read_ms = broker.ask(&admin::timer_position()).await?;
        for _ in 0..PULLS_MAX {
            self.slots = self.slots.split_off(&read_ms);
            let pull = Pull {
                group: TOOLS_GROUP.to_string(),
                topic: TIMER_TOPIC.to_string(),
                queue_id: 0,
                offset: self.next_offset.max(stored.start),
            };
            if pull.offset >= stored.end {
                return Ok(Some(self.slots.values().map(Slot::pending).sum()));
            }
            let pulled = broker.execute(async |node| node.pull(&pull).await).await?;
            if pulled.next_offset <= pull.offset {
                break;
            }
            for message in &pulled.messages {
                self.add(&message.record());
            }
            self.next_offset = pulled.next_offset;
        }
        Ok(None)
    }

    fn add(&mut self, record: &Record<'_>) {
        let properties = record.properties();
        let slot = self
            .slots
            .entry(properties.number(property::TIMER_OUT_MS).unwrap_or(0))
            .or_default();
        if let Some(key) = properties.value(property::TIMER_DEL_UNIQKEY) {
            slot.recalled_keys.insert(key.to_string());
        } else {
            let key = properties.hot().unique_key.unwrap_or_default();
            slot.timers
                .insert((record.real_topic().to_string(), key.to_string()));
        }
    }
}

impl Slot {
    fn pending(&self) -> i64 {
        // RocketMQ 5.3 puts the topic before the key.
        let is_recalled = |(topic, key): &&(String, String)| {
            self.recalled_keys.contains(key)
                || self.recalled_keys.contains(&format!("{topic}+{key}"))
        };
        (self.timers.len() - self.timers.iter().filter(is_recalled).count()) as i64
    }
}
