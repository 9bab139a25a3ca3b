//! The memory for the responses to forwarded reads.
//!
//! This node learns the size of a response only when it arrives, and must keep reading its link. If
//! the response does not fit, the node drops it, waits for that much memory, and asks again. A
//! repeated pop gets the messages of its earlier copy, but only within their invisible time.
//!
//! Estimates from this node's state make that rare. A pop reserves its estimate before its call.
//! While it waits at the leader it has no reservation, so the leader ends it instead of granting a
//! large response. It is then parked. A pull cancels its call if its estimate does not fit.

use std::sync::Arc;
use std::time::Duration;

use super::Pending;
use crate::api::{ClientResponse, Outcome};
use crate::cluster::request::Request;
use crate::cluster::router::state::Router;
use crate::limits::ResponseMemory;

/// The interval at which a forwarded pull estimates its response while other reads wait for memory.
const ESTIMATE_INTERVAL: Duration = Duration::from_millis(100);

impl<N: Send + Sync> Pending<N> {
    pub(super) fn memory(&mut self) -> Arc<ResponseMemory> {
        let create = || self.request.response_memory(&self.router.cluster.limits);
        self.memory.get_or_insert_with(create).clone()
    }

    /// Returns the leader's outcome if there is memory for its records.
    pub(super) fn keep(
        &mut self,
        mut outcome: Outcome,
        memory: &ResponseMemory,
    ) -> Option<Outcome> {
        if let Some(records) = outcome.as_mut().ok().and_then(ClientResponse::records_mut) {
            if !memory.try_grow(records.len()) {
                self.has_lost_copy = true;
                return None;
            }
            memory.attach(records, self.request.channel.as_ref());
        }
        Some(outcome)
    }

    /// Returns `None` if a pop must wait for memory.
    pub(super) async fn reserve_for_pop(&mut self) -> Option<()> {
        if !self.is_pop() {
            return Some(());
        }
        let bytes = estimate(&self.router, &self.request).await;
        self.memory().try_grow(bytes).then_some(())
    }

    /// Resolves when the response to a forwarded pull would not fit, by this node's state.
    pub(super) fn lacks_memory(&self, memory: &ResponseMemory) -> impl Future<Output = ()> {
        let (router, request) = (&self.router, &self.request);
        async move {
            loop {
                memory.shortage().await;
                if !memory.try_grow(estimate(router, request).await) {
                    return;
                }
                // The pull may keep waiting at the leader, if its filter rejects these messages.
                memory.shrink(0);
                tokio::time::sleep(ESTIMATE_INTERVAL).await;
            }
        }
    }
}

/// Returns the bytes of records that this node's state has for `request`.
async fn estimate<N>(router: &Router<N>, request: &Request) -> usize {
    let bytes = (router.observers.response_bytes)(&router.node, request).await;
    bytes.unwrap_or(0)
}
