//! Opens the send session of a started node.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Cluster;
use super::request::REPLY_WITHIN;
use crate::store::Command;

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Opens this process's send session, which replaces the node's previous session. Retries until it
/// succeeds.
pub(crate) async fn open_session(cluster: Cluster) {
    // The deadlines of a session's sends are in log time.
    cluster.clock.becomes_known().await;
    let node = cluster.node();
    let id = cluster.group.incarnation();
    let is_open = || cluster.store.session_of(node) == Some(id);
    while !is_open() {
        let command = Command::OpenSession {
            node,
            id,
            replaces: cluster.store.session_of(node),
        };
        let deadline = Instant::now() + REPLY_WITHIN;
        let written = cluster.write(&command, deadline).await;
        if let Ok(applied) = written {
            cluster.group.wait_applied(applied, REPLY_WITHIN).await;
        }
        // If the local state lagged, `replaces` named an outdated session and had no effect.
        if written.is_err() || !is_open() {
            sleep(RETRY_DELAY).await;
        }
    }
    cluster.session.opened(id);
}
