//! Limits on everything that a client can grow, and the fair share of each client.
//!
//! `docs/reference/limits.md` lists the limits. These are the mechanisms:
//!
//! - A [`Quota`] bounds a resource that a client holds for a time, such as connections.
//! - A [`StoredQuota`] bounds replicated state, such as topics.
//! - [`Buffers`] bounds the memory of the connections, and closes the largest holder.
//! - [`ResponseMemory`] makes reads wait, so that clients that read stay below that bound.
//! - The [`DecompressionPool`] bounds the threads and the memory for compressed bodies.
//! - [`Strangers`] bounds the connections that have not logged in, and the rate of failed logins.
//! - The [`Pacer`] bounds the time for which requests occupy a thread that also runs Raft.

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod allocator;
mod buffers;
mod decompression;
mod failures;
mod log_rate;
mod machine;
mod pacer;
mod quota;
mod resource;
mod responses;
mod send_rate;
mod stored;
mod strangers;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use self::allocator::limit_malloc_arenas;
pub use self::buffers::{Account, Buffers, LargeFramePermit, SEND_WAIT_MAX, WriteClass};
pub use self::decompression::{DecompressionPool, MeasuredBatch, Reservation};
pub use self::log_rate::LogRateLimit;
pub use self::machine::{default_limit, machine_memory_bytes};
pub use self::pacer::{Pacer, PendingPop, Priority, SendBudget, SendOrigin};
pub use self::quota::{Permit, Quota};
pub use self::resource::{Exceeded, Gauge, Resource};
pub use self::responses::{BACKLOG_BYTES, ResponseMemory, UNRESERVED_BYTES_MAX, holding};
pub use self::send_rate::SendRate;
pub use self::stored::{Charge, StoredQuota};
pub use self::strangers::{Admission, ClaimedIdentity, LoginAttempt, Strangers};

/// The configured value of each limit.
pub type LimitValues = BTreeMap<Resource, u64>;

/// The limits of one node or name server, with their current usage.
pub struct Limits {
    /// Open client connections and their logins.
    pub strangers: Arc<Strangers>,
    /// Bytes of incomplete frames, requests in progress and unwritten responses.
    pub buffers: Arc<Buffers>,
    /// Bytes of writes that wait for a leader or for replication.
    pub write_queue: Arc<Quota>,
    /// Reads that wait for the disk or for another node.
    pub queued_reads: Arc<Quota>,
    /// Bytes of long polls.
    pub long_polls: Arc<Quota>,
    /// Bytes of group memberships and subscriptions.
    pub registrations: Arc<Quota>,
    /// The rate at which each client may store messages.
    pub send_rate: SendRate,
    /// The time that requests take on the runtime's threads.
    pub pacer: Arc<Pacer>,
    /// The time of TLS handshakes. In `pacer`, requests would queue behind thousands of them.
    pub handshakes: Pacer,
    /// The time for cleaning up after clients that have disconnected.
    pub disconnects: Pacer,
    /// The threads and the memory for decompression.
    pub decompression: DecompressionPool,
    stored: BTreeMap<Resource, Arc<StoredQuota>>,
    quotas: BTreeMap<Resource, Arc<Quota>>,
}

impl Limits {
    /// Creates the limits. A resource without a value is unlimited.
    pub fn new(values: &LimitValues) -> Limits {
        let new_quota = |resource| {
            let limit = values.get(&resource).copied().unwrap_or(u64::MAX);
            (resource, Quota::new(Arc::new(Gauge::new(resource, limit))))
        };
        let quotas = BTreeMap::from(Resource::ALL.map(new_quota));
        let quota = |resource| quotas[&resource].clone();
        let stored = Resource::STORED.map(|part| (part, StoredQuota::new(quota(part))));
        Limits {
            strangers: Strangers::new(quota(Resource::Connections)),
            buffers: Buffers::new(quotas[&Resource::Buffers].gauge.clone()),
            write_queue: quota(Resource::WriteQueue),
            queued_reads: quota(Resource::QueuedReads),
            long_polls: quota(Resource::LongPolls),
            registrations: quota(Resource::Registrations),
            send_rate: SendRate::new(quotas[&Resource::SendRate].gauge.clone()),
            pacer: Arc::default(),
            handshakes: Pacer::default(),
            disconnects: Pacer::default(),
            decompression: DecompressionPool::default(),
            stored: stored.into(),
            quotas,
        }
    }

    /// Returns the quota of a part of the replicated state.
    ///
    /// # Panics
    ///
    /// Panics if `resource` is not in [`Resource::STORED`].
    pub fn stored(&self, resource: Resource) -> &Arc<StoredQuota> {
        &self.stored[&resource]
    }

    /// Returns the usage of a resource as a fraction of the usage at which its largest holder is
    /// rejected. A single client reaches 1 at 80 % of the limit. Scans all holders.
    pub fn fill(&self, resource: Resource) -> f64 {
        self.quotas[&resource].fill()
    }

    /// Iterates over the usage of all resources.
    pub fn gauges(&self) -> impl Iterator<Item = &Gauge> {
        self.quotas.values().map(|quota| &*quota.gauge)
    }
}
