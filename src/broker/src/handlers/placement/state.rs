//! The state of leader placement.

use std::sync::Arc;

use crate::handlers::context::{Context, impl_feature};
use crate::handlers::status::Reporting;

pub(crate) struct Placing {
    context: Arc<Context>,
    pub(super) status: Arc<Reporting>,
}

impl_feature!(Placing);

impl Placing {
    pub fn new(context: Arc<Context>, status: Arc<Reporting>) -> Self {
        Placing { context, status }
    }
}
