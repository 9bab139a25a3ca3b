//! The background work that belongs to the detection of [forks](crate::history).

use std::time::Duration;

use quorumlog_runtime::env::Env;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::group::config::RaftConfig;
use crate::history::{History, Summary, file};
use crate::log::{FlushMode, Log, Note};

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Saves the summary after each election, and every second while it changes.
/// An fsync would compete with a new leader's first entries.
pub(crate) async fn save_summaries(config: RaftConfig, env: Env, history: History) {
    let mut changes = history.subscribe();
    let mut saved = Summary::default();
    loop {
        let _ = timeout(SAVE_INTERVAL, changes.changed()).await;
        let summary = changes.borrow_and_update().partial();
        if summary != saved {
            saved = summary.clone();
            let files = env.files.clone();
            let dir = config.dir.clone();
            let written = env
                .writer
                .spawn_blocking(move || file::write(&*files, &dir, &summary));
            if let Ok(Err(error)) = written.await {
                tracing::debug!(%error, "cannot write the file `history`");
            }
        }
    }
}

/// Makes this node give up committed entries that a majority has lost in a power failure.
///
/// Only `ASYNC_FLUSH` allows that loss. The function sets `must_restart`, and the next start moves
/// the entries to `cut/`. In every other case, the operator chooses between the histories.
pub(crate) async fn rejoin_if_outvoted(
    config: RaftConfig,
    log: Log,
    history: History,
    must_restart: watch::Sender<bool>,
) {
    let accepts_loss =
        matches!(config.flush, FlushMode::Async { .. }) || sabotage::on(Sabotage::ForkCut);
    let mut forks = history.forks.subscribe();
    while accepts_loss && forks.changed().await.is_ok() {
        let own = history.summary();
        let forks = forks.borrow_and_update().clone();
        let fork = forks
            .values()
            .find(|fork| own.is_outvoted_by(&history.of_peer(fork.node)));
        let keep = fork.and_then(|fork| fork.index.checked_sub(1));
        let snapshot = log.snapshot_mark().map(|mark| mark.id.index);
        if keep.is_some() && keep >= snapshot {
            match log
                .set_note(Note::TruncateAfter, keep.map(|keep| vec![keep]))
                .await
            {
                Ok(()) => drop(must_restart.send_replace(true)),
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot prepare the truncation of the log; check the disk"
                    )
                }
            }
        }
    }
}
