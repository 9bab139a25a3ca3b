//! The state of POP consumption that is not replicated.

use std::sync::Arc;

use super::claims::PopClaims;
use super::rounds::Rounds;
use crate::handlers::clients::Clients;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::retention::Retention;

pub(crate) struct Pops {
    context: Arc<Context>,
    pub(super) clients: Arc<Clients>,
    pub(super) retention: Arc<Retention>,
    pub(super) claims: PopClaims,
    pub(super) rounds: Rounds,
}

impl_feature!(Pops);

impl Pops {
    pub fn new(context: Arc<Context>, clients: Arc<Clients>, retention: Arc<Retention>) -> Self {
        Pops {
            claims: PopClaims::default(),
            rounds: Rounds::default(),
            context,
            clients,
            retention,
        }
    }
}
