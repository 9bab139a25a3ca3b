//! Proposals in flight: their byte budget, and the mapping of openraft's errors to "refused" or
//! "unknown".

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use crate::storage::entry::{TypeConfig, entry_id};
use crate::types::{EntryId, Refusal};

/// Maximum payload bytes of proposals in flight. openraft limits only their number.
const BUDGET_BYTES: u32 = 64 << 20;
/// Number of bytes that each entry counts against the limit on proposals in flight, in addition to
/// its payload.
const ENTRY_BYTES: usize = 256;
/// Maximum payload of one entry in bytes. Together with up to 1 MiB of other entries in a batch, it
/// fits in a 20 MiB peer frame.
pub const MAX_PAYLOAD_BYTES: usize = 18 << 20;
/// Interval at which a proposal that waits for other proposals to finish rechecks that this node
/// may still propose.
const GATE_EVERY: Duration = Duration::from_millis(50);

/// Reason why a proposed write has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The entry is in no log and never will be, so a retry is safe.
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
    /// The entry may be committed, now or later. A retry is safe only if it is deduplicated.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// Result of a proposal that was committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// Term and index of the entry.
    pub id: EntryId,
    /// The value that the state machine returned for the entry.
    pub result: Bytes,
}

/// Handle to a write that was submitted to Raft.
pub struct Proposal {
    pub(crate) result: futures_util::future::BoxFuture<'static, Result<Done, ProposeError>>,
}

impl Proposal {
    /// Waits until the entry is committed and applied on this node.
    ///
    /// Can wait indefinitely while there is no majority. The caller must apply a timeout and treat
    /// it as [`ProposeError::Unknown`].
    ///
    /// # Errors
    ///
    /// Returns [`ProposeError::Refused`] if the entry was never appended, and
    /// [`ProposeError::Unknown`] if leadership was lost or the node stopped after that.
    pub async fn result(self) -> Result<Done, ProposeError> {
        self.result.await
    }
}

/// Semaphore that limits the bytes of proposals in flight.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Semaphore>);

impl Budget {
    pub(crate) fn new() -> Budget {
        Budget(Arc::new(Semaphore::new(BUDGET_BYTES as usize)))
    }

    /// Reserves room for `payload` bytes within the limit on proposals in flight. Fails if this
    /// node may not propose before, during or after the wait.
    pub(crate) async fn share(
        &self,
        payload: usize,
        gate: impl Fn() -> Result<(), Refusal>,
    ) -> Result<OwnedSemaphorePermit, Refusal> {
        let bytes = u32::try_from(payload + ENTRY_BYTES).unwrap_or(BUDGET_BYTES);
        let bytes = bytes.min(BUDGET_BYTES);
        // Another thread can close the gate and pass `all_done` after an earlier check. The
        // proposal could then enter the log between the two entries of a new epoch.
        let admit = |share| gate().map(|()| share);
        if let Ok(share) = self.0.clone().try_acquire_many_owned(bytes) {
            return admit(share);
        }
        let share = self.0.clone().acquire_many_owned(bytes);
        tokio::pin!(share);
        loop {
            gate()?;
            if let Ok(share) = timeout(GATE_EVERY, &mut share).await {
                // The semaphore is never closed. If it were, nothing has been proposed yet.
                return share.or(Err(Refusal::Stopping)).and_then(admit);
            }
        }
    }

    /// Waits until no proposal is in flight.
    pub(crate) async fn all_done(&self) {
        let _ = self.0.acquire_many(BUDGET_BYTES).await;
    }
}

/// Waits for openraft's result of a proposal and converts it.
pub(crate) async fn outcome(
    result: oneshot::Receiver<ClientWriteResult<TypeConfig>>,
    lease: Duration,
) -> Result<Done, ProposeError> {
    match result.await {
        Ok(Ok(response)) => Ok(Done {
            id: entry_id(&response.log_id),
            result: response.data.0,
        }),
        Ok(Err(error)) => Err(meaning(error, lease)),
        Err(_) => Err(ProposeError::Unknown("the Raft core stopped".into())),
    }
}

