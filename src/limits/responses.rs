//! Flow control for the records of pulls and pops: a read reserves their memory before it builds
//! them, and waits if there is none.
//!
//! The reservation lasts until the client has read the response, or should have. The bytes then
//! count only against `maxClientBufferBytes`, where a client that does not read loses its
//! connection. A read passes the pool of its address first, so the addresses take turns in the pool
//! of the node. It holds no memory while it waits for a message or for more memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_all;
use parking_lot::Mutex;
use quorumlog_raft::tasks::detach;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use crate::api::ClientChannel;

/// A response of up to this many bytes needs about as much memory as its long poll did.
const UNRESERVED_BYTES_MAX: usize = 4 * 1024;
/// Responses of up to this many bytes have their own queue, and a quarter as much memory. This is
/// the default limit of a pull or a pop, which only a single large message exceeds.
const SMALL_RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// The most bytes that a leader grants to a forwarded pop that has waited without a reservation.
pub const WAITING_POP_BYTES_MAX: usize = 64 * 1024;
/// The time in which a client must read any response.
pub const READ_GRACE: Duration = Duration::from_secs(2);
/// The client gets one more second for each such number of bytes that its connection has reserved.
const READ_BYTES_PER_SECOND: f64 = 2.0 * 1024.0 * 1024.0;

/// The memory for the responses of a node, of one address, or of one peer.
pub(super) struct Pool {
    /// The size in bytes and the free bytes, for small and for large responses.
    parts: [(usize, Arc<Semaphore>); 2],
    waiters: AtomicUsize,
    exhausted: Notify,
}

fn is_large(bytes: usize) -> bool {
    bytes > SMALL_RESPONSE_BYTES_MAX
}

impl Pool {
    pub fn new(large_bytes: usize) -> Arc<Pool> {
        let part = |bytes: usize| (bytes, Arc::new(Semaphore::new(bytes)));
        Arc::new(Pool {
            parts: [large_bytes / 4, large_bytes].map(part),
            waiters: AtomicUsize::new(0),
            exhausted: Notify::new(),
        })
    }

    /// A response that exceeds its part takes all of it.
    fn part_for(&self, bytes: usize) -> (Arc<Semaphore>, u32) {
        let (size, free) = &self.parts[usize::from(is_large(bytes))];
        (free.clone(), bytes.min(*size) as u32)
    }

    fn try_take(&self, bytes: usize, held: usize) -> Option<OwnedSemaphorePermit> {
        let (free, amount) = self.part_for(bytes);
        free.try_acquire_many_owned(amount.saturating_sub(held as u32))
            .ok()
    }

    async fn take(&self, bytes: usize) -> OwnedSemaphorePermit {
        if let Some(permit) = self.try_take(bytes, 0) {
            return permit;
        }
        self.waiters.fetch_add(1, SeqCst);
        let _waits = scopeguard::guard((), |()| _ = self.waiters.fetch_sub(1, SeqCst));
        self.exhausted.notify_waiters();
        let (free, amount) = self.part_for(bytes);
        let permit = free.acquire_many_owned(amount).await;
        permit.expect("the semaphore stays open")
    }

    async fn shortage(&self) {
        let exhausted = self.exhausted.notified();
        if self.waiters.load(SeqCst) == 0 {
            exhausted.await;
        }
    }
}

/// The pools of one connection. Without pools, nothing is limited.
#[derive(Default)]
pub(super) struct Recipient {
    pub pools: Vec<Arc<Pool>>,
    /// The bytes of the responses that the client still has time to read.
    pub reserved: AtomicUsize,
}

/// The memory for the records of one response. The thread of a disk read shares it.
#[derive(Default)]
pub struct ResponseMemory {
    recipient: Arc<Recipient>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    bytes: usize,
    permits: Vec<OwnedSemaphorePermit>,
    /// The bytes that were not available at the last attempt.
    lacking: Option<usize>,
}

impl ResponseMemory {
    pub(super) fn new(recipient: Arc<Recipient>) -> ResponseMemory {
        ResponseMemory {
            recipient,
            state: Mutex::default(),
        }
    }

