//! Segment roll: seals the active segment and starts the next one in a preallocated file.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumlog_runtime::env::{LogFile, WriterMode, is_full};

use super::active::Active;
use super::{Writer, wait};
use crate::log::format::header::Mark;
use crate::log::format::segment::{self, Segment};
use crate::log::shared::Shared;
use crate::log::shared::queue::Sealed;
use crate::timeline::Work;

impl Writer {
    /// Seals the active segment and makes `segment` active.
    ///
    /// The new header, the directory and the vote file are fsynced strictly in that order. In any
    /// other order, a power loss could leave a log that recovery rejects.
    pub(super) fn roll(&mut self, segment: Arc<Segment>, sealed: Option<Sealed>) -> io::Result<()> {
        self.write()?;
        let _work = self.shared.timeline.begin(Work::Roll);
        assert_eq!(segment.header.first, self.written.1, "a gap in the log");
        let file = self.next_file(segment.header.capacity)?;
        let committed = self.shared.state.lock().committed;
        let write_header = || segment::write_header(file.as_ref(), &segment.header, committed);
        self.sync_concurrently(&write_header)?;
        if let Some(active) = &mut self.active {
            // This mark needs no fsync. Without it, a start also reads the end of the segment, to
            // check that no file is lost after it.
            active.write_mark(self.durable, committed)?;
        }
        let files = self.shared.files.clone();
        let before = sealed
            .as_ref()
            .map(|(full, table)| (full.clone(), table.end));
        if let Some((full, table)) = sealed {
            match table.write(files.as_ref(), &full.table_path()) {
                // A missing table is rebuilt from the segment on demand.
                Err(error) if is_full(&error) => {}
                written => written?,
            }
            // Cache the table before unpinning it: a reader falls back to the cached table, which
            // could otherwise be stale.
            self.shared.state.lock().keep_table(table);
            *full.pinned.lock() = None;
        }
        segment::install(files.as_ref(), &self.shared.log_dir, &segment)?;
        // Record the segment before writing entries to it, so that recovery detects its loss.
        self.vote.save_newest(Some(segment.header.first))?;
        if let Some((full, end)) = before {
            segment::release_unused(files.as_ref(), &full, end)?;
        }
        let mark = Mark {
            position: segment.header.first,
            last: segment.header.prev,
            committed,
        };
        self.active = Some(Active::new(&self.shared, segment, file, (1, mark))?);
        self.prepare_next();
        Ok(())
    }

    /// Fsyncs the active segment while `other` runs concurrently. A sealed segment is always fully
    /// durable, even under `ASYNC_FLUSH`.
    fn sync_concurrently(&mut self, other: &(dyn Fn() -> io::Result<()> + Sync)) -> io::Result<()> {
        std::thread::scope(|scope| {
            let thread = match self.shared.writer {
                WriterMode::Thread => std::thread::Builder::new().spawn_scoped(scope, other).ok(),
                WriterMode::Task => None,
            };
            self.sync_all()?;
            self.complete_written();
            match thread {
                Some(thread) => thread.join().unwrap_or_else(|_| {
                    Err(io::Error::other("the segment header thread panicked"))
                }),
                None => other(),
            }
        })
    }

    /// Returns the file for the next segment, using the preallocated file if it has the right
    /// capacity.
    fn next_file(&mut self, capacity: u64) -> io::Result<Arc<dyn LogFile>> {
        let is_usable = |prepared: &dyn LogFile| {
            let path = self.shared.log_dir.join(segment::PREPARED);
            capacity == self.shared.options.segment_bytes && prepared.len_at(&path).is_ok()
        };
        // Always wait for the preallocation, because a replacement file has the same name.
        match self.prepared.take().map(wait) {
            Some(Ok(prepared)) if is_usable(&*prepared) => Ok(prepared),
            Some(Err(error)) if !is_full(&error) => Err(error),
            // The file has the wrong size or was deleted, or the disk was full earlier.
            _ => self.make(capacity),
        }
    }

    /// Creates a segment file that is needed immediately. Entries that were already accepted may
    /// use the disk reserve.
    fn make(&self, capacity: u64) -> io::Result<Arc<dyn LogFile>> {
        let files = self.shared.files.as_ref();
        let is_sparse = self.shared.has_sparse_segments.load(Ordering::Acquire);
        match segment::prepare(files, &self.shared.log_dir, capacity, 0) {
            // A purge may have used the space of the preallocated file.
            Err(error) if is_sparse && is_full(&error) => {
                segment::prepare_sparse(files, &self.shared.log_dir, capacity, 0)
            }
            made => made,
        }
    }

    /// Starts preallocating the next segment file in the background. If the disk is too full, sets
    /// `next_segment_missing`, which makes the gate reject writes.
    pub(super) fn prepare_next(&mut self) {
        let shared = self.shared.clone();
        let prepare = move || {
            let _work = shared.timeline.begin(Work::Roll);
            let made = preallocate(&shared);
            let full = matches!(&made, Err(error) if is_full(error));
            shared.next_segment_missing.store(full, Ordering::Release);
            made
        };
        if self.shared.writer == WriterMode::Thread {
            self.prepared = std::thread::Builder::new()
                .name("log-prepare".to_string())
                .spawn(prepare)
                .ok();
        }
    }
}

/// Preallocates the next segment file.
///
/// Without a next segment, the log may be unable to record the deletion that would free space. A
/// log that has started in that state therefore uses sparse files. They keep their capacity: with
/// other boundaries than its peers, this replica would reject their deletions.
fn preallocate(shared: &Shared) -> io::Result<Arc<dyn LogFile>> {
    let capacity = shared.options.segment_bytes;
    let reserve = shared.options.reserve;
    let prepare =
        |bytes, reserve| segment::prepare(&*shared.files, &shared.log_dir, bytes, reserve);
    if !shared.has_sparse_segments.load(Ordering::Acquire) {
        return prepare(capacity, reserve);
    }
    // The active segment may be sparse, and needs room too.
    match prepare(capacity, reserve + capacity) {
        Ok(file) => {
            shared.has_sparse_segments.store(false, Ordering::Release);
            Ok(file)
        }
        Err(error) if is_full(&error) => {
            segment::prepare_sparse(&*shared.files, &shared.log_dir, capacity, reserve)
        }
        Err(error) => Err(error),
    }
}
