//! Asynchronous flushing: what is written is synced beside the writing, so that writes need not wait for it.

use std::io;

use super::Writer;
use super::active::Syncing;
use crate::env::WriterMode;

/// So many written bytes are synced before their time: what a full segment still has to sync, all writes wait for.
const SYNC_BYTES: u64 = 8 << 20;

impl Writer {
    /// Begins to sync if much waits for it.
    pub(super) fn sync_early(&mut self) -> io::Result<()> {
        if self.written.1.saturating_sub(self.durable.1) >= SYNC_BYTES {
            self.sync_beside_writing()
        } else {
            Ok(())
        }
    }

    /// Begins to sync what is written, unless a sync runs already.
    pub(super) fn sync_beside_writing(&mut self) -> io::Result<()> {
        self.collect_finished_sync()?;
        let Some(active) = self.active.as_ref().filter(|_| self.dirty) else {
            return Ok(());
        };
        if self.shared.writer == WriterMode::Task {
            return self.sync();
        }
        if self.syncing.is_none() {
            let file = active.file.clone();
            let thread = std::thread::Builder::new().name("log-sync".to_string());
            let Ok(thread) = thread.spawn(move || file.sync_data()) else {
                return self.sync();
            };
            let covers = self.written;
            self.syncing = Some(Syncing { thread, covers });
            self.dirty = false;
        }
        Ok(())
    }

    /// Takes note of a sync that has ended.
    pub(super) fn collect_finished_sync(&mut self) -> io::Result<()> {
        match &self.syncing {
            Some(syncing) if syncing.thread.is_finished() => self.finish_sync(),
            _ => Ok(()),
        }
    }

    /// Waits for the sync that runs, if one does.
    pub(super) fn finish_sync(&mut self) -> io::Result<()> {
        let Some(syncing) = self.syncing.take() else {
            return Ok(());
        };
        let synced = syncing.thread.join();
        synced.unwrap_or_else(|_| Err(io::Error::other("syncing the log panicked")))?;
        self.durable = syncing.covers;
        self.progress(syncing.covers, true);
        Ok(())
    }

    /// Everything that is written is durable when this returns.
    pub(super) fn sync_all(&mut self) -> io::Result<()> {
        self.finish_sync()?;
        if self.dirty { self.sync() } else { Ok(()) }
    }
}
