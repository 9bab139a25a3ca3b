//! Proposals, and the checks of the gate and of the read lease.

use bytes::Bytes;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::group::Group;
use crate::group::gate::admission;
use crate::group::gate::proposal::{self, MAX_PAYLOAD_BYTES, Proposal, ProposeError};
use crate::storage::Reply;
use crate::storage::entry::Payload;
use crate::types::{Refusal, WriteKind};

impl Group {
    /// Checks whether a write of this kind may be proposed on this node now.
    ///
    /// Cheap and non-blocking. A positive result may be up to 1 ms old, so [`Group::propose`]
    /// checks again.
    ///
    /// # Errors
    ///
    /// Returns the reason why the write must be rejected.
    pub fn gate(&self, write_kind: WriteKind) -> Result<(), Refusal> {
        let inner = &self.inner;
        inner.last_open.check(write_kind, || inner.gate(write_kind))
    }

    /// Checks whether this node may serve a linearizable read from its local state. Cheap and
    /// non-blocking.
    ///
    /// The result is correct as long as no node's monotonic clock runs more than twice as fast as
    /// the leader's. The lease can expire between this call and the reply, for example if the
    /// process is paused. A caller that must never return stale data has to check again just before
    /// it replies.
    ///
    /// # Errors
    ///
    /// Fails unless this node is a ready leader with a valid read lease and no leadership transfer
    /// has started.
    pub fn lease_read(&self) -> Result<(), Refusal> {
        let mut input = self.inner.gate_input();
        if sabotage::on(Sabotage::ReadWithoutLease) {
            // Fault injection: serves reads although another leader may have newer writes.
            input.alone = true;
        }
        admission::read(&input)
    }

    /// Submits an entry to Raft, and returns as soon as it is queued.
    ///
    /// The proposals of one caller are appended in call order. The call waits while 64 MiB of
    /// proposals are in flight. If the future is dropped before it completes, nothing was proposed.
    ///
    /// # Errors
    ///
    /// Returns [`ProposeError::Refused`] if the gate is closed or the payload exceeds
    /// [`MAX_PAYLOAD_BYTES`], and [`ProposeError::Unknown`] if the Raft core has stopped.
    pub async fn propose(
        &self,
        payload: Bytes,
        write_kind: WriteKind,
    ) -> Result<Proposal, ProposeError> {
        let inner = &self.inner;
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(ProposeError::Refused(Refusal::TooLarge {
                bytes: payload.len() as u64,
                limit: MAX_PAYLOAD_BYTES as u64,
            }));
        }
        let share = inner.budget.share(payload.len(), || inner.gate(write_kind));
        let share = share.await.inspect_err(|_| inner.last_open.invalidate())?;
        let (reply, result) = Reply::new(share);
        inner
            .raft
            .client_write_ff(Payload(payload.into()), Some(reply))
            .await
            .map_err(|fatal| ProposeError::Unknown(fatal.to_string()))?;
        let lease = inner.config.timers.election_max;
        Ok(Proposal {
            result: Box::pin(proposal::outcome(result, lease)),
        })
    }

    /// Commits the entry of [`epoch_payload`](crate::group::RaftConfig::epoch_payload) at the start
    /// of a segment. The gate is closed until the future completes or is dropped.
    ///
    /// Success means that the entry is applied, not that the state machine has accepted it. Another
    /// leader can write to the segment first, so the caller must check the state for the epoch.
    ///
    /// # Errors
    ///
    /// Fails if this node is not, or does not remain, a leader that accepts writes.
    pub async fn begin_epoch(&self, record: &str) -> Result<(), ProposeError> {
        self.inner.begin_epoch(record).await
    }
}
