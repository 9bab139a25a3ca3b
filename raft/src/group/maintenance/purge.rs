//! Log compaction: purges the entries that the state machine no longer needs.
//!
//! The snapshot is saved first, and only then is openraft asked to purge. A replica that is
//! catching up can delay a purge for a bounded time. Otherwise frequent purges would make it
//! install one snapshot after another. A remote replica can do so only while the disk has space, so
//! that the delay ends before writes are refused.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use quorumlog_runtime::env::is_full;
use tokio::time::{sleep, timeout};

use crate::log::Log;
use crate::peer::CatchUp;
use crate::storage::RaftNode;
use crate::timeline::Work;

/// Maximum time that a log purge waits for a lagging replica. The disk keeps filling meanwhile.
const HOLD_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A witness must complete a purge before the next segment is full.
const WITNESS_POLL_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// Saves and purges up to each checkpoint that the state machine requests, until the node stops.
pub(crate) async fn run(
    raft: RaftNode,
    catch_up: Arc<CatchUp>,
    has_spare_space: impl Fn() -> bool,
) {
    let log = &catch_up.log;
    let mut wanted = log.wanted_snapshots();
    wanted.mark_changed();
    while wanted.changed().await.is_ok() {
        let may_begin = || !catch_up.expects_replica(has_spare_space());
        let _ = timeout(HOLD_MAX, until(log, may_begin)).await;
        let checkpoint = wanted.borrow_and_update().clone();
        let Some(checkpoint) = checkpoint.filter(|new| Some(new.mark.id) > log.purged()) else {
            continue;
        };
        // The entries that made the purged ones obsolete must be durable before the purge.
        let reason = log.committed().map(|id| id.index);
        until(log, || log.durable().map(|id| id.index) >= reason).await;
        let index = checkpoint.mark.id.index;
        let work = log.timeline().begin(Work::Retention);
        let saved = log.save_snapshot(checkpoint).await;
        drop(work);
        match saved {
            Ok(()) => purge(&raft, &catch_up, index, &has_spare_space).await,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot delete old segments: saving the snapshot failed; check the disk"
                );
                // Without the snapshot, a full disk would stay full. The retry comes early, because
                // another program can take the released space.
                let is_released = is_full(&error) && log.release_preallocation();
                let pause = if is_released {
                    POLL_INTERVAL
                } else {
                    RETRY_AFTER
                };
                sleep(pause).await;
                wanted.mark_changed();
            }
        }
    }
}

/// Makes openraft purge up to `index`. Errors mean that the core has stopped, which the watchdog
/// handles.
async fn purge(
    raft: &RaftNode,
    catch_up: &CatchUp,
    index: u64,
    has_spare_space: &impl Fn() -> bool,
) {
    let metrics = raft.metrics();
    let log = &catch_up.log;
    // The core learns the applied index shortly after the state machine.
    let applied = || metrics.borrow_watched().last_applied.map(|id| id.index());
    until(log, || applied() >= Some(index)).await;
    let _ = raft.trigger().snapshot().await;
    let covered = || metrics.borrow_watched().snapshot.map(|id| id.index());
    until(log, || covered() >= Some(index)).await;
    let _ = raft.trigger().purge_log(index).await;
    let is_purged = || log.purged().map(|id| id.index) >= Some(index);
    // openraft resumes a postponed purge only as leader. On other nodes the next purge covers it.
    let leads = || metrics.borrow_watched().state.is_leader();
    let held = async {
        until(log, || is_purged() || !leads() || !has_spare_space()).await;
        catch_up.serve_remote_replicas_from(index);
        until(log, || is_purged() || !leads()).await;
    };
    if timeout(HOLD_MAX, held).await.is_err() {
        tracing::warn!(
            "a replica is too far behind to delay retention any longer: it will be sent a snapshot"
        );
        catch_up.serve_from(index);
    }
}

async fn until(log: &Log, holds: impl Fn() -> bool) {
    let interval = match log.is_witness() {
        true => WITNESS_POLL_INTERVAL,
        false => POLL_INTERVAL,
    };
    while !holds() {
        sleep(interval).await;
    }
}