/// Classifies an openraft error as a definite refusal or an unknown outcome.
///
/// openraft returns `ForwardToLeader` only for proposals that it never appended, as the
/// documentation of `ClientWriteError` states. An entry that was appended and then overwritten gets
/// `LogEntryDiscarded`, or no result if the core stops.
fn meaning(error: ClientWriteError<TypeConfig>, lease: Duration) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => {
            ProposeError::Refused(refusal(forward, lease))
        }
        // The next leader may have a discarded entry, so its outcome is unknown.
        ClientWriteError::LogEntryDiscarded(_) if sabotage::on(Sabotage::DiscardedRefused) => {
            ProposeError::Refused(Refusal::NotLeader { leader: None })
        }
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Unknown(
            "leadership was lost before the entry was committed; the new leader may have it".into(),
        ),
        error @ (ClientWriteError::ChangeMembershipError(_)
        | ClientWriteError::PreconditionFailed(_)) => ProposeError::Unknown(error.to_string()),
    }
}

fn refusal(forward: ForwardToLeader<TypeConfig>, lease: Duration) -> Refusal {
    let lease_ms = lease.as_millis() as u64;
    match forward.reason {
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => Refusal::NotLeader {
            leader: forward.leader_id,
        },
        // The lease expired after the gate checked it.
        ForwardReason::LeaseExpired => Refusal::NoLease {
            since_ms: lease_ms,
            lease_ms,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Peer;

    #[test]
    fn only_entries_that_were_never_appended_are_refused() {
        let lease = Duration::from_millis(300);
        let forward = ForwardToLeader::new(2, Peer::default());
        let elsewhere = Refusal::NotLeader { leader: Some(2) };
        let table = [
            (forward.clone(), elsewhere.clone()),
            (
                forward
                    .clone()
                    .with_reason(ForwardReason::LeadershipTransfer),
                elsewhere,
            ),
            (
                ForwardToLeader::empty().with_reason(ForwardReason::LeaseExpired),
                Refusal::NoLease {
                    since_ms: 300,
                    lease_ms: 300,
                },
            ),
            (
                ForwardToLeader::empty(),
                Refusal::NotLeader { leader: None },
            ),
        ];
        for (forward, refused) in table {
            let error = ClientWriteError::ForwardToLeader(forward);
            assert_eq!(meaning(error, lease), ProposeError::Refused(refused));
        }
        let discarded = ClientWriteError::LogEntryDiscarded(forward);
        assert!(matches!(
            meaning(discarded, lease),
            ProposeError::Unknown(_)
        ));
    }

    #[tokio::test]
    async fn a_proposal_dropped_by_the_core_has_an_unknown_outcome() {
        let (sender, receiver) = oneshot::channel();
        drop(sender);
        let outcome = outcome(receiver, Duration::ZERO).await;
        assert!(
            matches!(outcome, Err(ProposeError::Unknown(_))),
            "{outcome:?}"
        );
    }

    #[tokio::test]
    async fn a_closed_gate_refuses_a_proposal_that_does_not_wait() {
        let budget = Budget::new();
        let share = budget.share(1, || Err(Refusal::NotReady)).await;
        assert_eq!(share.unwrap_err(), Refusal::NotReady);
        budget.all_done().await;
    }

    #[tokio::test(start_paused = true)]
    async fn the_budget_bounds_bytes_and_a_closed_gate_ends_the_wait_for_it() {
        let budget = Budget::new();
        let open = || Ok(());
        let mut held = Vec::new();
        for _ in 0..BUDGET_BYTES as usize / MAX_PAYLOAD_BYTES {
            held.push(budget.share(MAX_PAYLOAD_BYTES, open).await.unwrap());
        }
        let more = timeout(
            Duration::from_secs(5),
            budget.share(MAX_PAYLOAD_BYTES, open),
        )
        .await;
        assert!(more.is_err(), "a proposal beyond the budget was admitted");
        let closed = budget
            .share(MAX_PAYLOAD_BYTES, || Err(Refusal::Stopping))
            .await;
        assert_eq!(closed.unwrap_err(), Refusal::Stopping);
        held.pop();
        held.push(budget.share(MAX_PAYLOAD_BYTES, open).await.unwrap());
        drop(held);
        budget.all_done().await;
    }
}
