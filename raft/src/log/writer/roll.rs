//! Going on in the next segment: its file, made ahead of time, and sealing the full one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::active::Active;
use super::{Writer, wait};
use crate::env::{LogFile, WriterMode, is_full};
use crate::log::format::header::Mark;
use crate::log::format::segment::{self, Segment};
use crate::log::shared::queue::Sealed;

impl Writer {
    /// Seals the full segment and begins the next one. Waits for the disk three times; each wait must be over before the
    /// next one begins, or a power cut could leave a log that no start accepts.
    pub(super) fn roll(&mut self, segment: Arc<Segment>, sealed: Option<Sealed>) -> io::Result<()> {
        self.write()?;
        let file = self.next_file(segment.header.capacity)?;
        let committed = self.shared.state.lock().committed;
        let write_header = || segment::write_header(file.as_ref(), &segment.header, committed);
        self.sync_beside(&write_header)?;
        let files = self.shared.files.clone();
        let before = sealed
            .as_ref()
            .map(|(full, table)| (full.clone(), table.end));
        if let Some((full, table)) = sealed {
            match table.write(files.as_ref(), &full.table_path()) {
                // It is made again from the segment when it is missed.
                Err(error) if is_full(&error) => {}
                written => written?,
            }
            // In this order: a reader that finds no pinned table takes the one that is kept, which may be older.
            self.shared.state.lock().keep_table(table);
            *full.pinned.lock() = None;
        }
        segment::install(files.as_ref(), &self.shared.log_dir, &segment)?;
        // Nothing is written to the segment before it would be missed.
        self.vote.save_newest(Some(segment.header.first))?;
        if let Some((full, end)) = before {
            segment::release_unused(files.as_ref(), &full, end)?;
        }
        self.active = Some(Active {
            file,
            unmarked_groups: 0,
            mark_sequence: 1,
            mark: Mark {
                position: segment.header.first,
                last: segment.header.prev,
                committed,
            },
            segment,
        });
        self.prepare_next();
        Ok(())
    }

    /// Syncs the active segment while `other` waits for another file. A sealed segment is durable as a whole, however
    /// entries are flushed.
    fn sync_beside(&mut self, other: &(dyn Fn() -> io::Result<()> + Sync)) -> io::Result<()> {
        std::thread::scope(|scope| {
            let thread = match self.shared.writer {
                WriterMode::Thread => std::thread::Builder::new().spawn_scoped(scope, other).ok(),
                WriterMode::Task => None,
            };
            self.sync_all()?;
            self.answer_written();
            match thread {
                Some(thread) => thread
                    .join()
                    .unwrap_or_else(|_| Err(io::Error::other("beginning a segment panicked"))),
                None => other(),
            }
        })
    }

    /// The file for the next segment: the prepared one if it fits.
    fn next_file(&mut self, capacity: u64) -> io::Result<Arc<dyn LogFile>> {
        // Both have the same name: the other one is waited for in any case.
        match self.prepared.take().map(wait) {
            Some(Ok(prepared)) if capacity == self.shared.options.segment_bytes => Ok(prepared),
            Some(Err(error)) if !is_full(&error) => Err(error),
            // Of the wrong size; or there was no space then, which says nothing of now.
            _ => self.make(capacity),
        }
    }

    /// Makes a segment's file that is needed now: what was accepted may use the reserve.
    fn make(&self, capacity: u64) -> io::Result<Arc<dyn LogFile>> {
        segment::prepare(
            self.shared.files.as_ref(),
            &self.shared.log_dir,
            capacity,
            0,
        )
    }

    /// Begins to make the next segment's file. Without the space for it nothing is lost yet: the active segment
    /// has room, and the node takes nothing new until there is space.
    pub(super) fn prepare_next(&mut self) {
        let shared = self.shared.clone();
        let prepare = move || {
            let options = &shared.options;
            let made = segment::prepare(
                shared.files.as_ref(),
                &shared.log_dir,
                options.segment_bytes,
                options.reserve,
            );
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
