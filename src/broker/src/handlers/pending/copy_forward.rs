//! Copies pending messages to the end of the log, so that retention can delete their segments.
//!
//! A copy is a delivery into a system topic, so it replaces its original exactly once. It keeps
//! everything that producers and consumers can observe:
//!
//! - A timer message keeps its due time, and records the offset in its recall handle.
//! - A half message keeps its transaction, with the id and the check count. Apply does that.
//! - A delayed message cannot return to its level, whose queue must be in the order of the due
//!   times. It becomes a timer that is due at the same log time.

mod sizes;

use std::time::Duration;

use bytes::Bytes;
use quorumlog_api::Failure;
use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_raft::Position;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{Command, PendingMessage, TimerKind, TopicConfig};
use tokio::time::Instant;

use self::sizes::{Round, SegmentSizes};
use super::delay;
use super::delivery::{self, PIPELINE};
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::{Context, Feature, Proposing};
use crate::routing::write::{Change, Messages, Write};

/// Expired segments are copied only if that frees this multiple of the copied bytes.
const GAIN_MIN: u64 = 2;
/// One round copies at most this fraction of the disk reserve, or one segment. Twice as much is
/// closed to clients.
const RESERVE_DIVISOR: u64 = 8;
/// Minimum interval between two examinations of the same segments that found no worthwhile copy.
const REPLAN_INTERVAL: Duration = Duration::from_secs(10);

/// The segments that retention wants to delete, but that pending messages may hold back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidates {
    /// The start position of the first segment.
    pub start: Position,
    /// The end position of each segment, oldest first.
    pub ends: Vec<Position>,
    /// The number of leading segments that must be deleted, however little space that frees.
    pub forced: usize,
}

/// Decides which pending messages to copy.
///
/// A decision reads index entries of the pending messages in the candidates. The planner therefore
/// remembers their sizes, and a negative decision until the candidates or the messages change.
#[derive(Default)]
pub(crate) struct Planner {
    /// The candidates, the size of all pending messages and the time of the last negative decision.
    futile: Option<(Candidates, u64, Instant)>,
    sizes: SegmentSizes,
}

impl Planner {
    /// Returns the position before which pending messages are to be copied now, if any.
    pub async fn plan(
        &mut self,
        node: &Context,
        candidates: Candidates,
    ) -> Result<Option<Position>, Failure> {
        if sabotage::on(Sabotage::PendingNotCopied) {
            // Fault injection: the log grows for as long as its oldest message is pending.
            return Ok(None);
        }
        let pending_bytes = node.store.pending_bytes();
        if let Some((known, bytes, at)) = &self.futile
            && *known == candidates
            && (*bytes == pending_bytes || at.elapsed() < REPLAN_INTERVAL)
        {
            return Ok(None);
        }
        let budget = budget(node);
        let round = Round {
            start: candidates.start,
            ends: candidates.ends.clone(),
            budget,
            pending_bytes,
        };
        let mut sizes = std::mem::take(&mut self.sizes);
        let updated = node.blocking(move |store| {
            let result = sizes.update(&round, |start, ends| {
                store.pending_bytes_by_segment(start, ends)
            });
            (sizes, result)
        });
        let (sizes, result) = updated.await?;
        self.sizes = sizes;
        result.map_err(unreadable)?;
        let count = segments_to_copy(&candidates, &self.sizes.of(&candidates.ends), budget);
        let before = candidates.ends[..count].last().copied();
        // A decision from outdated sizes would otherwise hold the segments back indefinitely.
        let is_futile = before.is_none() && self.sizes.are_current(&candidates.ends, pending_bytes);
        self.futile = is_futile.then(|| (candidates, pending_bytes, Instant::now()));
        Ok(before)
    }
}

/// Returns the number of bytes that one round may copy.
pub(crate) fn budget(node: &Context) -> u64 {
    let config = &node.config;
    config
        .segment_bytes
        .max(config.disk_reserve / RESERVE_DIVISOR)
}

