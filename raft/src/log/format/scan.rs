//! Sequential scan of a segment file that verifies the checksum, position, index and term of every
//! entry.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use quorumlog_runtime::env::LogFile;

use super::codec::{Expected, FRAME_BYTES, FrameError, Record, decode, decode_head};
use super::header::HEADER_BYTES;
use crate::types::Position;

/// Size of one file read during a segment scan, in bytes. A longer entry is read in one piece.
const CHUNK: usize = 1 << 20;

/// Result of one scan step.
pub(crate) enum ScanStep {
    Entry(Record),
    /// The scan reached its limit exactly at the end of an entry.
    End,
    /// No valid entry begins at the scan's position.
    Bad(FrameError),
}

/// Cursor over the entries of one segment file.
pub(crate) struct Scanner {
    file: Arc<dyn LogFile>,
    group: u32,
    /// First log position of the scanned segment.
    first: Position,
    /// Position at which the scan ends. Later bytes in the file are ignored.
    limit: Position,
    expected: Expected,
    buffer: BytesMut,
    /// Position after the last byte in `buffer`.
    buffered: Position,
}

impl Scanner {
    /// Creates a scanner that starts at `expected.position` and ends at position `limit`.
    pub fn new(
        file: Arc<dyn LogFile>,
        group: u32,
        first: Position,
        limit: Position,
        expected: Expected,
    ) -> Scanner {
        Scanner {
            file,
            group,
            first,
            limit,
            expected,
            buffer: BytesMut::new(),
            buffered: expected.position,
        }
    }

    /// Returns the position of the next entry.
    pub fn position(&self) -> Position {
        self.expected.position
    }

    pub fn expected(&self) -> &Expected {
        &self.expected
    }

    /// Reads the next entry. The scanner advances only if the result is [`ScanStep::Entry`].
    pub fn step(&mut self) -> io::Result<ScanStep> {
        let room = self.limit - self.position();
        if room == 0 {
            return Ok(ScanStep::End);
        }
        self.fill(FRAME_BYTES.min(usize::try_from(room).unwrap_or(usize::MAX)))?;
        let head = match decode_head(&self.buffer, room) {
            Ok(head) => head,
            Err(error) => return Ok(ScanStep::Bad(error)),
        };
        let framed = usize::try_from(head.framed()).expect("a payload's length fits");
        self.fill(framed)?;
        if self.buffer.len() < framed {
            return Ok(ScanStep::Bad(FrameError::Short {
                have: self.buffer.len() as u64,
                need: head.framed(),
            }));
        }
        let bytes = self.buffer.split_to(framed).freeze();
        let checked = decode(&bytes, self.group)
            .and_then(|record| self.expected.check(&record).map(|()| record));
        match checked {
            Ok(record) => {
                self.expected = Expected::after(&record);
                Ok(ScanStep::Entry(record))
            }
            Err(error) => {
                self.discard_buffer();
                Ok(ScanStep::Bad(error))
            }
        }
    }

    /// Discards buffered bytes, so that the next step reads the file again.
    pub fn discard_buffer(&mut self) {
        self.buffer.clear();
        self.buffered = self.position();
    }

    fn fill(&mut self, need: usize) -> io::Result<()> {
        while self.buffer.len() < need && self.buffered < self.limit {
            let room = usize::try_from(self.limit - self.buffered).unwrap_or(usize::MAX);
            let want = CHUNK.max(need - self.buffer.len()).min(room);
            let offset = HEADER_BYTES + (self.buffered - self.first);
            let read = self.file.read_at(&mut self.buffer, want, offset)?;
            if read == 0 {
                return Ok(());
            }
            self.buffered += read as u64;
        }
        Ok(())
    }
}
