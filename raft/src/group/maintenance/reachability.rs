//! Transfers leadership away from a leader that most voters cannot connect to.
//!
//! Raft needs only the leader's own connections, but a follower forwards writes over a connection
//! of its own. A node can therefore lead while its followers refuse every write, for example after
//! it has restarted at an address that they do not know.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use crate::group::gate::disk_space::DiskSpace;
use crate::group::status;
use crate::group::view::RoleState;
use crate::peer::Links;
use crate::storage::RaftNode;
use crate::types::{NodeId, NodeName, Role};

const INTERVAL: Duration = Duration::from_millis(250);
/// The time that a follower gets to connect. It retries at least twice a second.
const CONNECTS_WITHIN: Duration = Duration::from_secs(1);
/// The pause after a transfer, which fails if the voters cannot connect to each other either.
const PAUSE: Duration = Duration::from_secs(10);

/// Runs until it is cancelled.
pub(crate) async fn run(raft: RaftNode, links: Links, disk_space: Arc<DiskSpace>, lease: Duration) {
    let mut reachable_at = Instant::now();
    loop {
        sleep(INTERVAL).await;
        match successor(&raft, &links, lease) {
            None => reachable_at = Instant::now(),
            Some(to) if reachable_at.elapsed() > CONNECTS_WITHIN => {
                tracing::warn!(
                    to = %NodeName(to),
                    "transferring leadership, because most voters cannot connect to this node; \
                     check this node's address in their configuration files"
                );
                disk_space.transfer(&raft, to).await;
                sleep(PAUSE).await;
                reachable_at = Instant::now();
            }
            Some(_) => {}
        }
    }
}

/// Returns the best successor if this node leads, and a majority of the voters accepts its
/// connections without having one of their own.
fn successor(raft: &RaftNode, links: &Links, lease: Duration) -> Option<NodeId> {
    if !links.all().values().any(|link| link.is_one_way()) {
        return None;
    }
    let metrics = raft.metrics().borrow_watched().clone();
    let RoleState {
        role, mut voters, ..
    } = RoleState::of(&metrics);
    let majority = voters.len() / 2 + 1;
    voters.retain(|voter| links.get(*voter).is_some_and(|link| link.is_one_way()));
    (role == Role::Leader && voters.len() >= majority)
        .then(|| status::successor(&status::replicas(&metrics, links), &voters, lease))?
}
