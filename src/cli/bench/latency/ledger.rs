//! The record of which messages were sent, acknowledged and delivered, and how late.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use quorumlog_protocol::codes::response;
use roaring::RoaringBitmap;
use tokio::sync::OwnedSemaphorePermit;

use super::schedule::Schedule;
use crate::bench::template::OPAQUE_RANGE;

/// The upper bound of the histograms, in microseconds. It exceeds the longest possible run.
const LATENCY_US_MAX: u64 = 4 * 86_400 * 1_000_000;

/// The messages that have reached one stage, such as the delivery to one consumer group.
#[derive(Clone, Default)]
pub(super) struct Stage {
    /// The message numbers, including those of the warm-up.
    pub messages: RoaringBitmap,
    /// The number of messages that reached the stage in each second of the measured interval.
    pub each_second: Vec<u64>,
}

impl Stage {
    /// Adds a message, and returns whether it is new.
    fn add(&mut self, number: u32, now: Instant, window: &Range<Instant>) -> bool {
        let is_new = self.messages.insert(number);
        if is_new && window.contains(&now) {
            let second = (now - window.start).as_secs() as usize;
            if self.each_second.len() <= second {
                self.each_second.resize(second + 1, 0);
            }
            self.each_second[second] += 1;
        }
        is_new
    }

    /// Returns the number of messages that reached the stage during the measured interval.
    pub fn in_window(&self) -> u64 {
        self.each_second.iter().sum()
    }
}

/// A send of a closed loop that has not reached the end of its path.
struct InFlight {
    sent: Instant,
    /// Each message takes one step for its response, and one for each consumer group.
    steps_left: u32,
    _slot: OwnedSemaphorePermit,
}

/// The ledger that the threads share. They never encode, decode or wait under the lock.
pub(super) type Shared = Arc<Mutex<Ledger>>;

/// The state of a run. The histograms hold microseconds since the scheduled send time, or since
/// the send in a closed loop, for the measured messages only.
pub(super) struct Ledger {
    /// The send times; `None` in a closed loop.
    pub schedule: Option<Schedule>,
    pub window: Range<Instant>,
    /// The numbers of the measured messages.
    pub measured: Range<u32>,
    /// Messages per send. A send has the number of its first message.
    batch: u32,
    in_flight: HashMap<u32, InFlight>,
    /// The number of producers that may still send.
    pub producers: u32,
    /// The number of sent messages, including those of the warm-up.
    sent: u32,
    pub rejected: RoaringBitmap,
    pub acknowledged: Stage,
    /// The deliveries to each consumer group.
    pub delivered: Vec<Stage>,
    /// The successful POP acknowledgements of each consumer group. It is empty if the groups pull.
    pub consumed: Vec<Stage>,
    pub duplicates: u64,
    /// The number of POP acknowledgements that have no response yet.
    pub pending_pop_acks: u64,
    pub send_lag_us: Histogram<u64>,
    pub ack_us: Histogram<u64>,
    pub end_to_end_us: Histogram<u64>,
    pub consumed_us: Histogram<u64>,
    /// The number of errors, and the detail of the first one, for each kind of error.
    pub errors: BTreeMap<String, (u64, String)>,
}

impl Ledger {
    pub fn at_fixed_rate(schedule: Schedule) -> Ledger {
        Ledger {
            schedule: Some(schedule),
            measured: schedule.measured(),
            ..Ledger::closed_loop(schedule.window(), schedule.batch)
        }
    }

    pub fn closed_loop(window: Range<Instant>, batch: u32) -> Ledger {
        let histogram = Histogram::new_with_max(LATENCY_US_MAX, 3).expect("valid constants");
        Ledger {
            schedule: None,
            window,
            measured: 0..0,
            batch,
            in_flight: HashMap::new(),
            producers: 0,
            sent: 0,
            rejected: RoaringBitmap::new(),
            acknowledged: Stage::default(),
            delivered: Vec::new(),
            consumed: Vec::new(),
            duplicates: 0,
            pending_pop_acks: 0,
            send_lag_us: histogram.clone(),
            ack_us: histogram.clone(),
            end_to_end_us: histogram.clone(),
            consumed_us: histogram,
            errors: BTreeMap::new(),
        }
    }

    pub fn with_groups(mut self, count: usize, pop: bool) -> Ledger {
        self.delivered = vec![Stage::default(); count];
        self.consumed = vec![Stage::default(); if pop { count } else { 0 }];
        self
    }

