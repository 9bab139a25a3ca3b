//! The state of leader placement.

use std::sync::Arc;

use crate::broker::context::{Context, impl_feature};

pub(crate) struct Placing {
    context: Arc<Context>,
}

impl_feature!(Placing);

impl Placing {
    pub fn new(context: Arc<Context>) -> Self {
        Placing { context }
    }
}
