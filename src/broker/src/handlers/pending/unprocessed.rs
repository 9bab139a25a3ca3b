//! Comparison of due timers with the cancellations that are still pending.
//!
//! The comparison starts after the timers are due, so it includes every cancellation that was
//! acknowledged before their due time. A later cancellation races with the delivery. The
//! cancellations are listed in pages, so their number affects only the time that a batch takes.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quorumlog_api::Failure;
use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{DueTimer, TimerKind};

use super::Pending;
use super::cancellation::{Identity, TOLERANCE_MS};
use super::delivery::PIPELINE;
use crate::handlers::context::errors::unreadable;

/// Maximum number of cancellations in one listing.
const PAGE_MAX: usize = 4_096;
/// Maximum number of cancellations that stay in memory between the batches.
const CACHED_MAX: usize = 16_384;

/// The action for a due timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimerAction {
    Deliver,
    /// A cancellation that may match could not be read.
    Wait,
    Discard,
}

/// The due timers of one batch, and their actions according to the cancellations so far.
struct Batch {
    /// The timers that can be cancelled, each with its index in `actions`, sorted by name.
    timers: Vec<(Identity, usize)>,
    actions: Vec<TimerAction>,
}

impl Batch {
    fn new(identities: impl Iterator<Item = Option<Identity>>) -> Batch {
        let mut timers: Vec<(Identity, usize)> = Vec::new();
        let mut actions = Vec::new();
        for (at, identity) in identities.enumerate() {
            timers.extend(identity.map(|timer| (timer, at)));
            actions.push(TimerAction::Deliver);
        }
        timers.sort_unstable_by_key(|(timer, _)| timer.name);
        Batch { timers, actions }
    }

    /// Returns the due times of the cancellations that can match.
    fn window_ms(&self) -> Option<Range<i64>> {
        let first_ms = self.timers.iter().map(|(timer, _)| timer.due_ms).min()?;
        let end_ms = self.timers.iter().map(|(timer, _)| timer.end_ms()).max()?;
        Some(first_ms.saturating_sub(TOLERANCE_MS - 1)..end_ms)
    }

    fn cancel(&mut self, cancellation: &Identity) {
        let name = cancellation.name;
        let start = self.timers.partition_point(|(timer, _)| timer.name < name);
        let end = self.timers.partition_point(|(timer, _)| timer.name <= name);
        for (timer, at) in &self.timers[start..end] {
            // Fault injection: a timer is delivered if it is due before its lookup has found it.
            if cancellation.cancels(timer) && !sabotage::on(Sabotage::CancellationIgnored) {
                self.actions[*at] = TimerAction::Discard;
            }
        }
    }

    /// Holds back the timers that an unreadable cancellation with this due time could match.
    fn hold(&mut self, due_ms: i64) {
        for (timer, at) in &self.timers {
            if timer.is_near(due_ms) && self.actions[*at] == TimerAction::Deliver {
                self.actions[*at] = TimerAction::Wait;
            }
        }
    }
}

/// A cache of the pending cancellations that are due near the latest batch of timers.
#[derive(Default)]
pub(super) struct Unprocessed {
    cache: BTreeMap<DueTimer, Identity>,
    /// Whether a failed read was logged, and each batch since then has had a waiting timer.
    has_warned: bool,
}

impl Unprocessed {
    /// Returns the action for each of `messages`, which are due records of the timer topic.
    pub(super) async fn decide(
        &mut self,
        node: &Pending,
        messages: &[Bytes],
    ) -> Result<Vec<TimerAction>, Failure> {
        let mut batch = Batch::new(
            messages
                .iter()
                .map(|message| Identity::of_timer(&Record::stored(message))),
        );
        let Some(window_ms) = batch.window_ms() else {
            return Ok(batch.actions);
        };
        self.cache
            .retain(|cached, _| window_ms.contains(&cached.due_ms));
        let end_ms = window_ms.end;
        let mut next = Some(DueTimer {
            due_ms: window_ms.start,
            offset: 0,
        });
        while let Some(from) = next {
            let page = node.blocking(move |store| {
                store.timers_from(TimerKind::Cancellation, from, end_ms, PAGE_MAX)
            });
            let page = page.await?.map_err(unreadable)?;
            next = page.get(PAGE_MAX - 1).map(|last| DueTimer {
                offset: last.offset + 1,
                ..*last
            });
            let mut missing = Vec::new();
            for listed in page {
                match self.cache.get(&listed) {
                    Some(cancellation) => batch.cancel(cancellation),
                    None => missing.push(listed),
                }
            }
            self.read(node, &missing, &mut batch).await?;
        }
        self.has_warned &= batch.actions.contains(&TimerAction::Wait);
        Ok(batch.actions)
    }

    /// Reads cancellations from the log, and applies them to `batch`.
    async fn read(
        &mut self,
        node: &Pending,
        mut missing: &[DueTimer],
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        let host = node.address();
        let mut count = PIPELINE.messages_max;
        while let Some(first) = missing.first() {
            let offsets: Vec<i64> = missing
                .iter()
                .take(count)
                .map(|listed| listed.offset)
                .collect();
            let read = node.blocking(move |store| {
                store.messages_at_offsets(TIMER_TOPIC, 0, &offsets, PIPELINE.bytes_max, host)
            });
            let messages = match read.await? {
                Ok(messages) => messages,
                // Single reads separate the damaged records from the intact records.
                Err(_) if count > 1 => {
                    count = 1;
                    continue;
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.has_warned, true) {
                        tracing::error!(%error,
                            "timers wait for an unreadable cancellation: check the disk");
                    }
                    Vec::new()
                }
            };
            if messages.is_empty() {
                // If retention has moved the record, the next batch lists its copy.
                batch.hold(first.due_ms);
            }
            for (listed, message) in missing.iter().zip(&messages) {
                let cancellation = Identity::of_cancellation(&Record::stored(message));
                batch.cancel(&cancellation);
                if self.cache.len() < CACHED_MAX {
                    self.cache.insert(*listed, cancellation);
                }
            }
            missing = &missing[messages.len().max(1)..];
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::TimerAction::{Deliver, Discard, Wait};
    use super::*;

    fn identity(name: u128, due_ms: i64, sent_at: i64) -> Identity {
        Identity {
            name,
            due_ms,
            sent_at: Some(sent_at),
        }
    }

    #[test]
    fn an_unreadable_cancellation_holds_back_only_the_timers_that_it_could_match() {
        let table = [
            (None, Deliver),
            (Some(identity(7, 4_000, 1)), Deliver),
            (Some(identity(7, 4_001, 1)), Discard),
            (Some(identity(7, 4_001, 9)), Deliver),
            (Some(identity(8, 5_000, 1)), Deliver),
            (Some(identity(6, 5_001, 1)), Wait),
            (Some(identity(7, 5_999, 1)), Discard),
            (Some(identity(7, 6_999, 1)), Wait),
            (Some(identity(7, 7_000, 1)), Deliver),
        ];
        let mut batch = Batch::new(table.iter().map(|(timer, _)| *timer));
        assert_eq!(batch.window_ms(), Some(3_001..8_000));
        batch.cancel(&identity(7, 5_000, 5));
        batch.hold(6_000);
        assert_eq!(batch.actions, table.map(|(_, action)| action));
    }
}
