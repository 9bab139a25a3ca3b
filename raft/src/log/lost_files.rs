//! Detection and replacement of the files that an open log has lost.
//!
//! A deleted file stays usable through open descriptors, so only a lookup by name detects the loss.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Log;
use super::format::header::Header;
use super::format::segment::{self, Segment};
use super::repair::gaps::{Gap, covers};
use super::repair::replacement::Replacement;
use super::shared::queue::{Job, Repair};
use super::shared::state::State;
use crate::types::{EntryId, Position};

/// A segment that the writer no longer uses, captured at one point in time.
#[derive(Clone)]
pub(crate) struct Closed {
    segment: Arc<Segment>,
    next: Header,
    generation: u64,
}

impl Closed {
    /// Returns the segment at offset `at` of the log, if a later segment has a durable entry.
    fn at(state: &State, at: usize) -> Option<Closed> {
        let next = state.segments.get(at + 1)?.header;
        (next.first < state.durable_end).then(|| Closed {
            segment: state.segments[at].clone(),
            next,
            generation: state.generation,
        })
    }

    pub fn first(&self) -> Position {
        self.segment.header.first
    }

    /// Returns the range that must be fetched if this segment is lost.
    pub fn gap(&self) -> Gap {
        Gap {
            first: self.first(),
            prev: self.segment.header.prev,
            capacity: Some(self.segment.header.capacity),
            next: self.next,
        }
    }
}

impl Log {
    fn closed_segments(&self) -> Vec<Closed> {
        let state = self.shared.state.lock();
        (0..).map_while(|at| Closed::at(&state, at)).collect()
    }

    /// Returns the segment that starts at `first`, unless it is active or no longer in the log.
    pub fn closed(&self, first: Position) -> Option<Closed> {
        let state = self.shared.state.lock();
        Closed::at(&state, state.segment_of(first)?).filter(|closed| closed.first() == first)
    }

    /// Checks that the segment's file can be opened by name and is long enough. Blocks.
    pub fn probe(&self, closed: &Closed) -> io::Result<()> {
        let segment = &closed.segment;
        let len = self.shared.files.open(&segment.path, false)?.len()?;
        if len < segment.offset(closed.next.first) {
            let text = format!("the file was truncated to {len} bytes");
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        Ok(())
    }

    /// Reports the closed segments whose files are lost as damaged, and makes the writer check its
    /// own files. The writer restores lost metadata files, and fails if the active segment is lost.
    pub async fn check_files(&self) -> io::Result<()> {
        let log = self.clone();
        let probe_all = move || {
            for closed in log.closed_segments() {
                if let Err(error) = log.probe(&closed) {
                    log.shared.report_lost(&closed.segment, &error);
                }
            }
            Ok(())
        };
        self.blocking(probe_all).await?;
        let what = Repair::Files.into();
        self.wait(|done| self.push(Job::Repair { what, done }))
            .await
    }

    /// Durably replaces the file of a closed segment. Fails if the segment was purged or the log
    /// was truncated after `closed` was captured.
    pub async fn replace(&self, closed: &Closed, with: Replacement) -> io::Result<()> {
        self.submit_repair(&closed.segment, closed.generation, Repair::Segment(with))
            .await?;
        let repairs = &self.damaged_segments().repairs;
        repairs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Ends the damage report of the segment that starts at `first`. Readers open its file again,
    /// because a cached descriptor may refer to a file that was replaced.
    pub fn mark_repaired(&self, first: Position) {
        if let Some(closed) = self.closed(first) {
            self.shared.state.lock().open_files.close(&[closed.segment]);
        }
        self.damaged_segments().remove(first);
    }

    /// Returns whether a snapshot that ends with the entry `id` replaces a closed segment.
    pub fn has_segments_before(&self, id: EntryId) -> bool {
        let oldest = Closed::at(&self.shared.state.lock(), 0);
        oldest.is_some_and(|oldest| covers(id, &oldest.next))
    }

    /// Frees disk space by deleting the closed segments that a snapshot which ends with the entry
    /// `id` replaces.
    ///
    /// The node must restart afterwards. Startup closes the gap with the received snapshot, or with
    /// a peer's snapshot if none was saved.
    pub async fn delete_segments_before(&self, id: EntryId) -> io::Result<()> {
        let closed = self.closed_segments().into_iter();
        let covered = closed.filter(|closed| covers(id, &closed.next));
        let covered: Vec<_> = covered.map(|closed| closed.segment).collect();
        let shared = self.shared.clone();
        self.blocking(move || {
            for segment in &covered {
                segment::remove(&*shared.files, &segment.path)?;
            }
            shared.state.lock().open_files.close(&covered);
            shared.files.sync_dir(&shared.log_dir)
        })
        .await
    }
}
