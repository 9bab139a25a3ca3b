//! Tracks which timer messages and half messages are pending.
//!
//! Apply consults this state, so each message is delivered or discarded once, even if several
//! leaders propose it. The broker decides when a message is due. Delayed messages are delivered in
//! order and need only an offset per level.

use std::collections::BTreeMap;

use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

use crate::protocol::message::{Record, property};

/// Bitmap of the queue offsets of pending timer messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PendingTimers(RoaringTreemap);

impl PendingTimers {
    pub(crate) fn insert(&mut self, offset: i64) {
        self.0.insert(offset as u64);
    }

    pub(crate) fn remove(&mut self, offset: i64) {
        self.0.remove(offset as u64);
    }

    pub(crate) fn contains(&self, offset: i64) -> bool {
        self.0.contains(offset as u64)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = i64> {
        self.0.iter().map(|offset| offset as i64)
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }
}

/// An open transaction: a half message that is neither committed nor rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Half {
    /// The producer group that is asked for the outcome of the transaction.
    pub group: String,
    /// Log time, in milliseconds, at which the half message was stored or its transaction was
    /// last checked.
    pub since_ms: i64,
    /// Number of seconds before the transaction's first check, if the message sets
    /// `CHECK_IMMUNITY_TIME_IN_SECONDS`.
    pub immunity_s: Option<u32>,
    /// Number of times that the transaction has been checked with a producer.
    pub checks: u32,
    /// The node to which the transaction's last check was assigned.
    pub checked_by: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenTransactions {
    by_offset: BTreeMap<i64, Half>,
    count_by_group: BTreeMap<String, usize>,
}

impl OpenTransactions {
    pub(crate) fn all(&self) -> &BTreeMap<i64, Half> {
        &self.by_offset
    }

    pub(crate) fn count_of(&self, group: &str) -> usize {
        self.count_by_group.get(group).copied().unwrap_or(0)
    }

    pub(crate) fn insert(&mut self, offset: i64, record: &Record<'_>, now_ms: i64) {
        let properties = record.properties();
        let group = properties.value(property::PGROUP).unwrap_or_default();
        *self.count_by_group.entry(group.to_string()).or_default() += 1;
        let half = Half {
            group: group.to_string(),
            since_ms: now_ms,
            immunity_s: properties.number(property::CHECK_IMMUNITY_TIME_IN_SECONDS),
            checks: 0,
            checked_by: 0,
        };
        self.by_offset.insert(offset, half);
    }

    pub(crate) fn remove(&mut self, offset: i64) {
        let Some(Half { group, .. }) = self.by_offset.remove(&offset) else {
            return;
        };
        match self.count_of(&group) {
            1 => self.count_by_group.remove(&group),
            count => self.count_by_group.insert(group, count - 1),
        };
    }

    /// Assigns the next check to `node`, provided that the transaction has had exactly `checks`
    /// checks. Of several nodes that propose the same check, only the first gets it.
    pub(crate) fn check(&mut self, offset: i64, checks: u32, node: u64, now_ms: i64) {
        if let Some(half) = self.by_offset.get_mut(&offset)
            && half.checks == checks
        {
            half.checks += 1;
            half.checked_by = node;
            half.since_ms = now_ms;
        }
    }
}
