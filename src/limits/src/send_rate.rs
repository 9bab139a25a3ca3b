//! A token bucket for each owner, which limits its share of the disk and of replication.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::Owner;
use tokio::time::Instant;

use super::resource::{Exceeded, Gauge};

/// An owner may send this far ahead of its rate.
const BURST: Duration = Duration::from_secs(1);
/// The number of owners from which the entries of full buckets are removed.
const OWNERS_KEPT: usize = 1024;

/// The rate at which each owner may store messages.
pub struct SendRate {
    gauge: Arc<Gauge>,
    /// The time at which the bucket of each owner is full again.
    full_at: Mutex<BTreeMap<Owner, Instant>>,
}

impl SendRate {
    pub(super) fn new(gauge: Arc<Gauge>) -> SendRate {
        let full_at = Mutex::default();
        SendRate { gauge, full_at }
    }

    /// Counts a write of `bytes()` bytes. A single write may exceed the rate.
    ///
    /// # Errors
    ///
    /// Fails if the owner's earlier writes have used up its rate.
    pub fn admit(&self, owner: Owner, bytes: impl FnOnce() -> usize) -> Result<(), Exceeded> {
        if self.gauge.limit == u64::MAX {
            return Ok(());
        }
        let (now, rate) = (Instant::now(), self.gauge.limit as f64);
        let mut all = self.full_at.lock();
        let full_at = all.get(&owner).map_or(now, |at| now.max(*at));
        if full_at - now > BURST {
            let ahead = (full_at - now).as_secs_f64() * rate;
            return Err(self.gauge.reject(owner, ahead as u64));
        }
        let cost = Duration::from_secs_f64(bytes() as f64 / rate);
        if all.insert(owner, full_at + cost).is_none() && all.len().is_multiple_of(OWNERS_KEPT) {
            all.retain(|_, at| *at > now);
        }
        Ok(())
    }
}
