//! The memory for the responses to forwarded reads.
//!
//! This node learns the size of a response only when it arrives, and must keep reading its link. It
//! therefore reserves an estimate from its own copy of the queues before each call.
//!
//! A poll that waits at the leader has no reservation, because idle polls would fill the window of
//! their connection. The leader ends such a poll instead of building a large response, and this
//! node asks again with a reservation.
//!
//! The estimate is too low only if this node lags. A response that then does not fit is dropped and
//! requested again. A repeated pop gets the same messages only within their invisible time, so the
//! response to a pop may overdraw the memory first.

use std::time::Duration;

use quorumlog_api::{ClientResponse, Failure, Outcome, RequestKind};
use quorumlog_limits::ResponseMemory;
use tokio::time::{Instant, timeout};

use super::PendingRead;
use crate::routing::router::state::PollClaim;

/// A slow disk at this node delays a forwarded read by at most this time.
const ESTIMATE_WITHIN: Duration = Duration::from_millis(200);
/// The estimate without this node's state: the byte limit of a forwarded pull or pop.
const ASSUMED_BYTES: usize = 256 * 1024;

impl<N: Send + Sync> PendingRead<N> {
    /// Returns the bytes of records that the leader's next response is expected to have.
    pub(super) async fn expected_bytes(&mut self) -> usize {
        if let Some(bytes) = self.dropped_bytes.take() {
            return bytes;
        }
        let router = &self.router;
        let estimate = (router.observers.response_bytes)(&router.node, &self.request);
        let estimate = timeout(ESTIMATE_WITHIN, estimate).await;
        estimate.map_or(ASSUMED_BYTES, |bytes| bytes.unwrap_or(0))
    }

    /// Like [`PendingRead::expected_bytes`], for the messages that the leader has just deferred.
    pub(super) async fn deferred_bytes(&mut self) -> usize {
        match self.router.routing.catches_up().await {
            true => self.expected_bytes().await,
            false => ASSUMED_BYTES,
        }
    }

    /// Reserves `bytes` for the leader's response. A wait gives up the `claim`, because another
    /// member of the consumer group may have the memory.
    pub(super) async fn reserve(
        &mut self,
        bytes: usize,
        claim: &mut PollClaim<'_>,
    ) -> Result<ResponseMemory, Failure> {
        // The messages of a pop are invisible to the other members, also while they are unread.
        if self.request.body.kind() == RequestKind::Pop && self.request.is_backlogged() {
            *claim = None;
            self.request.wait_for_client().await?;
            self.request.resume(Instant::now());
        }
        let limits = &self.router.routing.limits;
        let mut memory = self.request.response_memory(limits);
        if !memory.try_grow(bytes) {
            *claim = None;
            self.request.wait_for(&mut memory, bytes).await?;
            self.request.resume(Instant::now());
        }
        Ok(memory)
    }

    /// Returns the leader's outcome, unless there is no memory for its records.
    pub(super) fn keep(
        &mut self,
        mut outcome: Outcome,
        mut memory: ResponseMemory,
    ) -> Option<Outcome> {
        if let Some(records) = outcome.as_mut().ok().and_then(ClientResponse::records_mut) {
            let fits = match self.request.body.kind() {
                RequestKind::Pop => memory.try_overdraw(records.len()),
                _ => memory.try_grow(records.len()),
            };
            if !fits {
                self.has_lost_attempt = true;
                self.dropped_bytes = Some(records.len());
                self.request.resume(Instant::now());
                return None;
            }
            memory.attach(records);
        }
        Some(outcome)
    }
}
