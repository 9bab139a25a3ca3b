//! The state of pending messages that is not replicated.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use crate::handlers::clients::Clients;
use crate::handlers::context::{Context, impl_feature};

pub(crate) struct Pending {
    context: Arc<Context>,
    pub(super) clients: Arc<Clients>,
    /// The limit that the disk sets for the size of all pending messages, in bytes. Each retention
    /// round updates it.
    pub(super) disk_limit: AtomicU64,
    /// The size in bytes of the pending messages that are admitted but not applied yet.
    pub(super) in_flight: Arc<AtomicU64>,
    /// The size in bytes of the due messages that all drains have in flight.
    pub(super) draining_bytes: AtomicUsize,
}

impl_feature!(Pending);

impl Pending {
    pub fn new(context: Arc<Context>, clients: Arc<Clients>) -> Self {
        Pending {
            disk_limit: AtomicU64::new(u64::MAX),
            in_flight: Arc::default(),
            draining_bytes: AtomicUsize::new(0),
            context,
            clients,
        }
    }
}
