//! The state of the admin handlers: the features that they query or control.

use std::sync::Arc;

use crate::handlers::clients::Clients;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::pending::Pending;
use crate::handlers::retention::Retention;

pub(crate) struct Admin {
    pub(super) context: Arc<Context>,
    pub(super) clients: Arc<Clients>,
    pub(super) pending: Arc<Pending>,
    pub(super) retention: Arc<Retention>,
    /// Held while the statistics of all groups are in memory, where they take tens of MiB.
    pub(super) listing_all_groups: tokio::sync::Mutex<()>,
}

impl_feature!(Admin);

impl Admin {
    pub fn new(
        context: Arc<Context>,
        clients: Arc<Clients>,
        pending: Arc<Pending>,
        retention: Arc<Retention>,
    ) -> Self {
        Admin {
            context,
            clients,
            pending,
            retention,
            listing_all_groups: Default::default(),
        }
    }
}
