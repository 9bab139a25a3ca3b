//! Token buckets for each owner, which limit its share of the disk and of replication.
//!
//! Sends have one bucket, and all other writes have another. An excess of those is delayed, because
//! a refused lock or send-back can lose a message.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::Owner;
use tokio::time::Instant;

use super::resource::{Exceeded, Gauge};

/// An owner may send this far ahead of its rate.
const BURST: Duration = Duration::from_secs(1);
/// The longest pause after a write. The heartbeats of its connection wait too.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The number of connections of one owner whose pauses keep it within its rate.
const PAUSED_CONNECTIONS: f64 = 256.0;
/// The other writes may have this multiple of the rate of sends, because one consumer acknowledges
/// the messages of many producers.
const COMMAND_RATE_FACTOR: f64 = 4.0;
/// Their lowest rate in bytes per second. It suffices for about 15,000 acknowledgements.
const COMMAND_RATE_MIN: f64 = 4.0 * 1024.0 * 1024.0;
/// The number of owners from which the entries of full buckets are removed.
const OWNERS_KEPT: usize = 1024;

/// The rate at which each owner may write to the log.
pub struct SendRate {
    gauge: Arc<Gauge>,
    sends: Buckets,
    commands: Buckets,
}

struct Buckets {
    /// In bytes per second.
    rate: f64,
    /// The debt beyond which a write is not counted.
    debt_max: Duration,
    /// The time at which the bucket of each owner is full again.
    full_at: Mutex<BTreeMap<Owner, Instant>>,
}

impl Buckets {
    fn new(rate: f64, debt_max: Duration) -> Buckets {
        Buckets {
            rate,
            debt_max,
            full_at: Mutex::default(),
        }
    }

    /// Counts a write, and returns the owner's debt. The error is a debt that was too large before.
    fn count(&self, owner: Owner, bytes: usize) -> Result<Duration, Duration> {
        let (now, mut all) = (Instant::now(), self.full_at.lock());
        let debt = all.get(&owner).map_or(Duration::ZERO, |at| *at - now);
        if debt > self.debt_max {
            return Err(debt);
        }
        let debt = debt + Duration::from_secs_f64(bytes as f64 / self.rate);
        if all.insert(owner, now + debt).is_none() && all.len().is_multiple_of(OWNERS_KEPT) {
            all.retain(|_, at| *at > now);
        }
        Ok(debt)
    }
}

impl SendRate {
    pub(super) fn new(gauge: Arc<Gauge>) -> SendRate {
        let rate = gauge.limit as f64;
        let commands = (rate * COMMAND_RATE_FACTOR).max(COMMAND_RATE_MIN);
        SendRate {
            gauge,
            sends: Buckets::new(rate, BURST),
            commands: Buckets::new(commands, BURST + PAUSE_MAX),
        }
    }

    /// Counts a send of `bytes()` bytes. A single send may exceed the rate.
    ///
    /// # Errors
    ///
    /// Fails if the owner's earlier sends have used up its rate.
    pub fn admit(&self, owner: Owner, bytes: impl FnOnce() -> usize) -> Result<(), Exceeded> {
        self.admit_to(&self.sends, owner, bytes)
    }

    /// Counts the copy of a stored message that a small request causes.
    ///
    /// # Errors
    ///
    /// Fails if the owner is further ahead than the longest pause makes up for.
    pub fn admit_copy(&self, owner: Owner, bytes: impl FnOnce() -> usize) -> Result<(), Exceeded> {
        self.admit_to(&self.commands, owner, bytes)
    }

    /// Counts a write other than a send. Returns the time for which the owner's next request waits.
    pub fn pause_after(&self, owner: Owner, bytes: usize) -> Option<Duration> {
        if self.gauge.limit == u64::MAX || owner == Owner::Node {
            return None;
        }
        let (Ok(debt) | Err(debt)) = self.commands.count(owner, bytes);
        Some(debt.checked_sub(BURST)?.min(PAUSE_MAX))
    }

    /// Returns the time for which the owner's next request waits, and counts nothing.
    pub fn pause_of(&self, owner: Owner) -> Option<Duration> {
        self.pause_after(owner, 0)
    }

    /// Returns the longest pause that a write of `bytes` bytes may cause. A connection with small
    /// writes would otherwise wait for the owner's whole debt after each of them.
    pub fn share_of_pause(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 * PAUSED_CONNECTIONS / self.commands.rate)
    }

    fn admit_to(
        &self,
        buckets: &Buckets,
        owner: Owner,
        bytes: impl FnOnce() -> usize,
    ) -> Result<(), Exceeded> {
        if self.gauge.limit == u64::MAX {
            return Ok(());
        }
        let ahead = |debt: Duration| (debt.as_secs_f64() * buckets.rate) as u64;
        let counted = buckets.count(owner, bytes()).map(drop);
        counted.map_err(|debt| self.gauge.reject(owner, ahead(debt)))
    }
}
