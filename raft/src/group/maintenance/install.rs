//! Receipt of the leader's snapshot on a replica that lacks entries which the leader has purged.
//!
//! The replica collects the chunks, saves the snapshot and restarts. Startup then installs it
//! (`log::snapshot`), so the same code runs with or without a crash. A running Raft core never
//! installs a snapshot, because this version of openraft has bugs in that path (openraft issues
//! 2116 and 2170).

use bytes::Bytes;
use tokio::sync::{Mutex, watch};

use crate::log::format::snapshot;
use crate::log::{Log, Vote};
use crate::peer::SnapshotPart;
use crate::types::{Checkpoint, EntryId, NodeId, NodeName};

const SNAPSHOT_BYTES_MAX: u64 = 4 << 30;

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
        // A learner lacks messages until it has caught up, so the resync marker blocks its
        // promotion. A voter needs no marker, because it could not win an election.
        if self.is_learner {
            self.log.mark_needs_resync().await?;
        }
        self.log.save_received(snapshot).await
    }

    /// Accepts a chunk of the leader's snapshot, and saves the snapshot once it is complete.
    /// Returns the number of bytes received so far.
    pub async fn receive(
        &self,
        from: NodeId,
        part: SnapshotPart,
        bytes: Bytes,
    ) -> Result<u64, String> {
        let leader = Vote {
            term: part.term,
            voted_for: from,
            committed: true,
        };
        if self.log.vote() != Some(leader) || part.id.term > part.term {
            return Err(format!("this node does not follow {}", NodeName(from)));
        }
        let mut partial = self.partial.lock().await;
        if *self.saved.borrow() {
            return Ok(part.total);
        }
        let received = partial.add(&part, &bytes);
        if received < part.total.min(SNAPSHOT_BYTES_MAX) {
            return Ok(received);
        }
        let whole = snapshot::decode(&std::mem::take(&mut partial.bytes).into());
        let whole = whole
            .filter(|whole| whole.mark.id == part.id)
            .ok_or("the snapshot is damaged")?;
        if let Err(error) = self.save(whole).await {
            tracing::warn!(%error, "cannot save the leader's snapshot, so this node cannot catch up; check the disk");
            return Err(error.to_string());
        }
        self.saved.send_replace(true);
        Ok(received)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
                total: 16,
                offset,
            };
            assert_eq!(partial.add(&part, b"part"), received, "{part:?}");
        }
    }
}
