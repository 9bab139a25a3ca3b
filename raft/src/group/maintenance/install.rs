//! A replica that lacks entries which its leader has purged: it gathers the leader's snapshot, saves it, and starts again.
//!
//! The start installs it (`log::snapshot`). So there is one way, with or without a crash, and none through a running core, which
//! this version of openraft gets wrong (its issues 2116 and 2170).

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
    /// Outlasts connections and leaders.
    partial: Mutex<Partial>,
    /// True once a snapshot waits for the next start.
    pub saved: watch::Sender<bool>,
}

#[derive(Default)]
struct Partial {
    of: (EntryId, u64),
    bytes: Vec<u8>,
}

impl Partial {
    /// Takes the part if it is the next one; the bytes that are here.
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
        // It has no message until it has caught up: nobody may make it the master before. A voter would not be elected.
        if self.is_learner {
            self.log.mark_lost().await?;
        }
        self.log.save_received(snapshot).await
    }

    /// See [`crate::peer::Inbound::snapshot`].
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
            tracing::warn!(%error, "the leader's snapshot cannot be saved");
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
    fn a_transfer_goes_on_where_it_was_broken_off() {
        let mut partial = Partial::default();
        // Snapshot, offset of four bytes: what is there afterwards.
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
