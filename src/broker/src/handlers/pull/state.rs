//! The state of pull consumption that is not replicated.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::offset_commits::PullOffsets;
use super::reconnections::Reconnections;
use crate::handlers::clients::Clients;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::naming::Naming;
use crate::handlers::retention::Retention;

pub(crate) struct Pulls {
    context: Arc<Context>,
    pub(super) clients: Arc<Clients>,
    pub(super) naming: Arc<Naming>,
    pub(super) retention: Arc<Retention>,
    pub(super) offsets: Arc<PullOffsets>,
    pub(super) reconnections: Reconnections,
}

impl_feature!(Pulls);

impl Pulls {
    pub fn new(
        context: Arc<Context>,
        clients: Arc<Clients>,
        naming: Arc<Naming>,
        retention: Arc<Retention>,
    ) -> Self {
        Pulls {
            offsets: PullOffsets::new(context.routing.clone()),
            reconnections: Reconnections::new(),
            context,
            clients,
            naming,
            retention,
        }
    }

    /// Returns the number of rebalances that this node has forced since its start.
    pub fn forced_rebalances(&self) -> u64 {
        self.reconnections.forced.load(Ordering::Relaxed)
    }
}
