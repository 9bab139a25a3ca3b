//! Receipt of the leader's snapshot on a replica that lacks entries which the leader has purged.
//!
//! The replica collects the chunks, saves the snapshot and restarts. Startup then installs it
//! (`log::snapshot`), so the same code runs with or without a crash. A running Raft core never
//! installs a snapshot, and the state machine rejects openraft's `install_snapshot`.
//!
//! # Full disks
//!
//! A replica with a full disk cannot append the entry that would let it delete old segments. The
//! leader therefore offers its snapshot to every replica that rejects entries. The replica accepts
//! once the leader's remaining log fits on its disk, and deletes the segments that the snapshot
//! covers. It keeps all later entries, so it still has every retained entry that it acknowledged.
//! If the disk has no space even for the snapshot, the segments are deleted first.
//!
//! # Witnesses
//!
//! A witness that has the snapshot's last entry declines even on a full disk, because a data node
//! may need its tail. Otherwise the group has committed that entry without the witness, which skips
//! to it. The witness reads only the applied mark, from the first chunk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::log::format::snapshot;
use crate::log::{Log, Vote};
use crate::peer::{CatchUp, InboundError, Links, SnapshotPart};
use crate::types::{Checkpoint, EntryId, NodeId, NodeName, Role, View};

pub(super) const SNAPSHOT_BYTES_MAX: u64 = 4 << 30;
/// Interval between two offers of the snapshot to a replica that rejects entries.
const OFFER_INTERVAL: Duration = Duration::from_millis(500);

/// While this node is the leader, offers its snapshot to the replicas that reject entries. Never
/// returns.
pub(crate) async fn offer(catch_up: Arc<CatchUp>, links: Links, view: watch::Receiver<View>) {
    loop {
        sleep(OFFER_INTERVAL).await;
        let View { role, term, .. } = *view.borrow();
        for link in links.all().values() {
            if role == Role::Leader && link.is_rejecting(term) {
                // The replica declines until the snapshot would free enough space.
                let _ = catch_up.send_snapshot(link, term).await;
            }
        }
    }
}

/// The facts on which a replica accepts or declines a snapshot.
#[derive(Clone, Copy, Debug)]
struct Offer {
    is_witness: bool,
    /// True if the local log contains or has purged the snapshot's last entry.
    is_reached: bool,
    /// True if the snapshot replaces at least one whole local segment, and no part of a segment
    /// that is kept. Indexes are built from whole segments.
    replaces_segments: bool,
    /// If the disk is full, the number of bytes that must be freed.
    shortage: Option<u64>,
    /// Size of the local log in bytes.
    local: u64,
    /// Size in bytes of the leader's log after the snapshot.
    retained: u64,
}

impl Offer {
    /// Accepts the snapshot if it lets the replica catch up. A replica that accepted too early
    /// would restart for every segment that the leader deletes.
    fn check(self) -> Result<(), InboundError> {
        match self.shortage {
            None if self.is_reached => Err(InboundError::SnapshotNotNeeded),
            Some(_) if self.is_reached && !self.replaces_segments => {
                Err(InboundError::SnapshotFreesNothing)
            }
            _ if self.is_witness => {
                let skips = !self.is_reached || sabotage::on(Sabotage::WitnessTakesSnapshot);
                skips.ok_or(InboundError::SnapshotNotNeeded)
            }
            Some(shortage) if self.local < self.retained.saturating_add(shortage) => {
                Err(InboundError::LogTooLarge)
            }
            _ => Ok(()),
        }
    }
}

pub(crate) struct Install {
    log: Log,
    is_learner: bool,
    /// The chunks of the leader's snapshot that have been received so far. They are kept across
    /// reconnects and leader changes.
    partial: Mutex<Partial>,
    /// Becomes true when a complete snapshot is saved and the node must restart.
    pub saved: watch::Sender<bool>,
}

#[derive(Default)]
struct Partial {
    of: (EntryId, u64),
    bytes: Vec<u8>,
}

impl Partial {
    /// Appends the chunk if it is the next one, and returns the number of bytes received. A chunk
    /// of another snapshot discards the earlier chunks.
    fn add(&mut self, part: &SnapshotPart, bytes: &[u8]) -> u64 {
        if self.of != (part.id, part.total) {
            *self = Partial {
                of: (part.id, part.total),
                bytes: Vec::new(),
            };
        }
        if part.offset == self.bytes.len() as u64 {
            self.bytes.extend_from_slice(bytes);
        }
        self.bytes.len() as u64
    }
}

impl Install {
    pub fn new(log: Log, is_learner: bool) -> Install {
        Install {
            log,
            is_learner,
            partial: Mutex::default(),
            saved: watch::Sender::default(),
        }
    }

