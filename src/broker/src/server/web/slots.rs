//! Bounds the connections of the HTTP port.
//!
//! A connection is a stranger until it has sent a request and, with authentication, has logged in.
//! Strangers and admitted connections have separate limits, so a stranger never closes a connection
//! that is being served. At a limit, the address that has most loses its oldest connection.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_api::Owner;
use tokio::sync::Notify;

const STRANGERS_MAX: usize = 256;
const ADMITTED_MAX: usize = 64;

/// The open connections.
#[derive(Default)]
pub(super) struct Slots {
    strangers: Mutex<Pool>,
    admitted: Mutex<Pool>,
}

/// Connections, oldest first.
#[derive(Default)]
struct Pool(Vec<Arc<Entry>>);

struct Entry {
    owner: Owner,
    evicted: Notify,
}

/// The place of one connection. Dropping the slot frees it.
pub(super) struct Slot {
    slots: Arc<Slots>,
    entry: Arc<Entry>,
}

impl Pool {
    fn insert(&mut self, entry: &Arc<Entry>, max: usize) {
        self.0.push(entry.clone());
        if self.0.len() <= max {
            return;
        }
        let mut counts = BTreeMap::<Owner, usize>::new();
        for entry in &self.0 {
            *counts.entry(entry.owner).or_default() += 1;
        }
        let most = counts.values().max();
        if let Some(at) = self
            .0
            .iter()
            .position(|entry| counts.get(&entry.owner) == most)
        {
            self.0.remove(at).evicted.notify_one();
        }
    }

    fn remove(&mut self, entry: &Arc<Entry>) {
        self.0.retain(|other| !Arc::ptr_eq(other, entry));
    }
}

impl Slots {
    /// Adds a stranger. May evict another stranger.
    pub fn take(self: &Arc<Self>, ip: IpAddr) -> Slot {
        let entry = Arc::new(Entry {
            owner: Owner::of_address(ip),
            evicted: Notify::new(),
        });
        self.strangers.lock().insert(&entry, STRANGERS_MAX);
        Slot {
            slots: self.clone(),
            entry,
        }
    }
}

impl Slot {
    /// Moves the connection to the admitted ones. May evict one of those.
    pub fn admit(&self) {
        self.slots.strangers.lock().remove(&self.entry);
        self.slots.admitted.lock().insert(&self.entry, ADMITTED_MAX);
    }

    /// Resolves when the connection must be closed.
    pub async fn evicted(&self) {
        self.entry.evicted.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.strangers.lock().remove(&self.entry);
        self.slots.admitted.lock().remove(&self.entry);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_flood_evicts_only_connections_of_its_own_address_and_kind() {
        let slots = Arc::new(Slots::default());
        let take = |host| slots.take([10, 0, 0, host].into());
        let is_open = |slot: &Slot| slot.evicted().now_or_never().is_none();
        let (other, neighbour) = (take(1), take(2));
        neighbour.admit();
        let mut flood: Vec<_> = (0..1000).map(|_| take(2)).collect();
        flood.retain(is_open);
        assert!(is_open(&other) && is_open(&neighbour));
        assert_eq!(flood.len(), STRANGERS_MAX - 1);

        other.admit();
        flood.iter().for_each(Slot::admit);
        flood.retain(is_open);
        assert!(is_open(&other));
        assert_eq!(flood.len(), ADMITTED_MAX - 1);
    }
}
