//! The snapshot: the state machine's checkpoint at the log's beginning, which stands for all entries that were purged.
//!
//! Nothing can make it again, so it is kept twice and each copy mends the other. One that a leader has sent lies beside them
//! until the next start. When a snapshot is taken is `group::purge`'s to say.

use std::io;

use tokio::sync::watch;

use super::Log;
use super::format::snapshot::{COPIES, RECEIVED, encode, read};
use super::shared::Shared;
use crate::types::{AppliedMark, Checkpoint, EntryId};

impl Shared {
    /// Each file is the old one or whole, and durable when this returns.
    fn write_snapshot(&self, names: &[&str], snapshot: &Checkpoint) -> io::Result<()> {
        let (dir, bytes) = (&self.options.dir, encode(snapshot));
        for name in names {
            let temporary = dir.join(format!("{name}.tmp"));
            let file = self.files.open(&temporary, true)?;
            file.set_len(0)?;
            file.write_all_at(&[&bytes], 0)?;
            file.sync_data()?;
            self.files.rename(&temporary, &dir.join(name))?;
        }
        self.files.sync_dir(dir)
    }

    /// The newer of the whole copies; the other one is made like it. Waits for the disk.
    pub(super) fn snapshot(&self) -> io::Result<Option<Checkpoint>> {
        let _copies = self.snapshots.copies.lock();
        let found = COPIES.map(|name| read(self.files.as_ref(), &self.options.dir.join(name)));
        let whole = found.iter().flatten().flatten();
        let Some(newest) = whole.max_by_key(|copy| copy.mark.id.index).cloned() else {
            let [first, second] = found;
            return first.and(second);
        };
        for (name, copy) in COPIES.into_iter().zip(found) {
            if copy
                .ok()
                .flatten()
                .is_none_or(|copy| copy.mark != newest.mark)
            {
                match self.write_snapshot(&[name], &newest) {
                    Ok(()) => tracing::warn!("{name} was made again from the other copy"),
                    Err(error) => tracing::warn!(%error, "{name} cannot be made again"),
                }
            }
        }
        Ok(Some(newest))
    }
}

impl Log {
    /// Up to where the durable snapshot reaches.
    pub fn snapshot_mark(&self) -> Option<AppliedMark> {
        self.shared.snapshots.mark.lock().clone()
    }

    /// The checkpoints that the state machine gives to [`super::LogReader::purge_before`].
    pub fn wanted_snapshots(&self) -> watch::Receiver<Option<Checkpoint>> {
        self.shared.snapshots.wanted.subscribe()
    }

    pub async fn snapshot(&self) -> io::Result<Option<Checkpoint>> {
        let shared = self.shared.clone();
        self.blocking(move || shared.snapshot()).await
    }

    /// The entries that it covers may be purged when this returns.
    pub async fn save_snapshot(&self, snapshot: Checkpoint) -> io::Result<()> {
        let shared = self.shared.clone();
        self.blocking(move || {
            let _copies = shared.snapshots.copies.lock();
            shared.write_snapshot(&COPIES, &snapshot)?;
            *shared.snapshots.mark.lock() = Some(snapshot.mark);
            Ok(())
        })
        .await
    }

    /// Keeps a leader's snapshot for the next start.
    pub async fn save_received(&self, snapshot: Checkpoint) -> io::Result<()> {
        let shared = self.shared.clone();
        self.blocking(move || shared.write_snapshot(&[RECEIVED], &snapshot))
            .await
    }

    /// Makes the log begin behind its snapshot, or behind one that was received. For a start, before Raft runs; a crash at any
    /// step leaves what the next start finishes.
    pub async fn begin_at_snapshot(&self) -> io::Result<()> {
        let (files, path) = (
            self.shared.files.clone(),
            self.shared.options.dir.join(RECEIVED),
        );
        // Another leader may have sent the entries themselves meanwhile.
        if let Some(received) = read(files.as_ref(), &path)?
            && !self.reaches(received.mark.id).await?
        {
            tracing::info!(
                position = received.mark.end,
                "the log begins anew, at the leader's snapshot"
            );
            self.save_snapshot(received).await?;
        }
        let mark = self.snapshot().await?.map(|snapshot| snapshot.mark);
        if mark.as_ref().map(|mark| mark.id.index) < self.purged().map(|id| id.index) {
            return Err(io::Error::other(
                "both snapshot.0 and snapshot.1 are damaged or missing, and the entries that they stand for are deleted: empty \
                 the data directory while all other nodes are up, and let the node be filled again",
            ));
        }
        if let Some(mark) = &mark {
            // The snapshot's entry is committed: another one at its index, and what follows that, never will be.
            if !self.reaches(mark.id).await? {
                self.truncate_after(mark.id.index.checked_sub(1)).await?;
            }
            self.purge(mark.id, Some(mark.end)).await?;
        }
        *self.shared.snapshots.mark.lock() = mark;
        if files.exists(&path)? {
            files.remove(&path)
        } else {
            Ok(())
        }
    }

    /// Whether this log has a committed entry, or has purged it.
    async fn reaches(&self, id: EntryId) -> io::Result<bool> {
        if self.purged().is_some_and(|purged| purged.index >= id.index) {
            return Ok(true);
        }
        let log = self.clone();
        let found = self.read_repaired(move || log.last_of_terms(id.index, id.index));
        Ok(found.await? == [id])
    }
}
