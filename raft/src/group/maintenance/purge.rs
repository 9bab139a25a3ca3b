//! Purges the entries that the state machine needs no more: first the snapshot is saved, then openraft is told. Replicas that
//! are catching up may hold that back, for a bounded time.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{sleep, timeout};

use crate::peer::CatchUp;
use crate::storage::RaftNode;

/// How long a purge waits for a replica; meanwhile the disk fills.
const HOLD_MAX: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// Runs until the node stops.
pub(crate) async fn run(raft: RaftNode, catch_up: Arc<CatchUp>) {
    let log = &catch_up.log;
    let mut wanted = log.wanted_snapshots();
    wanted.mark_changed();
    while wanted.changed().await.is_ok() {
        let _ = timeout(HOLD_MAX, until(|| !catch_up.expects_replica())).await;
        let checkpoint = wanted.borrow_and_update().clone();
        let Some(checkpoint) = checkpoint.filter(|new| Some(new.mark.id) > log.purged()) else {
            continue;
        };
        // The entries that made the old ones needless must not be lost when those are.
        let reason = log.committed().map(|id| id.index);
        until(|| log.durable().map(|id| id.index) >= reason).await;
        let index = checkpoint.mark.id.index;
        match log.save_snapshot(checkpoint).await {
            Ok(()) => purge(&raft, &catch_up, index).await,
            Err(error) => {
                tracing::warn!(%error, "old segments stay: the snapshot cannot be saved");
                sleep(RETRY_AFTER).await;
                wanted.mark_changed();
            }
        }
    }
}

/// A core that is gone is noticed by the watchdog.
async fn purge(raft: &RaftNode, catch_up: &CatchUp, index: u64) {
    let metrics = raft.metrics();
    // The core hears a moment after the state machine what is applied.
    until(|| metrics.borrow_watched().last_applied.map(|id| id.index()) >= Some(index)).await;
    let _ = raft.trigger().snapshot().await;
    until(|| metrics.borrow_watched().snapshot.map(|id| id.index()) >= Some(index)).await;
    let _ = raft.trigger().purge_log(index).await;
    let is_purged = || catch_up.log.purged().map(|id| id.index) >= Some(index);
    // openraft takes a purge that it has put off up again only as a leader; the next one covers it.
    let leads = || metrics.borrow_watched().state.is_leader();
    if timeout(HOLD_MAX, until(|| is_purged() || !leads()))
        .await
        .is_err()
    {
        tracing::warn!("a replica is too slow for the retention: it will get a snapshot");
        catch_up.serve_from(index);
    }
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(LOOK_EVERY).await;
    }
}
