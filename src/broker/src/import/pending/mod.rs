//! Finds the messages that were still pending or unacknowledged when RocketMQ stopped.
//!
//! RocketMQ's progress files are some seconds old after a crash. They can also be ahead of the log:
//! a leader without a majority skips the timers that it cannot deliver. The log is exact, because
//! every delivery, commit and acknowledgement is a later record than the message that it ends. The
//! scan therefore tracks each pending message until it meets that record. Memory grows with the
//! number of recalls, and of messages that were pending at one time.
//!
//! Delivered copies keep properties such as `DELAY` and `TRAN_MSG`. Only its topic shows that a
//! record is pending.

mod identity;
pub(super) mod pops;
pub(super) mod scheduled;
mod transactions;

use quorumlog_client::rocketmq::is_checkpoint;
use quorumlog_client::rocketmq::tables::{REVIVE_GROUP, TRANSACTION_GROUP, is_revive_topic};
use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC, TRANSACTION_OP_TOPIC, is_pending_topic,
};

use self::pops::Pops;
use self::scheduled::Scheduled;
use self::transactions::Transactions;
use super::source::Source;
use super::source::consume_queue::Place;
use crate::import::error::InvalidRecord;

/// Returns whether [`PendingMessages::observe`] needs the places of the records of an internal
/// topic.
pub(super) fn is_tracked(topic: &str) -> bool {
    is_pending_topic(topic) || topic == TRANSACTION_OP_TOPIC || is_revive_topic(topic)
}

/// The pending messages at the current position of a scan.
#[derive(Default)]
pub(super) struct PendingMessages {
    pub scheduled: Scheduled,
    transactions: Transactions,
    pub pops: Pops,
}

impl PendingMessages {
    /// Processes the next record of the log. `place` is its place in its queue, if it has one.
    ///
    /// # Errors
    ///
    /// Returns the defect of an invalid record in one of RocketMQ's own topics.
    pub fn observe(
        &mut self,
        record: &Record<'_>,
        place: Option<Place>,
        source: &Source,
    ) -> Result<(), InvalidRecord> {
        let (topic, queue) = (record.topic(), record.queue_id());
        // No checksum covers `sysFlag`, so a half message must not pass for its own commit.
        if topic != TRANSACTION_HALF_TOPIC {
            self.transactions.observe_outcome(record);
        }
        let Some(place) = place.filter(|_| is_tracked(topic)) else {
            self.scheduled.observe_delivery(record);
            return Ok(());
        };
        let is_past = match topic {
            TRANSACTION_HALF_TOPIC => {
                self.transactions.observe_half(record);
                return Ok(());
            }
            TRANSACTION_OP_TOPIC => return self.transactions.observe_operation(record),
            SCHEDULE_TOPIC => place.offset < source.tables.delay_offset(queue),
            TIMER_TOPIC => {
                let slot_ms = scheduled::slot_ms(record).ok_or(InvalidRecord::Timer)?;
                slot_ms < source.timers.delivered_ms && place.offset < source.timers.enqueued
            }
            _ => {
                // This offset is the last processed one, not the next one.
                let done = source.tables.offset(topic, REVIVE_GROUP, queue);
                let ahead = place.offset.saturating_sub(done.unwrap_or(-1));
                return self.pops.observe_due(record, ahead);
            }
        };
        match is_revive_topic(record.real_topic()) {
            // This bounds the memory. A missing acknowledgement only causes a duplicate.
            true if is_past && !is_checkpoint(record) => Ok(()),
            true => self.pops.observe(record),
            false => {
                self.scheduled.observe_pending(record, place);
                Ok(())
            }
        }
    }

    /// Returns the ascending positions of the half messages of all open transactions.
    pub fn open_transactions(&self, source: &Source) -> Vec<u64> {
        let checked = source
            .tables
            .offset(TRANSACTION_HALF_TOPIC, TRANSACTION_GROUP, 0);
        self.transactions.open(checked.unwrap_or(0))
    }
}
