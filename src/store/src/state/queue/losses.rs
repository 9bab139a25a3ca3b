//! Counts of the messages that retention has deleted before a consumer group read them.
//!
//! [`Losses`] are local: no checkpoint or digest contains them, and apply does not depend on them.
//! `read::losses` explains how they are taken. At level 2, the losses of readers are replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Queue;
use crate::format::expiry::ExpiryCause;
use crate::index::queue_item::QueueKey;

impl Queue {
    /// Returns whether retention has deleted the message at `offset`, or a later one.
    pub(crate) fn has_deleted(&self, offset: i64) -> bool {
        offset.max(self.begin) < self.min
    }
}

/// The replicated losses by group and topic.
pub(crate) type RecordedLosses = BTreeMap<String, BTreeMap<String, RecordedLoss>>;

/// The unread messages that an expiry has moved one group past in one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedLoss {
    pub messages: i64,
    /// Log time of the latest deletion in ms.
    pub latest_ms: i64,
    /// The cause of the latest deletion.
    pub cause: ExpiryCause,
}

/// The unread messages that one group has lost in one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Loss {
    pub messages: i64,
    /// Whether an unknown number of further messages may have been lost before this node's start.
    pub is_incomplete: bool,
    /// Log time of the latest deletion in ms, or `None` if it preceded the restored checkpoint.
    pub latest_ms: Option<i64>,
}

impl Loss {
    /// Returns a loss of `messages` at log time `now_ms`.
    pub fn at(now_ms: i64, messages: i64) -> Loss {
        Loss {
            messages,
            is_incomplete: false,
            latest_ms: Some(now_ms),
        }
    }

    pub fn add(&mut self, more: Loss) {
        self.messages = self.messages.saturating_add(more.messages);
        self.is_incomplete |= more.is_incomplete;
        self.latest_ms = self.latest_ms.max(more.latest_ms);
    }
}

#[derive(Default)]
pub(crate) struct Losses {
    /// The losses by group and topic.
    pub by_group: BTreeMap<String, BTreeMap<Arc<str>, Loss>>,
    /// The highest [`Loss::latest_ms`] that was added.
    pub latest_ms: Option<i64>,
    /// While a trim is deferred: the offset up to which losses are counted, by group and queue.
    pub counted_until: BTreeMap<String, BTreeMap<QueueKey, i64>>,
    /// The topics in which the offset of a reader has fallen below a queue's minimum, by group.
    /// Until the leader has raised those offsets, only this distinguishes it from an abandoned group.
    pub overtaken: BTreeMap<String, BTreeSet<Arc<str>>>,
}

impl Losses {
    pub fn is_overtaken(&self, group: &str, topic: &str) -> bool {
        let topics = self.overtaken.get(group);
        topics.is_some_and(|topics| topics.contains(topic))
    }

    pub fn add(&mut self, group: &str, topic: &Arc<str>, more: Loss) {
        if more.messages == 0 && !more.is_incomplete {
            return;
        }
        let topics = self.by_group.entry(group.to_string()).or_default();
        topics.entry(topic.clone()).or_default().add(more);
        self.latest_ms = self.latest_ms.max(more.latest_ms);
    }

    pub fn remove_topic(&mut self, name: &str) {
        self.by_group.retain(|_, topics| {
            topics.remove(name);
            !topics.is_empty()
        });
    }
}
