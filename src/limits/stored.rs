//! A quota for a part of the replicated state.
//!
//! The state does not record which client created an item. Each node therefore remembers the owner
//! that last grew each *name*, such as a consumer group. A recount reads the real usage of those
//! names from the state, which also returns the share of deleted items. Usage without a known
//! owner counts only against the limit. Between recounts, every admitted write counts as stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::quota::{Permit, Quota};
use super::resource::Exceeded;
use crate::api::Owner;

/// A recount is due when finished writes amount to this fraction of the limit.
const RECOUNT_DIVISOR: u64 = 50;

/// The owners of one part of the replicated state.
pub struct StoredQuota {
    quota: Arc<Quota>,
    state: Mutex<State>,
    due: Notify,
}

#[derive(Default)]
struct State {
    owners: BTreeMap<Arc<str>, Owner>,
    /// The total and the usage of each owner at the last recount.
    total: u64,
    counted: Vec<Permit>,
    /// The writes that have finished since the last recount, and their total amount.
    finished: Vec<Permit>,
    finished_amount: u64,
}

/// The growth that one write was admitted for. Hold it until the outcome of the write is known.
pub struct Charge {
    of: Arc<StoredQuota>,
    name: Arc<str>,
    owner: Owner,
    permit: Option<Permit>,
}

impl StoredQuota {
    pub(super) fn new(quota: Arc<Quota>) -> Arc<StoredQuota> {
        Arc::new(StoredQuota {
            quota,
            state: Mutex::default(),
            due: Notify::new(),
        })
    }

    /// Admits a write of `owner` that grows the usage of `name` by `amount`.
    ///
    /// # Errors
    ///
    /// Fails if the owner would exceed its share.
    pub fn charge(
        self: &Arc<Self>,
        owner: Owner,
        name: &str,
        amount: u64,
    ) -> Result<Charge, Exceeded> {
        let _no_recount = self.state.lock();
        Ok(Charge {
            permit: Some(self.quota.acquire(owner, amount)?),
            of: self.clone(),
            name: name.into(),
            owner,
        })
    }

    /// Resolves when so much has been written that the usage must be recounted early.
    pub async fn recount_due(&self) {
        self.due.notified().await;
    }

    /// Replaces the estimated usage with the `total` in the state and the `usage` of each name.
    /// Takes time in proportion to the number of names. Only one task may call this method.
    pub fn recount(&self, total: impl FnOnce() -> u64, usage: impl Fn(&str) -> u64) {
        // The finished writes are taken first, so that the state includes them.
        let finished = {
            let mut state = self.state.lock();
            state.finished_amount = 0;
            std::mem::take(&mut state.finished)
        };
        let total = total();
        let owners = match &*self.state.lock() {
            state if finished.is_empty() && total == state.total => return,
            state => state.owners.clone(),
        };
        let (mut held, mut unused) = (BTreeMap::<Owner, u64>::new(), Vec::new());
        for (name, owner) in owners {
            match usage(&name) {
                0 => unused.push(name),
                amount => *held.entry(owner).or_default() += amount,
            }
        }
        let unowned = total.saturating_sub(held.values().sum());
        *held.entry(Owner::Node).or_default() += unowned;

        let mut state = self.state.lock();
        for name in unused {
            state.owners.remove(&name);
        }
        // Charges take the same lock, so none is admitted while the usage is too low.
        drop(finished);
        state.counted.clear();
        let record = |(owner, amount)| self.quota.record(owner, amount);
        state.counted = held.into_iter().map(record).collect();
        state.total = total;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut state = self.of.state.lock();
        state.owners.insert(self.name.clone(), self.owner);
        state.finished_amount += self.permit.as_ref().map_or(0, Permit::amount);
        state.finished.extend(self.permit.take());
        if state.finished_amount > self.of.quota.gauge.limit / RECOUNT_DIVISOR {
            self.of.due.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{Gauge, Resource};

    #[test]
    fn an_owner_pays_for_what_is_stored_under_its_names() {
        let gauge = Arc::new(Gauge::new(Resource::QueueLocks, 100));
        let quota = StoredQuota::new(Quota::new(gauge.clone()));
        let [hog, other] = [1, 2].map(|host| Owner::of_address([10, 0, 0, host].into()));
        let in_progress = quota.charge(hog, "a", 80).unwrap();
        quota.recount(|| 0, |_| 0);
        assert!(
            quota.charge(hog, "b", 1).is_err(),
            "a write in progress counts"
        );

        drop(in_progress);
        quota.recount(|| 80, |name| if name == "a" { 80 } else { 0 });
        assert!(quota.charge(hog, "b", 1).is_err(), "stored items count");
        assert!(quota.charge(other, "c", 16).is_ok());

        quota.recount(|| 0, |_| 0);
        assert_eq!(gauge.used(), 0);
        assert!(quota.state.lock().owners.is_empty());
        assert!(quota.charge(hog, "b", 80).is_ok());
    }
}