    /// Records a send of a closed loop, which keeps `slot` until the end of its path. Returns its
    /// number, or `None` if the run has ended.
    pub fn begin_send(&mut self, slot: OwnedSemaphorePermit, now: Instant) -> Option<u32> {
        let first = self.sent;
        if now >= self.window.end {
            return None;
        }
        if first >= OPAQUE_RANGE.cast_unsigned() {
            self.record_error("the request ids are used up".into(), "lower --duration");
            return None;
        }
        self.measured.end = first + self.batch;
        if now < self.window.start {
            self.measured.start = self.measured.end;
        }
        let send = InFlight {
            sent: now,
            steps_left: self.batch * (1 + self.delivered.len() as u32),
            _slot: slot,
        };
        self.in_flight.insert(first, send);
        self.record_send(first, now);
        Some(first)
    }

    /// Records that a producer starts to write a send to its socket.
    pub fn record_send(&mut self, first: u32, now: Instant) {
        self.sent += self.batch;
        if let Some(micros) = self.latency_us(first, now) {
            self.send_lag_us
                .saturating_record_n(micros, u64::from(self.batch));
        }
    }

    /// Records the response to a send. Only `SUCCESS` is an acknowledgement.
    pub fn record_response(&mut self, first: u32, code: i32, remark: &[u8], now: Instant) {
        if first >= self.measured.end {
            return;
        }
        let latency = self.latency_us(first, now);
        for number in first..first + self.batch {
            if code != response::SUCCESS {
                self.rejected.insert(number);
                self.in_flight.remove(&first);
                if self.measured.contains(&number) {
                    let remark = String::from_utf8_lossy(remark);
                    self.record_error(format!("a send failed with code {code}"), remark);
                }
            } else if self.acknowledged.add(number, now, &self.window) {
                record(&mut self.ack_us, latency);
                self.finish_step(number);
            }
        }
    }

    /// Records that a consumer group received a message. Only the first delivery has a latency.
    pub fn record_delivery(&mut self, group: usize, number: u32, now: Instant) {
        if !self.delivered[group].add(number, now, &self.window) {
            self.duplicates += 1;
            return;
        }
        let latency = self.latency_us(number, now);
        record(&mut self.end_to_end_us, latency);
        if self.consumed.is_empty() {
            self.finish_step(number);
        }
    }

    /// Records the response to a POP acknowledgement. `number` is `None` if the acknowledgement
    /// failed, or if another run sent the message.
    pub fn record_pop_ack(&mut self, group: usize, number: Option<u32>, now: Instant) {
        self.pending_pop_acks = self.pending_pop_acks.saturating_sub(1);
        if let (Some(number), Some(stage)) = (number, self.consumed.get_mut(group))
            && stage.add(number, now, &self.window)
        {
            let latency = self.latency_us(number, now);
            record(&mut self.consumed_us, latency);
            self.finish_step(number);
        }
    }

    pub fn record_error(&mut self, kind: String, detail: impl Display) {
        let first = || (0, detail.to_string());
        self.errors.entry(kind).or_insert_with(first).0 += 1;
    }

    /// Returns the last stage of each consumer group.
    pub fn last_stages(&self) -> &[Stage] {
        if self.consumed.is_empty() {
            &self.delivered
        } else {
            &self.consumed
        }
    }

    /// Returns the number of sent messages that have no response yet.
    pub fn unanswered(&self) -> u64 {
        u64::from(self.sent).saturating_sub(self.acknowledged.messages.len() + self.rejected.len())
    }

    /// Returns whether the producers have ended, every request has a response, and every
    /// acknowledged message has arrived.
    pub fn is_settled(&self) -> bool {
        let has_all = |group: &Stage| group.messages.is_superset(&self.acknowledged.messages);
        self.producers == 0
            && self.unanswered() == 0
            && self.pending_pop_acks == 0
            && self.delivered.iter().all(has_all)
    }

    /// Returns the number of measured messages that were acknowledged but not delivered, summed
    /// over the consumer groups.
    pub fn undelivered(&self) -> u64 {
        let missing = |group: &Stage| &self.acknowledged.messages - &group.messages;
        let groups = self.delivered.iter().map(missing);
        groups
            .map(|ids| ids.range_cardinality(self.measured.clone()))
            .sum()
    }

    /// Returns the age of a message, or `None` if the message is not measured.
    fn latency_us(&self, number: u32, now: Instant) -> Option<u64> {
        let start = match &self.schedule {
            Some(schedule) => schedule.at(number),
            None => self.in_flight.get(&(number - number % self.batch))?.sent,
        };
        let micros = now.saturating_duration_since(start).as_micros() as u64;
        self.measured.contains(&number).then_some(micros)
    }

    fn finish_step(&mut self, number: u32) {
        let first = number - number % self.batch;
        if let Some(send) = self.in_flight.get_mut(&first) {
            send.steps_left -= 1;
            if send.steps_left == 0 {
                self.in_flight.remove(&first);
            }
        }
    }
}

fn record(histogram: &mut Histogram<u64>, micros: Option<u64>) {
    if let Some(micros) = micros {
        histogram.saturating_record(micros);
    }
}
