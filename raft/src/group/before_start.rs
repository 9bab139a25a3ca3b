//! Peer communication during startup, before the Raft core runs.
//!
//! The node polls its peers and fetches their entries. It serves its own status and entries, and
//! rejects all Raft requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, TryFutureExt};
use openraft::vote::{RaftLeaderId, RaftVote as _};
use quorumlog_runtime::env::{Env, PeerListener, WriterMode};
use tokio::task::JoinSet;

use super::config::{RaftConfig, StartError};
use super::membership::lost_data_rules::Others;
use crate::log::{Directory, Log, Wanted};
use crate::peer::{
    self, ConfigChecksum, Identity, Inbound, InboundError, Links, PeerStatus, Response,
};
use crate::storage::entry::{AppendEntriesRequest, RaftVote, raft_log_id};
use crate::storage::log_entry;
use crate::types::{Level, Levels, NodeId};

pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum total size in bytes of the log entries in one response to a peer.
const FETCHED_BYTES: u64 = 1 << 20;

/// Binds the peer port.
pub(super) async fn listen(
    config: &RaftConfig,
    env: &Env,
) -> Result<Box<dyn PeerListener>, StartError> {
    let address = config.listen.clone();
    let listener = env.net.listen(&address).await;
    listener.map_err(|source| StartError::Listen { address, source })
}

/// The temporary links and listener of a starting node.
pub(super) struct StartupPeers {
    pub links: Links,
    serving: JoinSet<()>,
}

impl StartupPeers {
    pub async fn open(
        config: &RaftConfig,
        log: &Log,
        us: &Identity,
        env: &Env,
        others: &BTreeMap<NodeId, String>,
    ) -> Result<StartupPeers, StartError> {
        let listener = listen(config, env).await?;
        let links = Links::start(us, others, env.net.clone());
        let inbound = Arc::new(BeforeStart {
            log: Some(log.clone()),
            ..BeforeStart::without_log(config, us, env)
        });
        let mut serving = JoinSet::new();
        serving.spawn(peer::serve(listener, us.clone(), links.clone(), inbound));
        Ok(StartupPeers { links, serving })
    }

    /// Requests the current status of every peer.
    pub async fn ask(&self) -> Others {
        let links = self.links.all();
        let asked = links.iter().map(|(node, link)| async move {
            // On the first request the link may not be connected yet.
            let _ = tokio::time::timeout(RESPONSE_TIMEOUT / 2, link.connected()).await;
            (*node, link.peer_status(RESPONSE_TIMEOUT).await)
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Closes the links and the listener. The port is free when this returns.
    pub async fn close(mut self) {
        self.links.all().values().for_each(|link| link.stop());
        self.serving.shutdown().await;
    }
}

/// Handler for peer requests during startup. It serves only the status and the entries of the log.
pub(super) struct BeforeStart {
    node: NodeId,
    is_witness: bool,
    incarnation: u64,
    /// The node's log, or `None` while the log is under repair. The node then serves only copies of
    /// entries.
    log: Option<Log>,
    directory: Directory,
    mode: WriterMode,
    config: ConfigChecksum,
}

impl BeforeStart {
    pub fn without_log(config: &RaftConfig, us: &Identity, env: &Env) -> BeforeStart {
        BeforeStart {
            node: config.node,
            is_witness: config.is_witness,
            incarnation: us.incarnation,
            log: None,
            directory: Directory::new(env.files.clone(), &config.dir, &config.group),
            mode: env.writer,
            config: ConfigChecksum::of(&config.peers, &config.must_match),
        }
    }
}

impl Inbound for BeforeStart {
    fn peer_status(&self) -> Option<PeerStatus> {
        Some(status(self.log.as_ref()?, self.incarnation, self.config))
    }

    fn copies(&self, from: Wanted) -> Response<Vec<u8>> {
        if self.is_witness && matches!(from, Wanted::Snapshot(_)) {
            return InboundError::Witness.response();
        }
        let directory = self.directory.clone();
        let mode = self.mode;
        let copies = async move { mode.spawn_blocking(move || directory.copies(from)).await? };
        copies.err_into().boxed()
    }

    fn entries(&self, after: Option<u64>, wanted: bool) -> Response<AppendEntriesRequest> {
        match &self.log {
            Some(log) => entries(log.clone(), self.node, after, wanted),
            None => InboundError::Starting.response(),
        }
    }

    /// Never responds to a peer's call, because the node is still starting. The caller's deadline
    /// ends the call.
    fn call(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::pending().boxed()
    }

    fn lost(&self, _: NodeId) {}
}

/// Returns the part of a node's status that comes from its log, with no leadership or disk
/// information.
pub(super) fn status(log: &Log, incarnation: u64, config: ConfigChecksum) -> PeerStatus {
    PeerStatus {
        incarnation,
        needs_resync: log.needs_resync(),
        is_founder: log.is_founder() && !log.needs_resync(),
        voted: log
            .vote()
            .filter(|vote| vote.term > 0)
            .map(|vote| (vote.term, vote.voted_for)),
        last: log.appended(),
        leads: None,
        slowness: Default::default(),
        disk_percent: 0,
        contacts: Default::default(),
        accepts: None,
        is_witness: log.is_witness(),
        stored: log.stored(),
        levels: Levels {
            applied: Level::FIRST,
            max: log.level_max(),
        },
        config,
    }
}

/// Returns the id of the entry at index `after` as `prev_log_id` and, if `wanted`, a batch of the
/// entries that follow it. If that entry was purged, returns the last purged id instead.
pub(super) fn entries(
    log: Log,
    node: NodeId,
    after: Option<u64>,
    wanted: bool,
) -> Response<AppendEntriesRequest> {
    Box::pin(async move {
        let mut previous = log.purged().filter(|purged| Some(purged.index) >= after);
        if let Some(after) = after.filter(|_| previous.is_none()) {
            let found = log.read_entries(after..after.saturating_add(1), 0).await?;
            let first = found.first().map(|record| record.id);
            previous = first.filter(|id| id.index == after);
        }
        let from = previous.map_or(0, |id| id.index + 1);
        let found = if wanted && previous.map(|id| id.index) == after {
            log.read_entries(from..u64::MAX, FETCHED_BYTES).await?
        } else {
            Vec::new()
        };
        let entries = found.into_iter().map(log_entry);
        Ok(AppendEntriesRequest {
            vote: RaftVote::from_leader_id(RaftLeaderId::new(0, node), false),
            prev_log_id: previous.map(raft_log_id),
            entries: entries.collect::<Result<_, _>>()?,
            leader_commit: None,
        })
    })
}
