//! Recovery of segments whose files are missing, truncated or unreadable.
//!
//! # Steps
//!
//! 1. If an intact segment follows the loss, the node fetches the entries in between from its peers
//!    and from what is left of its own files. `log::repair::replacement` proves the copies.
//! 2. If the peers have purged those entries, a running node purges them too when it applies the
//!    same retention decision. A starting node cannot apply entries, so it starts at a peer's
//!    snapshot.
//! 3. If the newest segment is lost, no local data can prove a copy. The starting node gives up the
//!    end of its log, and follows the rules of `membership::lost_data` until it has resynced. It
//!    does the same if the leader's log has diverged from the lost entries.
//!
//! # Safety
//!
//! Step 1 restores the same entries. Step 2 replaces only committed entries, which the snapshot
//! includes. Step 3 is safe for the same reason as an empty data directory. It waits until a peer
//! is the leader, and therefore has every committed entry. Until then, the node leaves its files as
//! they are, so that an operator can restore them. A voter also waits while too few peers are
//! intact for a resync.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorumlog_runtime::crc::crc32c_append;
use quorumlog_runtime::env::WriterMode;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::timeout;

use super::install::SNAPSHOT_BYTES_MAX;
use crate::group::config::RaftConfig;
use crate::group::membership::lost_data_rules::{Others, can_resync};
use crate::log::format::snapshot;
use crate::log::{Directory, Gap, Log, Loss, Replacement, Survey, TrimPosition, Wanted};
use crate::peer::{Link, Links};
use crate::storage::entry::entry_id;
use crate::types::{BoxError, Checkpoint, NodeId};

pub(super) const COPIES_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why each peer could not supply a copy.
pub(super) type Reasons = BTreeMap<NodeId, String>;

/// The places from which a node fetches lost entries.
pub(super) struct Sources {
    pub links: Links,
    pub directory: Directory,
    pub mode: WriterMode,
    /// Capacity of a segment whose header is lost.
    pub segment_bytes: u64,
    pub trim_position: TrimPosition,
    /// Number of disk bytes that a repair must leave free.
    pub reserve: u64,
}

