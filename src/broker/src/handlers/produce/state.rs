//! The state of the handlers that store messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::handlers::clients::Clients;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::pending::Pending;

pub(crate) struct Produce {
    context: Arc<Context>,
    pub(super) clients: Arc<Clients>,
    pub(super) pending: Arc<Pending>,
    /// The round-robin counter for sends that let the broker choose the queue.
    pub(super) round_robin: AtomicU32,
}

impl_feature!(Produce);

impl Produce {
    pub fn new(context: Arc<Context>, clients: Arc<Clients>, pending: Arc<Pending>) -> Self {
        Produce {
            round_robin: AtomicU32::new(0),
            context,
            clients,
            pending,
        }
    }

    /// Returns the next queue id below `queues`, in round-robin order.
    pub(super) fn next_queue(&self, queues: u32) -> i32 {
        let count = self.round_robin.fetch_add(1, Ordering::Relaxed);
        (count % queues.max(1)) as i32
    }
}
