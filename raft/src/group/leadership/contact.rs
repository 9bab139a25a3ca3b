//! The record of the requests that this node has received from leaders.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::group::health::progress::CommitHistory;
use crate::group::view::LeaderCommitIndex;
use crate::storage::entry::AppendEntriesRequest;

/// Record of the messages received from leaders.
pub(crate) struct LeaderContact {
    /// The commit index in the first request from the newest leader.
    pub leader_commit: watch::Sender<Option<LeaderCommitIndex>>,
    /// The commit indexes in recent requests, and in the statuses of peers that have a leader.
    pub commits: Mutex<CommitHistory>,
    start: Instant,
    /// Time of the last request from a leader, in milliseconds after `start`.
    last_ms: AtomicU64,
}

impl LeaderContact {
    pub(crate) fn new(leader_commit: watch::Sender<Option<LeaderCommitIndex>>) -> LeaderContact {
        LeaderContact {
            leader_commit,
            commits: Mutex::default(),
            start: Instant::now(),
            last_ms: AtomicU64::new(0),
        }
    }

    /// Sets [`LeaderContact::silence`] to zero.
    pub(crate) fn reset_silence(&self) {
        let now_ms = self.start.elapsed().as_millis() as u64;
        self.last_ms.fetch_max(now_ms, Ordering::Relaxed);
    }

    pub(crate) fn record(&self, request: &AppendEntriesRequest) {
        self.reset_silence();
        if let Some(committed) = &request.leader_commit {
            self.commits
                .lock()
                .record(committed.index(), Instant::now());
        }
        record(&self.leader_commit, request);
    }

    /// Returns the time since the last request from a leader, or since the start if there was none.
    pub(crate) fn silence(&self) -> Duration {
        let last = Duration::from_millis(self.last_ms.load(Ordering::Relaxed));
        self.start.elapsed().saturating_sub(last)
    }
}

/// Records the commit index from the first request of each new term. Delayed requests from older
/// terms are ignored.
fn record(
    leader_commit: &watch::Sender<Option<LeaderCommitIndex>>,
    request: &AppendEntriesRequest,
) {
    let term = request.vote.leader_id.term;
    // The common case needs only a read lock.
    if leader_commit
        .borrow()
        .is_some_and(|leader_commit| leader_commit.term >= term)
    {
        return;
    }
    leader_commit.send_if_modified(|leader_commit| {
        let new = leader_commit.is_none_or(|leader_commit| leader_commit.term < term);
        if new {
            let committed = request.leader_commit.as_ref().map(|id| id.index());
            *leader_commit = Some(LeaderCommitIndex { term, committed });
        }
        new
    });
}
