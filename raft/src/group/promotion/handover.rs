//! A node that has the only vote and runs gives it to a learner that is promoted.
//!
//! Raft's own rule makes that safe: a vote is granted only to who has the whole log, and nothing is appended after it. Writes are
//! held back meanwhile, so that the learner can catch up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::sync::Mutex;

use crate::peer::LaterEpoch;
use crate::storage::RaftNode;
use crate::storage::entry::TypeConfig;

/// How long writes are held back after a request: the learner may die before its next one.
const HOLD_WRITES: Duration = Duration::from_secs(3);

type Answer = Result<VoteResponse<TypeConfig>, String>;

pub(crate) struct Handover {
    /// One request at a time.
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

    /// Answers a learner's request, in a task that outlives its connection.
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
        // With the only vote it would elect itself again at once.
        raft.runtime_config().elect(false);
        let answer = raft
            .vote(request)
            .await
            .map_err(|error| error.to_string())?;
        if answer.vote_granted {
            tracing::info!("handing over to a slave that was promoted, and has every message");
            self.later_epoch.send_replace(true);
        }
        raft.runtime_config().elect(!*self.later_epoch.borrow());
        Ok(answer)
    }
}
