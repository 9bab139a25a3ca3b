//! Progress of the procedures that read or copy a whole log.

use std::path::Path;

use quorumlog_runtime::env::Files;

use crate::log::format::codec::FRAME_BYTES;
use crate::log::format::names::LOG;
use crate::log::format::{header, segment};
use crate::log::inspect::Inspected;
use crate::types::Position;

/// The progress of one pass over a log.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// Whether the pass verifies a log. Otherwise it reads or copies the source.
    pub is_verifying: bool,
    /// Bytes that the pass has read.
    pub done: u64,
    /// The estimated length of the pass in bytes.
    pub total: u64,
}

/// Callback that receives the progress of each pass. It may be called for every entry.
pub type OnProgress<'a> = &'a mut (dyn FnMut(Progress) + Send);

/// The estimated range of the positions in a log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extent {
    first: Position,
    end: Position,
}

impl Extent {
    /// Estimates the extent of the log in the data directory `dir`. Errors are left to the pass
    /// that follows. Blocks on disk I/O.
    pub fn of(files: &dyn Files, dir: &Path) -> Extent {
        let log = dir.join(LOG);
        let firsts = segment::list(files, &log).unwrap_or_default();
        let (Some(&first), Some(&last)) = (firsts.first(), firsts.last()) else {
            return Extent::default();
        };
        // The last segment is preallocated, so its length does not show the end.
        let file = files.open_read_only(&log.join(segment::file_name(last)));
        let block = file.and_then(|file| header::read_block(&*file)).ok();
        let mark = block.and_then(|block| header::read_mark(&block));
        let end = mark.map_or(last, |(_, mark)| mark.position);
        Extent { first, end }
    }

    /// Returns the part of the extent from the position `start` on.
    pub(super) fn starting_at(self, start: Position) -> Extent {
        Extent {
            first: self.first.max(start),
            ..self
        }
    }

    /// Returns the progress of a verification that has read `entry`.
    pub fn verified(self, entry: &Inspected<'_>) -> Progress {
        let len = FRAME_BYTES + entry.payload.len();
        Progress {
            is_verifying: true,
            ..self.copied(entry.position.saturating_add(len as u64))
        }
    }

    /// Returns the progress of a copy that has reached `position`.
    pub(super) fn copied(self, position: Position) -> Progress {
        Progress {
            is_verifying: false,
            done: position.saturating_sub(self.first),
            total: self.end.max(position).saturating_sub(self.first),
        }
    }
}
