//! A bounded resource with a fair share for each owner.
//!
//! An owner may hold at most [`SHARE_PER_FREE`] times the amount that is still free. This is the
//! dynamic threshold of Choudhury and Hahne for shared buffers. One owner alone can use 80 % of the
//! limit. As the resource runs out, the largest holder is rejected first, and a newcomer is not.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashMap;
use parking_lot::Mutex;
use quorumlog_api::Owner;

use super::resource::{Exceeded, Gauge};

const SHARE_PER_FREE: u64 = 4;

/// Returns whether an owner may hold `held` while all owners together hold `used`.
pub(super) fn is_within_share(held: u64, used: u64, limit: u64) -> bool {
    let free = limit.checked_sub(used);
    free.is_some_and(|free| held <= free.saturating_mul(SHARE_PER_FREE))
}

/// The holders of one resource.
pub struct Quota {
    pub(super) gauge: Arc<Gauge>,
    /// The amount of each owner that holds any. The gauge changes only under this lock.
    held: Mutex<HashMap<Owner, u64, foldhash::fast::RandomState>>,
}

/// An amount of a resource. Dropping the permit releases the amount.
pub struct Permit {
    quota: Arc<Quota>,
    owner: Owner,
    amount: u64,
}

impl Quota {
    pub(super) fn new(gauge: Arc<Gauge>) -> Arc<Quota> {
        let held = Mutex::default();
        Arc::new(Quota { gauge, held })
    }

    /// Takes `amount` for `owner`. Does not block.
    ///
    /// # Errors
    ///
    /// Fails if the owner would exceed its share.
    pub fn acquire(self: &Arc<Self>, owner: Owner, amount: u64) -> Result<Permit, Exceeded> {
        self.change(owner, 0, amount, true)?;
        Ok(self.permit(owner, amount))
    }

    /// Takes an amount that is in use already, even if it exceeds the owner's share.
    pub fn record(self: &Arc<Self>, owner: Owner, amount: u64) -> Permit {
        let _never_fails = self.change(owner, 0, amount, false);
        self.permit(owner, amount)
    }

    /// See [`Limits::fill`](super::Limits::fill).
    pub(super) fn fill(&self) -> f64 {
        let all = self.held.lock();
        let clients = all.iter().filter(|(owner, _)| **owner != Owner::Node);
        let largest = clients.map(|(_, held)| *held).max().unwrap_or(0);
        (self.gauge.used() + largest / SHARE_PER_FREE) as f64 / self.gauge.limit.max(1) as f64
    }

    pub(super) fn held(&self, owner: Owner) -> u64 {
        self.held.lock().get(&owner).copied().unwrap_or(0)
    }

    fn permit(self: &Arc<Self>, owner: Owner, amount: u64) -> Permit {
        Permit {
            quota: self.clone(),
            owner,
            amount,
        }
    }

    fn change(&self, owner: Owner, from: u64, to: u64, is_checked: bool) -> Result<(), Exceeded> {
        let mut all = self.held.lock();
        let before = all.get(&owner).copied().unwrap_or(0);
        assert!(from <= before, "{owner:?} returns {from} of {before}");
        let (held, used) = (before - from + to, self.gauge.used() - from + to);
        if is_checked && to > from && !is_within_share(held, used, self.gauge.limit) {
            drop(all);
            return Err(self.gauge.reject(owner, before));
        }
        self.gauge.used.store(used, Relaxed);
        match held {
            0 => all.remove(&owner),
            _ => all.insert(owner, held),
        };
        assert_eq!(all.is_empty(), used == 0, "{used} in use by {all:?}");
        Ok(())
    }
}

impl Permit {
    /// Returns the amount that the permit holds.
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Changes the amount that the permit holds.
    ///
    /// # Errors
    ///
    /// Fails if the amount grows and the owner would exceed its share.
    pub fn resize(&mut self, amount: u64) -> Result<(), Exceeded> {
        self.quota.change(self.owner, self.amount, amount, true)?;
        self.amount = amount;
        Ok(())
    }

    /// Releases a part of the amount.
    pub fn release(&mut self, amount: u64) {
        let _never_fails = self.resize(self.amount.saturating_sub(amount));
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release(self.amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Resource;

    #[test]
    fn each_owner_leaves_a_fifth_of_the_rest_to_later_owners() {
        let quota = Quota::new(Arc::new(Gauge::new(Resource::Connections, 1000)));
        let take_all = |host: u8| {
            let owner = Owner::of_address([10, 0, 0, host].into());
            Vec::from_iter(std::iter::from_fn(|| quota.acquire(owner, 1).ok()))
        };
        let mut permits = [1, 2, 3].map(take_all);
        assert_eq!(permits.each_ref().map(Vec::len), [800, 160, 32]);
        assert!(take_all(1).is_empty());

        let error = permits[0][0].resize(2).unwrap_err().to_string();
        assert!(error.contains("maxClientConnections=1000"), "{error}");
        drop(permits);
        assert_eq!((quota.gauge.used(), quota.gauge.rejections()), (0, 5));
        assert!(quota.held.lock().is_empty());
    }
}
