//! Tracks open transactions, as RocketMQ's `TransactionalMessageServiceImpl` does.
//!
//! Each check appends a copy of the half message. An operation record ends the transaction of any
//! copy that it names. RocketMQ 5 writes that record up to 3 s late, so the committed message
//! itself also ends the transaction.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::message::{Record, SYS_FLAG_COMMIT, SYS_FLAG_TRANSACTION_MASK, property};
use quorumlog_protocol::names::TRANSACTION_GIVEN_UP_TOPIC;

use super::identity::identity;
use crate::import::error::InvalidRecord;

/// The least number of recently ended transactions that are remembered. A check that races with the
/// outcome appends its copy shortly after that outcome.
const ENDED_MIN: usize = 100_000;

#[derive(Default)]
struct Transaction {
    /// The position and the queue offset of the newest copy.
    newest: (u64, i64),
    /// The queue offsets of all copies.
    offsets: Vec<i64>,
}

#[derive(Default)]
pub(super) struct Transactions {
    /// The transactions without an outcome, by identity.
    open: BTreeMap<u128, Transaction>,
    by_offset: BTreeMap<i64, u128>,
    /// The current and the previous generation of ended transactions.
    ended: [BTreeSet<u128>; 2],
}

impl Transactions {
    /// Processes a record of the half topic.
    pub fn observe_half(&mut self, record: &Record<'_>) {
        let (id, properties) = (identity(record, record.real_topic()), record.properties());
        let first: Option<i64> = properties.number("TRAN_PREPARED_QUEUE_OFFSET");
        let checks = properties.value(property::TRANSACTION_CHECK_TIMES);
        let is_copy = first.is_some() || checks.is_some();
        if is_copy && self.ended.iter().any(|ended| ended.contains(&id)) {
            return self.remember(id);
        }
        let transaction = self.open.entry(id).or_default();
        transaction.newest = (record.physical_offset() as u64, record.queue_offset());
        for offset in first.into_iter().chain([record.queue_offset()]) {
            if self.by_offset.insert(offset, id).is_none() {
                transaction.offsets.push(offset);
            }
        }
    }

    /// Processes a record of the operation topic, whose body lists offsets of the half topic.
    pub fn observe_operation(&mut self, record: &Record<'_>) -> Result<(), InvalidRecord> {
        if record.properties().hot().tags != Some("d") {
            return Ok(());
        }
        for offset in String::from_utf8_lossy(record.body()).split_terminator(',') {
            let offset = offset.parse().or(Err(InvalidRecord::Outcome))?;
            if let Some(&id) = self.by_offset.get(&offset) {
                self.end(id);
            }
        }
        Ok(())
    }

    /// Processes any record, which may be a committed or an abandoned message.
    pub fn observe_outcome(&mut self, record: &Record<'_>) {
        if record.topic() == TRANSACTION_GIVEN_UP_TOPIC {
            // An operator can resume the transaction, so a later copy opens it again.
            let topic = record.properties().value(property::REAL_TOPIC);
            self.remove(identity(record, topic.unwrap_or_default()));
        } else if record.sys_flag() & SYS_FLAG_TRANSACTION_MASK == SYS_FLAG_COMMIT {
            self.end(identity(record, record.real_topic()));
        }
    }

    fn end(&mut self, id: u128) {
        if self.remove(id) {
            self.remember(id);
        }
    }

    /// Removes a transaction, and returns whether it was open.
    fn remove(&mut self, id: u128) -> bool {
        let removed = self.open.remove(&id);
        for offset in removed.iter().flat_map(|open| &open.offsets) {
            self.by_offset.remove(offset);
        }
        removed.is_some()
    }

    fn remember(&mut self, id: u128) {
        if self.ended[0].len() >= ENDED_MIN {
            self.ended[1] = std::mem::take(&mut self.ended[0]);
        }
        self.ended[0].insert(id);
    }

    /// Returns the ascending positions of the newest copies of the open transactions. RocketMQ
    /// never checks a copy below the offset `checked` again.
    pub fn open(&self, checked: i64) -> Vec<u64> {
        let newest = self.open.values().map(|transaction| transaction.newest);
        let open = newest.filter(|(_, offset)| *offset >= checked);
        let mut positions: Vec<_> = open.map(|(position, _)| position).collect();
        positions.sort_unstable();
        positions
    }
}
