//! The segment that is written to, and its durable mark. When the mark is written is the writer's to say.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::env::LogFile;
use crate::log::format::header::{self, Mark};
use crate::log::format::segment::Segment;
use crate::types::{EntryId, Position};

/// The segment that is written to.
pub(super) struct Active {
    pub segment: Arc<Segment>,
    pub file: Arc<dyn LogFile>,
    pub mark_sequence: u64,
    pub mark: Mark,
    /// Groups written since the mark was.
    pub unmarked_groups: u32,
}

/// A sync of it that runs beside the writing.
pub(super) struct Syncing {
    pub thread: JoinHandle<io::Result<()>>,
    /// The last entry that it makes durable, and where that ends.
    pub covers: (Option<EntryId>, Position),
}

impl Active {
    /// Records how far the log is durable; says whether there was anything new.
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