impl Sources {
    /// Runs blocking work on the data directory.
    pub async fn locally<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = self.directory.clone();
        self.mode.spawn_blocking(move || work(&directory)).await?
    }

    /// Builds a complete replacement for `gap`. Returns `None` if no node can supply some entry.
    ///
    /// A peer with a diverged log can supply a prefix that no other node continues, so each source
    /// is tried first once.
    pub async fn fetch(&self, gap: &Gap, reasons: &mut Reasons) -> io::Result<Option<Replacement>> {
        // `None` stands for this node's own files.
        let peers = self.links.all();
        let mut order: Vec<_> = peers.values().cloned().map(Some).chain([None]).collect();
        let mut fetched = Ok(None);
        for _ in 0..order.len() {
            fetched = self.fetch_in_order(gap, &order, reasons).await;
            if !matches!(fetched, Ok(None)) {
                break;
            }
            order.rotate_left(1);
        }
        if !matches!(fetched, Ok(Some(_))) {
            self.locally(Directory::discard_replacement).await?;
        }
        fetched
    }

    /// Copies from one source for as long as it continues the chain, and then from the next source.
    async fn fetch_in_order(
        &self,
        gap: &Gap,
        order: &[Option<Arc<Link>>],
        reasons: &mut Reasons,
    ) -> io::Result<Option<Replacement>> {
        let gap = gap.clone();
        let segment_bytes = self.segment_bytes;
        let trim_position = self.trim_position;
        let reserve = self.reserve;
        let begin = move |directory: &Directory| {
            directory.replacement(gap, segment_bytes, trim_position, reserve)
        };
        let mut new = self.locally(begin).await?;
        let mut at = 0;
        let mut failures = 0;
        while failures < order.len() {
            let source = order[at].as_deref();
            let from = new.position();
            let why = match self.copies(source, Wanted::Entries(from)).await {
                Ok(copies) => {
                    new = self.locally(|_| new.extend(copies).map(|()| new)).await?;
                    "it has different entries at that position".to_string()
                }
                Err(why) => why.to_string(),
            };
            if new.is_complete() {
                return Ok(Some(new));
            }
            if new.position() > from {
                failures = 0;
                continue;
            }
            reasons.extend(source.map(|link| (link.target, why)));
            (at, failures) = ((at + 1) % order.len(), failures + 1);
        }
        Ok(None)
    }

    async fn copies(&self, source: Option<&Link>, wanted: Wanted) -> Result<Bytes, BoxError> {
        match source {
            Some(link) => Ok(link.copies(wanted, COPIES_TIMEOUT).await?),
            None => Ok(self.locally(move |own| own.copies(wanted)).await?.into()),
        }
    }

    /// Makes one attempt to recover from a loss that prevents the log from opening, and returns
    /// whether it succeeded. The caller must hold the directory lock.
    pub async fn recover(
        &self,
        config: &RaftConfig,
        survey: &Survey,
        reasons: &mut Reasons,
    ) -> io::Result<bool> {
        let text = &survey.text;
        let from = match &survey.loss {
            Loss::Gap(gap) => {
                let fetched = self.fetch(gap, reasons).await;
                if let Ok(Some(new)) = fetched {
                    self.locally(move |_| new.install()).await?;
                    tracing::warn!("{text}: repaired from another node's copy");
                    return Ok(true);
                }
                if let Some(snapshot) = self.usable_snapshot(config, survey).await {
                    let gap = gap.clone();
                    let is_learner = !config.campaigns();
                    self.locally(move |own| own.skip_gap(&gap, &snapshot, is_learner))
                        .await?;
                    tracing::warn!("{text}: repaired with another node's snapshot");
                    return Ok(true);
                }
                // A snapshot also helps if the disk has no space for the replacement.
                fetched?;
                self.leader_lacks(gap).await.then_some(gap.first)
            }
            Loss::Tail(from) => self.leader().await.map(|_| *from),
        };
        let Some(from) = from else {
            return Ok(false);
        };
        if config.campaigns() && !self.can_resync().await && !sabotage::on(Sabotage::TailGivenUp) {
            return Ok(false);
        }
        self.locally(move |own| own.give_up(from)).await?;
        tracing::warn!("{text}: the end of the log is repaired by a resync from the leader");
        Ok(true)
    }

    /// Returns whether some peer is a leader from which this voter [`can_resync`].
    async fn can_resync(&self) -> bool {
        let links = self.links.all();
        let asked = links
            .values()
            .map(|link| async move { (link.target, link.peer_status(COPIES_TIMEOUT).await) });
        let others: Others = join_all(asked).await.into_iter().collect();
        others.iter().any(|(node, status)| {
            status.is_some_and(|status| status.leads.is_some()) && can_resync(&others, *node)
        })
    }

    /// Returns a peer's snapshot at which the log can start.
    async fn usable_snapshot(&self, config: &RaftConfig, survey: &Survey) -> Option<Checkpoint> {
        for link in self.links.all().values() {
            // With a snapshot from a later term, the next startup step finds that a vote was lost.
            if let Some(found) = snapshot_of(link, config).await
                && survey.can_start_at(&found)
                && found.mark.level() <= config.level_max
                && (found.mark.id.term <= survey.voted || config.tolerates_lost_vote())
            {
                return Some(found);
            }
        }
        None
    }

    /// Replaces the lost snapshot of an open log with a peer's snapshot, and returns whether it
    /// did. The snapshot must cover the purged entries, and must not end inside a segment.
    pub async fn restore_snapshot(&self, config: &RaftConfig, log: &Log) -> io::Result<bool> {
        let voted = log.vote().map_or(0, |vote| vote.term);
        for link in self.links.all().values() {
            let Some(found) = snapshot_of(link, config).await else {
                continue;
            };
            let id = found.mark.id;
            let end = found.mark.end;
            let is_reached = log.reaches(id).await?;
            let is_aligned = end >= log.end_position() || log.segment_of(end) == Some(end);
            if Some(id) >= log.purged()
                && (is_aligned || !is_reached)
                && (id.term <= voted || config.tolerates_lost_vote())
                // Without elections, the peer's log may be a branch that a promotion has replaced.
                && (is_reached || config.campaigns())
            {
                log.save_snapshot(found).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the peer that leads in the highest term, with that term.
    async fn leader(&self) -> Option<(u64, Arc<Link>)> {
        let links = self.links.all();
        let asked = links.values().map(|link| async move {
            let term = link.peer_status(COPIES_TIMEOUT).await?.leads?;
            Some((term, link.clone()))
        });
        let leaders = join_all(asked).await.into_iter().flatten();
        leaders.max_by_key(|(term, _)| *term)
    }

    /// Returns whether the leader has replaced the entry at `index` by a snapshot that it serves.
    /// A witness serves no snapshot: the data nodes still have the entries that it has deleted.
    pub async fn leader_has_purged(&self, index: u64) -> bool {
        let Some((_, link)) = self.leader().await else {
            return false;
        };
        let Ok(Ok(found)) = timeout(COPIES_TIMEOUT, link.entries(None, false)).await else {
            return false;
        };
        let purged = found.prev_log_id.as_ref().map(entry_id);
        let snapshot = link.copies(Wanted::Snapshot(0), COPIES_TIMEOUT);
        purged.is_some_and(|id| id.index >= index) && snapshot.await.is_ok()
    }

    /// Returns whether a leader of a later term lacks the last entry of `gap`. That entry and all
    /// later entries of this log can then never be committed.
    async fn leader_lacks(&self, gap: &Gap) -> bool {
        let (Some(last), Some((term, link))) = (gap.next.prev, self.leader().await) else {
            return false;
        };
        let asked = timeout(COPIES_TIMEOUT, link.entries(Some(last.index), false));
        let Ok(Ok(found)) = asked.await else {
            return false;
        };
        // A higher index is that of the leader's last purged entry.
        let found = found.prev_log_id.as_ref().map(entry_id);
        term > last.term && found.is_none_or(|id| id.index == last.index && id != last)
    }
}

/// Fetches a peer's snapshot. Returns `None` if the peer has no intact snapshot, or replaces it
/// during the transfer. A witness verifies the whole snapshot, but keeps only its mark.
async fn snapshot_of(link: &Link, config: &RaftConfig) -> Option<Checkpoint> {
    let mut bytes = Vec::new();
    let mut offset = 0;
    let mut crc = 0;
    while offset < SNAPSHOT_BYTES_MAX {
        let wanted = Wanted::Snapshot(offset);
        let chunk = link.copies(wanted, COPIES_TIMEOUT).await.ok()?;
        if chunk.is_empty() {
            break;
        }
        if offset == 0 || !config.is_witness {
            bytes.extend_from_slice(&chunk);
        }
        offset += chunk.len() as u64;
        if config.is_witness {
            crc = crc32c_append(crc, &chunk);
        }
    }
    match config.is_witness {
        true => snapshot::decode_without_image(&bytes).filter(|_| crc == snapshot::CRC_RESIDUE),
        false => snapshot::decode(&bytes.into()),
    }
}
