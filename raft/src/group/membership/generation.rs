//! Start of a recovered group: empty nodes join its generation, and nodes with old data stop.
//!
//! # Steps
//!
//! 1. An offline recovery gives one data directory a new generation, a membership of the configured
//!    voters, and the founder marker.
//! 2. The handshake admits only nodes of the same generation. It shows a later generation to the
//!    node of the earlier one, whichever of them dials.
//! 3. A voter that has neither entries nor a vote adopts the later generation. Any other node stops
//!    and leaves its data untouched. The marker `fenced` keeps it stopped. A node with another log
//!    id only refuses the peer.
//! 4. The empty voters elect the founder and resync from it, without waiting for other nodes.
//! 5. The founder removes its marker once a majority of the voters has resynced.
//!
//! # Safety
//!
//! A node that needs a resync votes for a node other than the founder only if the intact voters
//! intersect every majority. Until then only the founder can lead, so its log has every committed
//! entry. An empty node follows the old group only after all of its configured peers have responded
//! in the old generation. The founder never does, so old nodes cannot pull in an empty node that
//! lists the founder as a peer.
//!
//! # Assumptions
//!
//! Only one directory is recovered, and the founder learns that a majority has resynced before any
//! of those nodes loses its data again. A majority of old nodes that reaches no node of the new
//! generation continues as a separate group, until a call of `fencing` reaches it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_runtime::env::{Env, Files};
use tokio::time::{sleep, timeout};

use super::lost_data::LostDataGuard;
use crate::group::config::{RaftConfig, StartError};
use crate::log::format::names::{FENCED, UNRECOVERED};
use crate::log::format::resync_marker;
use crate::log::{Log, OpenError, base_name, identity_in};
use crate::peer::{GroupName, Links};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Longest time for which a hanging disk delays the stop of a fenced node.
const MARKER_TIMEOUT: Duration = Duration::from_secs(1);

/// Sets the group name in `config` to the generation that the data directory records.
///
/// # Errors
///
/// Fails if the directory is a backup or is fenced, or if its recovery was interrupted.
pub(crate) fn load(config: &mut RaftConfig, files: &dyn Files) -> Result<(), StartError> {
    let marker = config.dir.join(UNRECOVERED);
    let is_marked = files.exists(&marker);
    if is_marked.map_err(|source| OpenError::io(&marker, source))? {
        return Err(match identity_in(files, &config.dir) {
            Some(_) => StartError::Unrecovered(config.dir.clone()),
            None => StartError::Incomplete(config.dir.clone()),
        });
    }
    if resync_marker::exists(files, &config.dir.join(FENCED))? {
        return Err(StartError::Fenced(config.dir.clone()));
    }
    if let Some(stored) = identity_in(files, &config.dir)
        && base_name(&stored.group) == base_name(&config.group)
    {
        config.group = stored.group;
    }
    Ok(())
}

/// Adopts later generations while this node is an empty voter. Returns the reason for stopping when
/// the node meets a generation that it cannot adopt.
pub(crate) async fn follow(
    config: RaftConfig,
    env: Env,
    name: GroupName,
    log: Log,
    lost_data: Arc<LostDataGuard>,
) -> String {
    let dir = config.dir.display();
    loop {
        let later = name.superseded().await;
        // Without the earlier responses, the node accepts nothing more from the old group.
        lost_data.forget_responses();
        let is_empty = log.needs_resync() && log.appended().is_none() && log.vote().is_none();
        if !is_empty || config.peers.len() == 1 {
            if log.appended().is_some() {
                mark_fenced(&config, &env, &name.get(), &later).await;
            }
            return format!(
                "the group was recovered as {later}, and {dir} belongs to the group before that \
                 recovery ({}). It cannot rejoin, and may hold the only copy of messages that the \
                 recovery lost. Move it to a safe place, and start this node with an empty \
                 directory (docs/guides/runbooks.md#recover-from-the-last-surviving-node)",
                name.get()
            );
        }
        if let Err(error) = log.set_group_name(&later).await {
            return format!("cannot record the group name {later} in {dir}: {error}");
        }
        tracing::info!("this node is empty and joins the recovered group {later}");
        name.set(later);
        lost_data.forget_responses();
    }
}

/// Creates the marker that keeps this node stopped while it cannot reach the new group.
async fn mark_fenced(config: &RaftConfig, env: &Env, own: &str, later: &str) {
    let text = format!("This node of {own} was stopped by the recovered group {later}.\n");
    let files = env.files.clone();
    let path = config.dir.join(FENCED);
    let write = move || resync_marker::write(&*files, &path, &text);
    let written = timeout(MARKER_TIMEOUT, env.writer.spawn_blocking(write)).await;
    if !matches!(written, Ok(Ok(Ok(())))) {
        tracing::error!(
            ?written,
            "cannot write the file `fenced`: do not start this node again"
        );
    }
}

/// Removes the founder marker, if there is one, once a majority of the voters has resynced.
pub(crate) async fn retire_founder(log: Log, links: Links) {
    while log.is_founder() {
        let configured = links.configured();
        let voters = configured.keys().filter_map(|node| links.get(*node));
        let asked = voters.map(|link| async move { link.peer_status(RESPONSE_TIMEOUT).await });
        let statuses = join_all(asked).await.into_iter().flatten();
        let intact = 1 + statuses.filter(|status| !status.needs_resync).count();
        if intact > configured.len() / 2 {
            match log.remove_founder_marker().await {
                Ok(()) => tracing::info!("a majority of the recovered group has the whole log"),
                Err(error) => tracing::warn!(%error, "cannot remove the file `founder`"),
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