    async fn save(&self, snapshot: Checkpoint) -> std::io::Result<()> {
        self.log.check_level(snapshot.mark.level())?;
        // A learner lacks messages until it has caught up, so the resync marker blocks its
        // promotion. A voter needs no marker, because it could not win an election.
        if self.is_learner {
            self.log.mark_needs_resync().await?;
        }
        self.log.save_received(snapshot).await
    }

    /// Saves the snapshot, and deletes the segments that it covers.
    async fn save_on_full_disk(&self, snapshot: Checkpoint) -> std::io::Result<()> {
        self.log.check_level(snapshot.mark.level())?;
        let saved = self.save(snapshot.clone()).await;
        self.log.delete_segments_before(snapshot.mark.id).await?;
        match saved {
            Ok(()) => Ok(()),
            Err(_) => self.save(snapshot).await,
        }
    }

    async fn check_offer(
        &self,
        part: &SnapshotPart,
        shortage: Option<u64>,
    ) -> Result<(), InboundError> {
        let log = &self.log;
        let is_reached = log.reaches(part.id).await;
        let end = log.end_position();
        let is_aligned = part.end == end || log.segment_of(part.end) == Some(part.end);
        let offer = Offer {
            is_witness: log.is_witness(),
            is_reached: is_reached?,
            replaces_segments: is_aligned && log.has_segments_before(part.id),
            shortage,
            local: end.saturating_sub(log.reader().first_position()),
            retained: part.retained,
        };
        offer.check()
    }

    /// Accepts a chunk of the leader's snapshot, and saves the snapshot once it is complete.
    /// Returns the number of bytes received so far. `shortage` is set if the disk is full.
    pub async fn receive(
        &self,
        from: NodeId,
        part: SnapshotPart,
        bytes: Bytes,
        shortage: Option<u64>,
    ) -> Result<u64, InboundError> {
        let leader = Vote {
            term: part.term,
            voted_for: from,
            committed: true,
        };
        if self.log.vote() != Some(leader) || part.id.term > part.term {
            return Err(InboundError::OtherLeader(NodeName(from)));
        }
        let mut partial = self.partial.lock().await;
        if *self.saved.borrow() {
            return Ok(part.total);
        }
        self.check_offer(&part, shortage).await?;
        if part.total == 0 {
            return Ok(0);
        }
        let received = partial.add(&part, &bytes);
        let whole = if self.log.is_witness() && received > 0 {
            snapshot::decode_without_image(&std::mem::take(&mut partial.bytes))
        } else if received < part.total.min(SNAPSHOT_BYTES_MAX) {
            return Ok(received);
        } else {
            snapshot::decode(&std::mem::take(&mut partial.bytes).into())
        };
        let whole = whole
            .filter(|whole| whole.mark.id == part.id)
            .ok_or(InboundError::SnapshotDamaged)?;
        let saved = match shortage {
            Some(_) => self.save_on_full_disk(whole).await,
            None => self.save(whole).await,
        };
        if let Err(error) = saved {
            tracing::warn!(
                %error,
                "cannot save the leader's snapshot, so this node cannot catch up; check the disk"
            );
            return Err(error.into());
        }
        self.saved.send_replace(true);
        Ok(part.total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_accepted_only_if_it_lets_the_replica_catch_up() {
        // Columns: reached, replaces segments, shortage, the leader's log, accepted. The local log
        // has 100 bytes.
        for (is_reached, replaces_segments, shortage, retained, accepted) in [
            (false, false, None, 900, true),
            (true, true, None, 10, false),
            (true, true, Some(30), 70, true),
            (true, true, Some(30), 71, false),
            (true, false, Some(30), 10, false),
            (false, false, Some(30), 70, true),
            (false, true, Some(101), 0, false),
            (false, true, Some(1), u64::MAX, false),
        ] {
            let mut offer = Offer {
                is_witness: false,
                is_reached,
                replaces_segments,
                shortage,
                local: 100,
                retained,
            };
            assert_eq!(offer.check().is_ok(), accepted, "{offer:?}");
            offer.is_witness = true;
            assert_eq!(offer.check().is_ok(), !is_reached, "{offer:?}");
        }
    }

    #[test]
    fn an_interrupted_snapshot_transfer_resumes_at_its_offset() {
        let mut partial = Partial::default();
        // Columns: snapshot index, offset of a four-byte chunk, expected bytes received.
        for (index, offset, received) in [
            (7, 0, 4),
            (7, 4, 8),
            (7, 0, 8),
            (7, 12, 8),
            (7, 8, 12),
            (9, 12, 0),
            (9, 0, 4),
        ] {
            let part = SnapshotPart {
                term: 1,
                id: EntryId { term: 1, index },
                end: 0,
                retained: 0,
                total: 16,
                offset,
            };
            assert_eq!(partial.add(&part, b"part"), received, "{part:?}");
        }
    }
}
