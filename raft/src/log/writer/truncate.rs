//! Truncation of the end of the log on disk. `State::truncate_after` selects the entries.

use std::io;

use super::Writer;
use super::active::Active;
use crate::log::format::header;
use crate::log::format::segment;
use crate::log::shared::queue::Truncation;

impl Writer {
    pub(super) fn truncate(&mut self, what: Truncation) -> io::Result<()> {
        self.flush()?;
        let (last, end, written) = (what.last, what.end, self.written.1);
        debug_assert!(end <= written, "truncation at {end} of {written} bytes");
        self.sync_all()?;
        let Some(keep) = what.keep else {
            self.active = None;
            self.vote.save_newest(None)?;
            self.unlink(what.dropped.iter().rev())?;
            self.moved_to(last, end, what.generation);
            return Ok(());
        };
        let file = self.shared.files.open(&keep.path, false)?;
        let block = header::read_block(file.as_ref())?;
        let mark = header::read_mark(&block).unwrap_or_default();
        let mut active = Active::new(&self.shared, keep, file, mark)?;
        // Lower both durable marks first: a mark beyond the new end would make the truncation look
        // like damage. Write them unconditionally, because after a failed fsync the values just
        // read may exist only in the page cache.
        let committed = self.shared.state.lock().committed;
        active.save_mark((last, end), committed)?;
        self.vote.save_newest(Some(active.segment.header.first))?;
        self.unlink(what.dropped.iter().rev())?;
        segment::truncate(active.file.as_ref(), &active.segment, end)?;
        // The length of the file may have changed.
        let mark = (active.mark_sequence, active.mark);
        self.active = Some(Active::new(
            &self.shared,
            active.segment,
            active.file,
            mark,
        )?);
        self.moved_to(last, end, what.generation);
        Ok(())
    }
}
