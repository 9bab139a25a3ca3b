//! A quota for a part of the replicated state.
//!
//! The state does not record which client created an item. Each node therefore estimates the part
//! of each owner in each *name*, such as a consumer group. A recount reads the real usage of those
//! names from the state. Growth belongs to the owners that have written since the last recount, and
//! a decrease to all owners of the name. Usage without a known owner counts only against the limit.
//! Between recounts, every admitted write counts as stored.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_api::Owner;
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::quota::{Permit, Quota, is_within_share};
use super::resource::Exceeded;

/// A recount is due when finished writes amount to this fraction of the limit.
const RECOUNT_DIVISOR: u64 = 50;

/// An amount for each owner.
type Parts = SmallVec<(Owner, u64), 1>;

fn add(parts: &mut Parts, owner: Owner, amount: u64) {
    match parts.iter_mut().find(|(known, _)| *known == owner) {
        Some((_, held)) => *held += amount,
        None => parts.push((owner, amount)),
    }
}

/// Returns `parts`, reduced in proportion so that their sum is at most `most`.
fn at_most(parts: &Parts, most: u64) -> Parts {
    let sum: u64 = parts.iter().map(|(_, amount)| amount).sum();
    let scale =
        |amount: u64| u128::from(amount) * u128::from(most.min(sum)) / u128::from(sum.max(1));
    let scaled = parts
        .iter()
        .map(|(owner, amount)| (*owner, scale(*amount) as u64));
    scaled.filter(|(_, amount)| *amount > 0).collect()
}

/// Divides the `usage` of a name among its previous owners and its recent writers.
fn attribute(previous: &Parts, written: &Parts, usage: u64) -> Parts {
    let mut parts = at_most(previous, usage);
    let growth = usage - parts.iter().map(|(_, amount)| amount).sum::<u64>();
    for (owner, amount) in at_most(written, growth) {
        add(&mut parts, owner, amount);
    }
    parts
}

/// The owners of one part of the replicated state.
pub struct StoredQuota {
    quota: Arc<Quota>,
    state: Mutex<State>,
    due: Notify,
}

#[derive(Default)]
struct State {
    /// The parts of the owners at the last recount, and their writes since then, by name.
    owners: BTreeMap<Arc<str>, Parts>,
    written: BTreeMap<Arc<str>, Parts>,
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

    /// Like [`StoredQuota::charge`], for a write whose client is unknown. No share applies, because
    /// a new leader knows no owner of the whole usage.
    ///
    /// # Errors
    ///
    /// Fails if the usage would exceed the limit.
    pub fn charge_unowned(self: &Arc<Self>, name: &str, amount: u64) -> Result<Charge, Exceeded> {
        let _no_recount = self.state.lock();
        let gauge = &self.quota.gauge;
        if gauge.used() + amount > gauge.limit {
            return Err(gauge.reject(Owner::Node, 0));
        }
        Ok(Charge {
            permit: Some(self.quota.record(Owner::Node, amount)),
            of: self.clone(),
            name: name.into(),
            owner: Owner::Node,
        })
    }

    /// Checks that [`StoredQuota::charge`] would admit a write.
    ///
    /// # Errors
    ///
    /// Fails if the owner would exceed its share.
    pub fn check(&self, owner: Owner, amount: u64) -> Result<(), Exceeded> {
        let _no_recount = self.state.lock();
        self.quota.acquire(owner, amount).map(drop)
    }

    /// Returns whether `amount` would be admitted even for an owner of the whole usage.
    pub fn admits_any_owner(&self, amount: u64) -> bool {
        let _no_recount = self.state.lock();
        let used = self.quota.gauge.used() + amount;
        is_within_share(used, used, self.quota.gauge.limit)
    }

    /// Returns the usage that may belong to `owner`: its own, and that without a known owner.
    pub fn held_at_most(&self, owner: Owner) -> u64 {
        let _no_recount = self.state.lock();
        self.quota.held(owner) + self.quota.held(Owner::Node)
    }

    /// Resolves when so much has been written that the usage must be recounted early.
    pub async fn recount_due(&self) {
        self.due.notified().await;
    }

    /// Replaces the estimated usage with the `total` in the state and the `usage` of each name.
    /// Takes time in proportion to the number of names. Only one task may call this method.
    pub fn recount(&self, total: impl FnOnce() -> u64, usage: impl Fn(&str) -> u64) {
        // The finished writes are taken first, so that the state includes them.
        let (finished, written) = {
            let mut state = self.state.lock();
            state.finished_amount = 0;
            (take(&mut state.finished), take(&mut state.written))
        };
        let total = total();
        let mut owners = match &mut *self.state.lock() {
            state if finished.is_empty() && total == state.total => return,
            state => take(&mut state.owners),
        };
        for name in written.keys() {
            owners.entry(name.clone()).or_default();
        }
        let (mut held, none) = (BTreeMap::<Owner, u64>::new(), Parts::new());
        owners.retain(|name, parts| {
            *parts = attribute(parts, written.get(name).unwrap_or(&none), usage(name));
            parts
                .iter()
                .for_each(|(owner, amount)| *held.entry(*owner).or_default() += amount);
            !parts.is_empty()
        });
        let unowned = total.saturating_sub(held.values().sum());
        *held.entry(Owner::Node).or_default() += unowned;
        let mut state = self.state.lock();
        state.owners = owners;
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
        let amount = self.permit.as_ref().map_or(0, Permit::amount);
        add(
            state.written.entry(self.name.clone()).or_default(),
            self.owner,
            amount,
        );
        state.finished_amount += amount;
        state.finished.extend(self.permit.take());
        if state.finished_amount > self.of.quota.gauge.limit / RECOUNT_DIVISOR {
            self.of.due.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Gauge, Resource};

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

    #[test]
    fn a_writer_does_not_inherit_the_usage_of_a_name() {
        let [a, b] = [1, 2].map(|host| Owner::of_address([10, 0, 0, host].into()));
        for (previous, written, usage, expected) in [
            (vec![(a, 800)], vec![(b, 1)], 801, vec![(a, 800), (b, 1)]),
            (vec![(a, 800)], vec![(b, 5000)], 800, vec![(a, 800)]),
            (vec![(a, 60), (b, 20)], vec![], 40, vec![(a, 30), (b, 10)]),
            (vec![], vec![(b, 1)], 500, vec![(b, 1)]),
        ] {
            assert_eq!(
                attribute(&previous.into(), &written.into(), usage).to_vec(),
                expected
            );
        }
    }
}