/// Returns the number of leading segments to copy in one round. `pending` holds the size of the
/// pending messages in each segment. The copies of more than one segment must fit into `budget`.
///
/// Beyond the forced segments, the result covers only runs of segments that each reach
/// [`GAIN_MIN`]. Each run is as short as possible, so the rest of a run that exceeds the budget
/// reaches the gain as well, and the next round continues with it.
pub(crate) fn segments_to_copy(candidates: &Candidates, pending: &[u64], budget: u64) -> usize {
    let Candidates {
        start,
        ends,
        forced,
    } = candidates;
    let mut worthwhile = *forced;
    let (mut run_start, mut run_bytes) = (*ends[..*forced].last().unwrap_or(start), 0);
    for (at, (&end, bytes)) in ends.iter().zip(pending).enumerate().skip(*forced) {
        run_bytes += bytes;
        if end - run_start >= GAIN_MIN * run_bytes {
            (worthwhile, run_start, run_bytes) = (at + 1, end, 0);
        }
    }
    let mut copied = 0;
    let affordable = pending.iter().take_while(|bytes| {
        copied += **bytes;
        copied <= budget
    });
    worthwhile.min(affordable.count().max(1))
}

/// Copies the pending messages that are located before position `before`.
pub(crate) async fn copy_before(
    node: &Proposing<impl Feature>,
    before: Position,
) -> Result<(), Failure> {
    loop {
        let (mut copies, host) = (Vec::new(), node.address());
        for pending in node.store.pending_queues(PIPELINE.messages_max) {
            let read = node.blocking(move |store| {
                let (topic, queue) = (pending.topic, pending.queue);
                store.messages_at_offsets(topic, queue, &pending.offsets, PIPELINE.bytes_max, host)
            });
            let messages = read.await?.map_err(unreadable)?;
            let old = messages
                .iter()
                .filter(|message| (Record::stored(message).physical_offset() as u64) < before);
            copies.extend(old.filter_map(|message| copy(node, message)));
        }
        if delivery::deliver(node, copies).await? == 0 {
            return Ok(());
        }
    }
}

/// Builds the log write that replaces a pending message with a copy at the end of the log.
fn copy(node: &Context, message: &Bytes) -> Option<Write> {
    let record = Record::stored(message);
    let pending = PendingMessage::of(&record)?;
    let (topic, origin) = match pending {
        PendingMessage::Delayed { .. } => (TIMER_TOPIC, delay::due_ms(node, &record)),
        PendingMessage::Timer(_) => match first_offset(&record) {
            Some(offset) => (TIMER_TOPIC, offset + 1),
            None => (TIMER_TOPIC, record.prepared_transaction_offset()),
        },
        PendingMessage::Half(_) => (record.topic(), 0),
    };
    let properties = record.properties().0.to_vec();
    let mut copy = Messages::copy_of(message, topic, 0, properties, record.store_ms());
    copy.common.prepared_transaction_offset = origin;
    let mut write = Write::from(Change::Delivery {
        pending,
        bytes: message.len() as u32,
        copy,
    });
    if node.store.topic(topic).is_none() {
        let config = TopicConfig::plain(topic, 1, PERM_READ_WRITE);
        write.first.push(Command::EnsureTopic(config));
    }
    Some(write)
}

/// Returns the queue offset at which a timer message or a cancellation was first stored. A recall
/// handle contains this offset. Returns `None` for any other record.
pub(crate) fn first_offset(record: &Record<'_>) -> Option<i64> {
    let is_timer = record.topic() == TIMER_TOPIC && TimerKind::of(record).0 != TimerKind::Delayed;
    is_timer.then(|| match record.prepared_transaction_offset() {
        0 => record.queue_offset(),
        moved => moved - 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_copied_if_forced_or_worthwhile_within_the_budget() {
        // Columns: pending bytes in segments of 100 bytes, forced segments, budget, result.
        let table: [(&[u64], usize, u64, usize); 12] = [
            (&[], 0, 100, 0),
            (&[50], 0, 100, 1),
            (&[51], 0, 100, 0),
            (&[100], 1, 100, 1),
            (&[100, 0], 0, 100, 2),
            (&[100, 1], 0, 1_000, 0),
            (&[1, 0, 0, 60], 0, 100, 3),
            (&[90, 90, 0, 0], 0, 100, 1),
            (&[90, 0, 0], 0, 100, 3),
            (&[90, 90, 90], 2, 1_000, 2),
            (&[90, 90, 10, 90], 2, 1_000, 3),
            (&[90, 90], 2, 10, 1),
        ];
        for (pending, forced, budget, expected) in table {
            let candidates = Candidates {
                start: 1_000,
                ends: (1..=pending.len() as u64)
                    .map(|at| 1_000 + 100 * at)
                    .collect(),
                forced,
            };
            let count = segments_to_copy(&candidates, pending, budget);
            assert_eq!(count, expected, "{pending:?}, {forced} forced");
        }
    }
}
