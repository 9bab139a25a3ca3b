//! The active segment, which receives appends, and its durable mark: the header record of how much
//! of the log has been fsynced.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::direct::DirectAppender;
use crate::env::LogFile;
use crate::log::format::header::{self, Mark};
use crate::log::format::segment::Segment;
use crate::log::shared::Shared;
use crate::sabotage::{self, Sabotage};
use crate::types::{EntryId, Position};

/// The writer's state for the active segment.
pub(super) struct Active {
    pub segment: Arc<Segment>,
    pub file: Arc<dyn LogFile>,
    /// The state of direct I/O, or `None` if appends use the page cache.
    pub direct: Option<DirectAppender>,
    /// Length of the file when the segment became active. The writer never shortens it.
    pub len: u64,
    pub mark_sequence: u64,
    pub mark: Mark,
    /// Number of batches written since the durable mark was last updated.
    pub unmarked_groups: u32,
}

/// An fsync of the active segment that runs on a background thread.
pub(super) struct Syncing {
    pub thread: JoinHandle<io::Result<()>>,
    /// The last entry that this fsync makes durable, and its end position.
    pub covers: (Option<EntryId>, Position),
}

impl Active {
    /// Makes `segment`, whose file is `file`, the active segment. `mark` is its newest durable
    /// mark.
    pub fn new(
        shared: &Shared,
        segment: Arc<Segment>,
        file: Arc<dyn LogFile>,
        (mark_sequence, mark): (u64, Mark),
    ) -> io::Result<Active> {
        let len = file.len()?;
        let is_direct = shared.options.direct_io && shared.options.flush.waits();
        let direct = is_direct.then(|| shared.files.open_direct(&segment.path));
        let direct = direct.transpose()?.flatten();
        Ok(Active {
            segment,
            file,
            direct: direct.map(|direct| DirectAppender::new(direct, len)),
            len,
            mark_sequence,
            mark,
            unmarked_groups: 0,
        })
    }

    /// Writes `buffers` at `position`, which is the end of the log. Does not fsync.
    pub fn append(&mut self, buffers: &[&[u8]], position: Position) -> io::Result<()> {
        let offset = self.segment.offset(position);
        match &mut self.direct {
            Some(direct) => direct.append(self.file.as_ref(), buffers, offset),
            None => self.file.write_all_at(buffers, offset),
        }
    }

    /// Fails if the file no longer has the segment's name, or was truncated.
    pub fn check_linked(&self) -> io::Result<()> {
        let what = match self.file.len_at(&self.segment.path) {
            Ok(len) if len >= self.len => return Ok(()),
            _ if sabotage::on(Sabotage::UnlinkedAcknowledged) => return Ok(()),
            Ok(len) => format!("it was truncated to {len} bytes"),
            Err(error) => error.to_string(),
        };
        let path = self.segment.path.display();
        Err(io::Error::other(format!(
            "{path}, the active segment, was lost while in use: {what}"
        )))
    }

    /// Writes the durable mark if `durable` has advanced, and returns whether it did. Does not
    /// fsync.
    pub fn write_mark(
        &mut self,
        durable: (Option<EntryId>, Position),
        committed: Option<EntryId>,
    ) -> io::Result<bool> {
        if durable.1 <= self.mark.position {
            return Ok(false);
        }
        self.force_mark(durable, committed)?;
        Ok(true)
    }

    /// Writes the durable mark to both slots, so that either slot alone holds it, and fsyncs.
    pub fn save_mark(
        &mut self,
        durable: (Option<EntryId>, Position),
        committed: Option<EntryId>,
    ) -> io::Result<()> {
        for _ in 0..2 {
            self.force_mark(durable, committed)?;
        }
        self.file.sync_data()
    }

    pub fn force_mark(
        &mut self,
        (last, position): (Option<EntryId>, Position),
        committed: Option<EntryId>,
    ) -> io::Result<()> {
        let mark = Mark {
            position,
            last,
            committed,
        };
        self.mark_sequence += 1;
        header::write_mark(self.file.as_ref(), self.mark_sequence, &mark)?;
        self.mark = mark;
        self.unmarked_groups = 0;
        Ok(())
    }
}
