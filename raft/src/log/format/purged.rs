//! The `purged` file, which stores the purge watermark: the last entry deleted from the start of
//! the log.

use std::path::Path;
use std::sync::Arc;

use quorumlog_runtime::env::{Files, LogFile};

use super::codec::u64_at;
use super::slots::SlotFile;
use crate::log::error::OpenError;
use crate::types::{EntryId, Position};

const MAGIC: u32 = 0x514c_5031;

/// The purge watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purged {
    /// The last purged entry.
    pub id: EntryId,
    /// Position at which the oldest retained segment starts, or will start if no segment is left.
    pub end: Position,
}

/// Handle to the `purged` file, which is created by the first purge.
pub(crate) struct PurgedFile(Option<SlotFile>);

impl PurgedFile {
    /// Opens the `purged` file if it exists, and returns the stored watermark up to which the log
    /// was purged.
    pub fn open(files: &dyn Files, path: &Path) -> Result<(PurgedFile, Option<Purged>), OpenError> {
        PurgedFile::load(files, path, || files.open(path, false))
    }

    /// Like [`PurgedFile::open`], but needs no write permission. The result cannot be saved.
    pub fn open_read_only(
        files: &dyn Files,
        path: &Path,
    ) -> Result<(PurgedFile, Option<Purged>), OpenError> {
        PurgedFile::load(files, path, || files.open_read_only(path))
    }

    fn load(
        files: &dyn Files,
        path: &Path,
        open: impl FnOnce() -> std::io::Result<Arc<dyn LogFile>>,
    ) -> Result<(PurgedFile, Option<Purged>), OpenError> {
        let io = |source| OpenError::io(path, source);
        if !files.exists(path).map_err(io)? {
            return Ok((PurgedFile(None), None));
        }
        match open()
            .and_then(|file| SlotFile::open(file, MAGIC))
            .map_err(io)?
        {
            Some((slots, content)) => Ok((PurgedFile(Some(slots)), decode(&content))),
            None => Err(OpenError::Damaged {
                path: path.to_path_buf(),
                offset: 0,
                entry: "the purge watermark".to_string(),
                durable: 0,
            }),
        }
    }

    /// Durably rewrites the watermark that was read at startup, which a failed fsync may have left
    /// only in the page cache.
    pub fn renew(&mut self, purged: Option<Purged>) -> std::io::Result<()> {
        match (&mut self.0, purged) {
            (Some(slots), Some(purged)) => slots.save(&encode(purged)),
            _ => Ok(()),
        }
    }

    /// Durably saves the watermark up to which the log is purged.
    pub fn save(&mut self, files: &dyn Files, path: &Path, purged: Purged) -> std::io::Result<()> {
        if let Some(slots) = &mut self.0 {
            return slots.save(&encode(purged));
        }
        let content = encode(purged);
        self.0 = Some(SlotFile::create_atomically(files, path, MAGIC, &content)?);
        Ok(())
    }

    /// Returns false if the file was created, but `path` no longer names it.
    pub fn is_at(&self, path: &Path) -> bool {
        self.0.as_ref().is_none_or(|slots| slots.is_at(path))
    }

    /// Durably writes the watermark to a new file at `path`.
    pub fn restore(&mut self, files: &dyn Files, path: &Path) -> std::io::Result<()> {
        let slots = self.0.as_mut();
        slots.map_or(Ok(()), |slots| slots.restore(files, path))
    }
}

fn encode(purged: Purged) -> [u8; 40] {
    let mut content = [0; 40];
    content[0..8].copy_from_slice(&purged.id.term.to_le_bytes());
    content[8..16].copy_from_slice(&purged.id.index.to_le_bytes());
    content[16..24].copy_from_slice(&purged.end.to_le_bytes());
    content[24] = 1;
    content
}

fn decode(content: &[u8; 40]) -> Option<Purged> {
    (content[24] == 1).then(|| Purged {
        id: EntryId {
            term: u64_at(content, 0),
            index: u64_at(content, 8),
        },
        end: u64_at(content, 16),
    })
}