    /// Returns the reserved bytes.
    pub fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Returns whether the read must call [`ResponseMemory::wait`], and then begin again.
    pub fn is_lacking(&self) -> bool {
        self.state.lock().lacking.is_some()
    }

    /// Grows the reservation to `bytes` in total if that needs no wait, and returns whether it did.
    pub fn try_grow(&self, bytes: usize) -> bool {
        let mut state = self.state.lock();
        if bytes <= state.bytes.max(UNRESERVED_BYTES_MAX) {
            return true;
        }
        let is_same_part = is_large(bytes) == is_large(state.bytes);
        let held = if is_same_part { state.bytes } else { 0 };
        let pools = self.recipient.pools.iter();
        let taken: Option<Vec<_>> = pools.map(|pool| pool.try_take(bytes, held)).collect();
        let Some(mut permits) = taken else {
            state.lacking = Some(bytes);
            return false;
        };
        for (permit, earlier) in permits.iter_mut().zip(state.permits.drain(..)) {
            if Arc::ptr_eq(permit.semaphore(), earlier.semaphore()) {
                permit.merge(earlier);
            }
        }
        *state = State {
            bytes,
            permits,
            lacking: None,
        };
        true
    }

    /// Begins another attempt with the same reservation.
    pub fn clear_lack(&self) {
        self.state.lock().lacking = None;
    }

    /// Releases the memory beyond `bytes`, and clears any lack.
    pub fn shrink(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.lacking = None;
        state.bytes = state.bytes.min(bytes);
        for permit in &mut state.permits {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }

    /// Releases the reservation, and waits for the bytes that were lacking. Reads are served in
    /// order, but only while their `client` reads its earlier responses.
    pub async fn wait(&self, client: Option<&dyn ClientChannel>) {
        let bytes = std::mem::take(&mut *self.state.lock()).lacking.unwrap_or(0);
        loop {
            if let Some(client) = client {
                client.drained().await;
            }
            let mut permits = Vec::new();
            for pool in &self.recipient.pools {
                permits.push(pool.take(bytes).await);
            }
            if !client.is_some_and(ClientChannel::is_backlogged) {
                *self.state.lock() = State {
                    bytes,
                    permits,
                    lacking: None,
                };
                return;
            }
        }
    }

    /// Resolves when another read waits for memory of the same pools.
    pub async fn shortage(&self) {
        let pools = &self.recipient.pools;
        if pools.is_empty() {
            return std::future::pending().await;
        }
        select_all(pools.iter().map(|pool| Box::pin(pool.shortage()))).await;
    }

    /// Passes the reservation on to `records`, until they are dropped and written to `client`.
    pub fn attach(&self, records: &mut Bytes, client: Option<&Arc<dyn ClientChannel>>) {
        self.shrink(records.len());
        let State { bytes, permits, .. } = std::mem::take(&mut *self.state.lock());
        if bytes > UNRESERVED_BYTES_MAX {
            let plain = std::mem::take(records);
            *records = match client {
                Some(client) => holding(plain, self.lend(bytes, permits, client.clone())),
                None => holding(plain, permits),
            };
        }
    }

    #[expect(clippy::disallowed_methods, reason = "ends with one timer")]
    fn lend(
        &self,
        bytes: usize,
        permits: Vec<OwnedSemaphorePermit>,
        client: Arc<dyn ClientChannel>,
    ) -> oneshot::Sender<()> {
        let recipient = self.recipient.clone();
        let unread = recipient.reserved.fetch_add(bytes, SeqCst) + bytes;
        let time = READ_GRACE + Duration::from_secs_f64(unread as f64 / READ_BYTES_PER_SECOND);
        let (in_use, dropped) = oneshot::channel();
        let written = async move {
            let _ = dropped.await;
            client.copies_written().await;
        };
        detach(async move {
            let _ = timeout(time, written).await;
            recipient.reserved.fetch_sub(bytes, SeqCst);
            drop(permits);
        });
        in_use
    }
}

struct Holding<T>(Bytes, T);

impl<T> AsRef<[u8]> for Holding<T> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Returns the same bytes, which keep `guard` until their last reference is dropped.
pub fn holding(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Holding(bytes, guard))
}
