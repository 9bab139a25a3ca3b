//! The state of pull consumption that is not replicated.

use std::sync::Arc;

use super::offset_commits::PullOffsets;
use super::reconnections::Reconnections;
use crate::handlers::clients::Clients;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::naming::Naming;

pub(crate) struct Pulls {
    context: Arc<Context>,
    pub(super) clients: Arc<Clients>,
    pub(super) naming: Arc<Naming>,
    pub(super) offsets: Arc<PullOffsets>,
    pub(super) reconnections: Reconnections,
}

impl_feature!(Pulls);

impl Pulls {
    pub fn new(context: Arc<Context>, clients: Arc<Clients>, naming: Arc<Naming>) -> Self {
        Pulls {
            offsets: PullOffsets::new(context.cluster.clone()),
            reconnections: Reconnections::new(),
            context,
            clients,
            naming,
        }
    }
}
