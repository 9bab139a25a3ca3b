//! Background fsync for `ASYNC_FLUSH`, so that appends do not wait for the disk.

use std::io;

use quorumlog_runtime::env::WriterMode;

use super::Writer;
use super::active::Syncing;

/// Number of unsynced bytes that triggers an fsync before the timer does. This bounds the fsync at
/// a segment roll, which blocks all appends.
const SYNC_BYTES: u64 = 8 << 20;

impl Writer {
    /// Starts a background fsync if at least [`SYNC_BYTES`] are unsynced.
    pub(super) fn sync_early(&mut self) -> io::Result<()> {
        if self.written.1.saturating_sub(self.durable.1) >= SYNC_BYTES {
            self.start_background_sync()
        } else {
            Ok(())
        }
    }

    /// Starts a background fsync of the written data, unless one is already running.
    pub(super) fn start_background_sync(&mut self) -> io::Result<()> {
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

    /// Processes the result of the background fsync if it has finished.
    pub(super) fn collect_finished_sync(&mut self) -> io::Result<()> {
        match &self.syncing {
            Some(syncing) if syncing.thread.is_finished() => self.finish_sync(),
            _ => Ok(()),
        }
    }

    /// Waits for the background fsync, if one is running.
    pub(super) fn finish_sync(&mut self) -> io::Result<()> {
        let Some(syncing) = self.syncing.take() else {
            return Ok(());
        };
        let synced = syncing.thread.join();
        synced.unwrap_or_else(|_| Err(io::Error::other("the fsync thread panicked")))?;
        self.durable = syncing.covers;
        self.progress(syncing.covers, true);
        Ok(())
    }

    /// Makes all written data durable before returning.
    pub(super) fn sync_all(&mut self) -> io::Result<()> {
        self.finish_sync()?;
        if self.dirty { self.sync() } else { Ok(()) }
    }
}
