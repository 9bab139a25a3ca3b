//! The state of status reporting.

use std::sync::Arc;

use crate::broker::context::{Context, impl_feature};

pub(crate) struct Reporting {
    context: Arc<Context>,
    /// Locked while a runtime info request reads message ages, so a hung disk blocks at most one
    /// thread.
    pub(super) age_read_lock: Arc<tokio::sync::Mutex<()>>,
}

impl_feature!(Reporting);

impl Reporting {
    pub fn new(context: Arc<Context>) -> Self {
        Reporting {
            age_read_lock: Arc::default(),
            context,
        }
    }
}
