//! Snapshot storage. The snapshot is the state machine checkpoint that replaces the purged entries
//! (Raft thesis section 5.1).
//!
//! A snapshot cannot be rebuilt, so it is stored twice, and a damaged copy is restored from the
//! other. A snapshot received from the leader is kept in a third file until the next start installs
//! it. `group::maintenance::purge` decides when a snapshot is saved.

use std::io;

use tokio::sync::watch;

use super::Log;
use super::error::OpenError;
use super::format::snapshot::{COPIES, RECEIVED, read, write};
use super::shared::Shared;
use crate::types::{AppliedMark, Checkpoint, EntryId};

impl Shared {
    /// Atomically and durably writes `snapshot` to each of the named files.
    fn write_snapshot(&self, names: &[&str], snapshot: &Checkpoint) -> io::Result<()> {
        write(&*self.files, &self.options.dir, names, snapshot)
    }

    /// Returns the newest intact snapshot in the two files or in memory, and rewrites each file
    /// that differs. Blocks on disk I/O.
    pub(super) fn snapshot(&self) -> io::Result<Option<Checkpoint>> {
        let mut kept = self.snapshots.copies.lock();
        let found = COPIES.map(|name| read(self.files.as_ref(), &self.options.dir.join(name)));
        let whole = found.iter().flatten().flatten().chain(&*kept);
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
                    Ok(()) => tracing::warn!(
                        "{name} was damaged, missing or outdated, and was restored from another \
                         copy of the snapshot"
                    ),
                    Err(error) => {
                        tracing::warn!(
                            %error,
                            "cannot restore {name} from the other snapshot copy, so only one copy \
                             is usable; check the disk"
                        )
                    }
                }
            }
        }
        Ok(Some(kept.insert(newest).clone()))
    }
}

impl Log {
    /// Returns the last entry and the membership that the durable snapshot includes.
    pub fn snapshot_mark(&self) -> Option<AppliedMark> {
        self.shared.snapshots.mark.lock().clone()
    }

    /// Subscribes to the checkpoints passed to [`super::LogReader::purge_before`].
    pub fn wanted_snapshots(&self) -> watch::Receiver<Option<Checkpoint>> {
        self.shared.snapshots.wanted.subscribe()
    }

    pub async fn snapshot(&self) -> io::Result<Option<Checkpoint>> {
        let shared = self.shared.clone();
        self.blocking(move || shared.snapshot()).await
    }

    /// Durably saves a snapshot. The entries that it covers may be purged afterwards.
    pub async fn save_snapshot(&self, snapshot: Checkpoint) -> io::Result<()> {
        self.require_level(snapshot.mark.level()).await?;
        let shared = self.shared.clone();
        self.blocking(move || {
            let mut kept = shared.snapshots.copies.lock();
            shared.write_snapshot(&COPIES, &snapshot)?;
            *shared.snapshots.mark.lock() = Some(snapshot.mark.clone());
            *kept = Some(snapshot);
            Ok(())
        })
        .await
    }

    /// Durably saves a snapshot from the leader, to be installed at the next start.
    pub async fn save_received(&self, snapshot: Checkpoint) -> io::Result<()> {
        self.require_level(snapshot.mark.level()).await?;
        let shared = self.shared.clone();
        self.blocking(move || shared.write_snapshot(&[RECEIVED], &snapshot))
            .await
    }

    /// Installs a received snapshot, if any, and purges the log up to the current snapshot.
    ///
    /// Must be called at startup, before Raft runs. If a crash interrupts it, the next call
    /// completes the work.
    pub async fn begin_at_snapshot(&self) -> io::Result<()> {
        let (files, path) = (
            self.shared.files.clone(),
            self.shared.options.dir.join(RECEIVED),
        );
        // Skip the snapshot if a leader has since replicated the entries that it covers.
        if let Some(received) = read(files.as_ref(), &path)?
            && !self.reaches(received.mark.id).await?
        {
            tracing::info!(
                position = received.mark.end,
                "installing the leader's snapshot in place of the local log"
            );
            self.save_snapshot(received).await?;
        }
        let mark = self.snapshot().await?.map(|snapshot| snapshot.mark);
        if mark.as_ref().map(|mark| mark.id.index) < self.purged().map(|id| id.index) {
            let dir = self.shared.options.dir.clone();
            return Err(io::Error::other(OpenError::SnapshotLost(dir)));
        }
        if let Some(mark) = &mark {
            // The snapshot's last entry is committed. A different entry at that index, and
            // everything after it, can never commit.
            //
            // If the log ends with the snapshot's entry, the truncation makes the purge remove the
            // active segment too, which must not hold entries from before the snapshot.
            let is_last = self.appended() == Some(mark.id) && self.purged() != Some(mark.id);
            if is_last || !self.reaches(mark.id).await? {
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

    /// Returns whether this log contains the committed entry `id` or has purged it.
    pub async fn reaches(&self, id: EntryId) -> io::Result<bool> {
        if self.purged().is_some_and(|purged| purged.index >= id.index) {
            return Ok(true);
        }
        let log = self.clone();
        let found = self.read_repaired(move || log.last_of_terms(id.index, id.index));
        Ok(found.await? == [id])
    }
}
