//! The active segment, which receives appends, and its durable mark: the header record of how much
//! of the log has been fsynced.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use quorumlog_runtime::env::LogFile;
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::direct::DirectAppender;
use crate::log::format::header::{self, Mark};
use crate::log::format::segment::Segment;
use crate::log::shared::Shared;
use crate::log::zeroing::Zeroing;
use crate::timeline::Work;
use crate::types::{EntryId, Position};

/// The writer's state for the active segment.
pub(super) struct Active {
    pub segment: Arc<Segment>,
    pub file: Arc<dyn LogFile>,
    /// The state of direct I/O, or `None` if appends use the page cache.
    pub direct: Option<DirectAppender>,
    /// `None` if zeros would save nothing on this file system, or with this flush mode.
    zeroing: Option<Zeroing>,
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
        let is_zeroed =
            shared.options.flush.waits() && shared.files.overwrites_in_place(&segment.path);
        Ok(Active {
            segment,
            file,
            direct: direct.map(|direct| DirectAppender::new(direct, len)),
            zeroing: is_zeroed.then(|| Zeroing::new(len, shared.options.node)),
            len,
            mark_sequence,
            mark,
            unmarked_groups: 0,
        })
    }

    /// Writes `buffers` at `position`, which is the end of the log. Does not fsync.
    pub fn append(&mut self, buffers: &[&[u8]], position: Position) -> io::Result<()> {
        let offset = self.segment.offset(position);
        if let Some(zeroing) = &mut self.zeroing {
            let bytes: u64 = buffers.iter().map(|bytes| bytes.len() as u64).sum();
            zeroing.record(offset..offset + bytes);
        }
        match &mut self.direct {
            Some(direct) => direct.append(self.file.as_ref(), buffers, offset),
            None => self.file.write_all_at(buffers, offset),
        }
    }

    /// Fills the next blocks with zeros if that is due. The fsync of the next batch covers them.
    pub fn zero_ahead(&mut self, shared: &Shared) -> io::Result<()> {
        let Some(range) = self.zeroing.as_mut().and_then(Zeroing::next_range) else {
            return Ok(());
        };
        // Zeros need space in a sparse file, and in blocks that a copy shares. An fsync that fails
        // for lack of it would stop the node.
        let needed = shared.options.reserve + (range.end - range.start);
        let free = shared.files.free_bytes(&shared.log_dir).unwrap_or(0);
        if free < needed || shared.has_sparse_segments.load(Ordering::Acquire) {
            return Ok(());
        }
        let _work = shared.timeline.begin(Work::Zeroing);
        // Buffered zeros stay in the page cache, so an append need not read its last block.
        let direct = self.direct.as_ref();
        let file = direct.map_or(&self.file, |direct| &direct.file);
        Zeroing::write(&**file, direct.is_some(), range)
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
