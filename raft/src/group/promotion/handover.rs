//! Handover from a running master to a slave that is being promoted.
//!
//! Raft's voting rule makes the handover lossless: the master grants its vote only to a candidate
//! that has its whole log, and appends nothing afterwards. The master rejects writes during the
//! handover, so that the slave can catch up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::Mutex;

use crate::peer::LaterEpoch;
use crate::storage::RaftNode;
use crate::storage::entry::TypeConfig;

/// Time for which a master rejects writes after each vote request from a slave that is being
/// promoted. The time is bounded, because the slave may fail before it completes the promotion.
const HOLD_WRITES: Duration = Duration::from_secs(3);

type Answer = Result<VoteResponse<TypeConfig>, String>;

pub(crate) struct Handover {
    /// The Raft core. Its lock serializes the vote requests of slaves.
    raft: Mutex<RaftNode>,
    later_epoch: LaterEpoch,
    recent_requests: AtomicUsize,
}

impl Handover {
    pub fn new(raft: RaftNode, later_epoch: LaterEpoch) -> Arc<Handover> {
        Arc::new(Handover {
            raft: Mutex::new(raft),
            later_epoch,
            recent_requests: AtomicUsize::new(0),
        })
    }

    pub fn holds_writes(&self) -> bool {
        self.recent_requests.load(Ordering::Relaxed) > 0
    }

    /// Handles the vote request of a promoted slave, in a task that completes even if the
    /// connection closes.
    pub fn vote(self: Arc<Self>, request: VoteRequest<TypeConfig>) -> BoxFuture<'static, Answer> {
        let (answer, answered) = tokio::sync::oneshot::channel();
        tokio::spawn(async move {
            self.recent_requests.fetch_add(1, Ordering::Relaxed);
            let _ = answer.send(self.decide(request).await);
            tokio::time::sleep(HOLD_WRITES).await;
            self.recent_requests.fetch_sub(1, Ordering::Relaxed);
        });
        Box::pin(async { answered.await.map_err(|error| error.to_string())? })
    }

    async fn decide(&self, request: VoteRequest<TypeConfig>) -> Answer {
        let raft = self.raft.lock().await;
        // Disable elections, or this sole voter would immediately elect itself again.
        raft.runtime_config().elect(false);
        let answer = raft
            .vote(request)
            .await
            .map_err(|error| error.to_string())?;
        if answer.vote_granted {
            tracing::info!(
                "handing over the master role to a promoted slave, which has all messages"
            );
            self.later_epoch.send_replace(true);
        }
        raft.runtime_config().elect(!*self.later_epoch.borrow());
        Ok(answer)
    }
}
