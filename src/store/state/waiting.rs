//! Messages that are stored and that consumers must not get yet: delayed ones, timer messages, half messages.
//!
//! Each kind lies in a system topic. Here is which of them still wait, so that each is delivered or discarded once, whoever
//! proposes it. When that is to happen is decided by the broker.

use std::collections::BTreeMap;

use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

use crate::protocol::message::{Record, property};

/// The queue offsets of the timer messages that wait: a bit each.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct WaitingTimers(RoaringTreemap);

impl WaitingTimers {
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

/// A half message whose transaction has no outcome yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Half {
    /// The producer group that knows the outcome.
    pub group: String,
    /// When it was stored, or checked last.
    pub since_ms: i64,
    /// Its own time until the first check.
    pub immunity_s: Option<u32>,
    pub checks: u32,
    /// The node that was to ask a producer last.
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

    pub(crate) fn insert(&mut self, offset: i64, record: &Record<'_>) {
        let properties = record.properties();
        let group = properties.value(property::PGROUP).unwrap_or_default();
        *self.count_by_group.entry(group.to_string()).or_default() += 1;
        let half = Half {
            group: group.to_string(),
            since_ms: record.store_ms(),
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

    /// Gives the check that follows `checks` earlier ones to `node`, unless another node has got it.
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
