//! The record of which messages were sent, acknowledged and delivered, and how late.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::time::Instant;

use hdrhistogram::Histogram;
use roaring::RoaringBitmap;

use super::schedule::Schedule;
use quorumlog::protocol::codes::response;

/// The upper bound of the histograms, in microseconds. It exceeds the longest possible run.
const LATENCY_US_MAX: u64 = 4 * 86_400 * 1_000_000;

/// The messages that have reached one stage, such as the delivery to one consumer group.
#[derive(Clone, Default)]
pub(super) struct Stage {
    /// The message numbers, including those of the warm-up.
    pub messages: RoaringBitmap,
    /// The number of messages that reached the stage during the measured interval.
    pub in_window: u64,
}

impl Stage {
    /// Adds a message, and returns whether it is new.
    fn add(&mut self, number: u32, now: Instant, window: &Range<Instant>) -> bool {
        let is_new = self.messages.insert(number);
        self.in_window += u64::from(is_new && window.contains(&now));
        is_new
    }
}

/// The state of a run. The histograms hold microseconds since the scheduled send time, for the
/// measured messages only.
pub(super) struct Ledger {
    pub schedule: Schedule,
    window: Range<Instant>,
    pub rejected: RoaringBitmap,
    pub acknowledged: Stage,
    /// The deliveries to each consumer group.
    pub delivered: Vec<Stage>,
    pub duplicates: u64,
    /// The number of POP acknowledgements that have no response yet.
    pub pending_pop_acks: u64,
    pub send_lag_us: Histogram<u64>,
    pub ack_us: Histogram<u64>,
    pub end_to_end_us: Histogram<u64>,
    /// The number of errors, and the detail of the first one, for each kind of error.
    pub errors: BTreeMap<String, (u64, String)>,
}

impl Ledger {
    pub fn new(schedule: Schedule, groups: usize) -> Ledger {
        let histogram = Histogram::new_with_max(LATENCY_US_MAX, 3).expect("valid constants");
        Ledger {
            schedule,
            window: schedule.window(),
            rejected: RoaringBitmap::new(),
            acknowledged: Stage::default(),
            delivered: vec![Stage::default(); groups],
            duplicates: 0,
            pending_pop_acks: 0,
            send_lag_us: histogram.clone(),
            ack_us: histogram.clone(),
            end_to_end_us: histogram,
            errors: BTreeMap::new(),
        }
    }

    /// Records that a producer starts to write a message to its socket.
    pub fn record_send(&mut self, number: u32, now: Instant) {
        record(&mut self.send_lag_us, &self.schedule, number, now);
    }

    /// Records the response to a send. Only `SUCCESS` is an acknowledgement.
    pub fn record_response(&mut self, number: u32, code: i32, remark: &[u8], now: Instant) {
        if code != response::SUCCESS {
            self.rejected.insert(number);
            if self.schedule.measured().contains(&number) {
                let remark = String::from_utf8_lossy(remark);
                self.record_error(format!("a send failed with code {code}"), remark);
            }
        } else if self.acknowledged.add(number, now, &self.window) {
            record(&mut self.ack_us, &self.schedule, number, now);
        }
    }

    /// Records that a consumer group received a message. Only the first delivery has a latency.
    pub fn record_delivery(&mut self, group: usize, number: u32, now: Instant) {
        if self.delivered[group].add(number, now, &self.window) {
            record(&mut self.end_to_end_us, &self.schedule, number, now);
        } else {
            self.duplicates += 1;
        }
    }

    pub fn record_error(&mut self, kind: String, detail: impl Display) {
        let first = || (0, detail.to_string());
        self.errors.entry(kind).or_insert_with(first).0 += 1;
    }

    /// Returns whether every request has a response, and every acknowledged message has arrived.
    pub fn is_settled(&self) -> bool {
        let acknowledged = &self.acknowledged.messages;
        acknowledged.len() + self.rejected.len() >= u64::from(self.schedule.total)
            && self.pending_pop_acks == 0
            && self
                .delivered
                .iter()
                .all(|group| group.messages.is_superset(acknowledged))
    }

    /// Returns the number of measured messages that were acknowledged but not delivered, summed
    /// over the consumer groups.
    pub fn undelivered(&self) -> u64 {
        let missing = |group: &Stage| &self.acknowledged.messages - &group.messages;
        let groups = self.delivered.iter().map(missing);
        groups
            .map(|ids| ids.range_cardinality(self.schedule.measured()))
            .sum()
    }
}

fn record(histogram: &mut Histogram<u64>, schedule: &Schedule, number: u32, now: Instant) {
    if schedule.measured().contains(&number) {
        let latency = now.saturating_duration_since(schedule.at(number));
        histogram.saturating_record(latency.as_micros() as u64);
    }
}
