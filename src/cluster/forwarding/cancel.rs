//! Cancellation of forwarded long polls.
//!
//! The forwarding node numbers each long poll. If it stops waiting for the response, it sends the
//! number in a second call. Calls arrive in order, so the cancellation never precedes its poll. A
//! lost cancellation needs no retry, because a node ends all calls of a broken connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumlog_raft::{Group, NodeId};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::wire::PeerRequest;
use crate::api::ClientRequest;

/// The forwarding node and its number of a long poll.
type Key = (NodeId, u64);

/// The numbering of this node's forwarded long polls, and the long polls that it serves for peers.
#[derive(Default)]
pub(in crate::cluster) struct Cancellations {
    next: AtomicU64,
    /// Dropping a sender cancels its long poll.
    served: Mutex<BTreeMap<Key, oneshot::Sender<()>>>,
}

/// The entry of a served long poll, which is removed when this value is dropped.
struct Registration<'a> {
    table: &'a Cancellations,
    key: Key,
    cancelled: oneshot::Receiver<()>,
}

impl Cancellations {
    /// Returns the number for a long poll that this node forwards.
    pub fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Resolves when the peer `from` cancels its long poll `number` after the first poll of this
    /// future.
    pub async fn cancelled(&self, from: NodeId, number: u64) {
        let (sender, cancelled) = oneshot::channel();
        let mut registration = Registration {
            table: self,
            key: (from, number),
            cancelled,
        };
        self.served.lock().insert(registration.key, sender);
        let _ = (&mut registration.cancelled).await;
    }

    /// Cancels a long poll of the peer `from`, if this node still serves it.
    pub fn cancel(&self, from: NodeId, number: u64) {
        self.served.lock().remove(&(from, number));
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.cancelled.close();
        // A restarted peer reuses numbers, so the entry may belong to a newer long poll.
        let mut served = self.table.served.lock();
        if served.get(&self.key).is_some_and(|it| it.is_closed()) {
            served.remove(&self.key);
        }
    }
}

/// Cancels a forwarded long poll when dropped, unless it was disarmed.
pub(super) struct CancelOnDrop<'a> {
    group: &'a Group,
    /// The node that serves the long poll, and the poll's number.
    poll: Option<Key>,
}

impl<'a> CancelOnDrop<'a> {
    pub fn new(group: &'a Group, node: NodeId, number: u64) -> CancelOnDrop<'a> {
        let poll = Some((node, number));
        CancelOnDrop { group, poll }
    }

    /// Consumes the guard without a cancellation.
    pub fn disarm(mut self) {
        self.poll = None;
    }
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        // Without a runtime the process is exiting, which closes the connection.
        let (Some((node, number)), Ok(runtime)) = (self.poll, Handle::try_current()) else {
            return;
        };
        let (group, call) = (self.group.clone(), PeerRequest::Cancel(number).encode());
        runtime.spawn(async move { group.call(node, call, ClientRequest::LONG_POLL_MAX).await });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_cancellation_ends_only_its_long_poll_and_no_entry_remains() {
        let table = Cancellations::default();
        let [mut stale, mut first, mut second] =
            [(1, 7), (1, 7), (2, 7)].map(|(from, number)| Box::pin(table.cancelled(from, number)));
        for poll in [&mut stale, &mut first, &mut second] {
            assert_eq!(poll.now_or_never(), None);
        }
        drop(stale);
        assert_eq!((&mut first).now_or_never(), None);
        table.cancel(1, 7);
        assert_eq!((&mut first).now_or_never(), Some(()));
        assert_eq!((&mut second).now_or_never(), None);
        drop(second);
        assert!(table.served.lock().is_empty());
    }
}
