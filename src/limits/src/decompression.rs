//! The pool in which a node decompresses message bodies.
//!
//! A small body can expand a thousandfold, and its size is unknown until it has been decompressed.
//! The first pass therefore keeps only [`UNRESERVED_BYTES_MAX`] bytes, and measures the rest.
//! Larger results need a [`Reservation`] and a second pass.
//!
//! One owner can hold half of the threads and half of the memory, so it cannot delay another owner.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorumlog_api::Owner;
use quorumlog_protocol::frame::FRAME_BYTES_MAX;
use quorumlog_protocol::message::{DecompressError, decompress_into, thread_time};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::pacer::Pacer;

/// The number of owners that the pool serves at a time.
const SHARES: usize = 2;
/// The decompressed bytes of a batch, which are also the share of one owner.
const BATCH_BYTES_MAX: usize = FRAME_BYTES_MAX;
/// The processor time after which a batch takes no further body.
const BATCH_TIME_MAX: Duration = Duration::from_millis(500);
/// The bytes that a thread may produce without a reservation.
const UNRESERVED_BYTES_MAX: usize = 1024 * 1024;

/// The threads and the memory for decompression.
pub struct DecompressionPool {
    total: Capacity,
    shares: Mutex<BTreeMap<Owner, Weak<Capacity>>>,
}

struct Capacity {
    threads: Semaphore,
    bytes: Arc<Semaphore>,
}

impl Capacity {
    fn of(shares: usize) -> Capacity {
        Capacity {
            threads: Semaphore::new(shares),
            bytes: Arc::new(Semaphore::new(shares * BATCH_BYTES_MAX)),
        }
    }
}

/// Memory for decompressed bodies. Other batches wait for it, so the holder must drop it within a
/// time that no client controls.
pub struct Reservation {
    _permits: [Option<OwnedSemaphorePermit>; 2],
    _share: Arc<Capacity>,
}

impl Default for DecompressionPool {
    fn default() -> DecompressionPool {
        DecompressionPool {
            total: Capacity::of(SHARES),
            shares: Mutex::default(),
        }
    }
}

impl DecompressionPool {
    /// Waits for a thread, and runs `work` outside the runtime. Only the wait can be cancelled.
    pub async fn run<T>(&self, owner: Owner, work: impl FnOnce() -> T) -> T {
        let share = self.share(owner);
        let _own = share.threads.acquire().await;
        let _thread = self.total.threads.acquire().await;
        Pacer::unblocking(work)
    }

    /// Waits for the memory that a batch needs. Returns `None` if it needs no second pass.
    pub async fn reserve(&self, owner: Owner, batch: &MeasuredBatch) -> Option<Reservation> {
        if batch.bytes <= UNRESERVED_BYTES_MAX {
            return None;
        }
        let share = self.share(owner);
        let take = |from: &Capacity| from.bytes.clone().acquire_many_owned(batch.bytes as u32);
        Some(Reservation {
            _permits: [take(&share).await.ok(), take(&self.total).await.ok()],
            _share: share,
        })
    }

    fn share(&self, owner: Owner) -> Arc<Capacity> {
        let mut shares = self.shares.lock();
        shares
            .get(&owner)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                shares.retain(|_, share| share.strong_count() > 0);
                let share = Arc::new(Capacity::of(1));
                shares.insert(owner, Arc::downgrade(&share));
                share
            })
    }
}

/// The result of the first pass over some compressed bodies.
pub struct MeasuredBatch {
    bodies: Vec<Result<Measured, DecompressError>>,
    body_bytes_max: usize,
    bytes: usize,
}

struct Measured {
    compressed: Bytes,
    bytes: usize,
    /// The whole body, unless the batch needs a second pass.
    plain: Option<Bytes>,
}

impl MeasuredBatch {
    /// Measures the leading bodies that fit into one batch, at least the first body. Must run in
    /// the pool.
    pub fn of(bodies: Vec<Bytes>, body_bytes_max: usize) -> MeasuredBatch {
        let (begun, body_bytes_max) = (thread_time(), body_bytes_max.min(BATCH_BYTES_MAX));
        let mut batch = MeasuredBatch {
            bodies: Vec::new(),
            body_bytes_max,
            bytes: 0,
        };
        for compressed in bodies {
            let body = batch.measure(compressed);
            let bytes = batch.bytes + body.as_ref().map_or(0, |body| body.bytes);
            if bytes > BATCH_BYTES_MAX {
                break;
            }
            batch.bytes = bytes;
            batch.bodies.push(body);
            if thread_time() > begun + BATCH_TIME_MAX {
                break;
            }
        }
        // A batch holds no memory while it waits for its reservation.
        if batch.bytes > UNRESERVED_BYTES_MAX {
            batch
                .bodies
                .iter_mut()
                .flatten()
                .for_each(|body| body.plain = None);
        }
        batch
    }

    fn measure(&self, compressed: Bytes) -> Result<Measured, DecompressError> {
        let (mut kept, kept_max) = (Vec::new(), UNRESERVED_BYTES_MAX.saturating_sub(self.bytes));
        let bytes = decompress_into(&compressed, self.body_bytes_max, &mut kept, kept_max)?;
        let plain = (kept.len() == bytes).then(|| kept.into_boxed_slice().into());
        Ok(Measured {
            compressed,
            bytes,
            plain,
        })
    }

    /// Returns the size of the decompressed bodies.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the decompressed bodies. Must run in the pool if the batch has a reservation.
    pub fn finish(self) -> Vec<Result<Bytes, DecompressError>> {
        let finish = |body: Measured| {
            if let Some(plain) = body.plain {
                return Ok(plain);
            }
            let mut plain = Vec::with_capacity(body.bytes);
            decompress_into(
                &body.compressed,
                self.body_bytes_max,
                &mut plain,
                body.bytes,
            )?;
            Ok(plain.into())
        };
        self.bodies.into_iter().map(|body| finish(body?)).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn one_owner_reserves_at_most_half_of_the_memory() {
        let pool = DecompressionPool::default();
        let batch = MeasuredBatch {
            bytes: BATCH_BYTES_MAX,
            ..MeasuredBatch::of(Vec::new(), 0)
        };
        let owner = |host| Owner::of_address([10, 0, 0, host].into());
        let reserve = |host| pool.reserve(owner(host), &batch).now_or_never();
        let held = [1, 1, 2, 3].map(reserve);
        assert_eq!(
            held.each_ref().map(Option::is_some),
            [true, false, true, false]
        );
        drop(held);
        assert!(reserve(3).is_some());
        assert_eq!(pool.shares.lock().len(), 1);
    }
}
