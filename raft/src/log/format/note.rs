//! Notes: optional files in the data directory that hold one decimal number.

use std::io;
use std::path::Path;

use bytes::BytesMut;

use crate::env::Files;

/// The notes of the master/slave protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// The term of a master that stopped responding while this node was in sync.
    LostMaster,
    /// The index after which the next start must truncate the log.
    TruncateAfter,
}

impl Note {
    fn file_name(self) -> &'static str {
        match self {
            Note::LostMaster => "lost-master",
            Note::TruncateAfter => "truncate-after",
        }
    }

    /// Returns the number, or `None` if the file is missing or damaged.
    pub fn read(self, files: &dyn Files, dir: &Path) -> io::Result<Option<u64>> {
        let path = dir.join(self.file_name());
        if !files.exists(&path)? {
            return Ok(None);
        }
        let mut bytes = BytesMut::new();
        files.open(&path, false)?.read_at(&mut bytes, 64, 0)?;
        let text = String::from_utf8_lossy(&bytes);
        let value = text.split(' ').next().and_then(|word| word.parse().ok());
        Ok(value.filter(|value| encode(*value) == text))
    }

    /// Durably writes the number, or removes the file. A torn write reads as a missing note.
    pub fn write(self, files: &dyn Files, dir: &Path, value: Option<u64>) -> io::Result<()> {
        let path = dir.join(self.file_name());
        if let Some(value) = value {
            let file = files.open(&path, true)?;
            file.set_len(0)?;
            file.write_all_at(&[encode(value).as_bytes()], 0)?;
            file.sync_data()?;
        } else if files.exists(&path)? {
            files.remove(&path)?;
        }
        files.sync_dir(dir)
    }
}

fn encode(value: u64) -> String {
    format!("{value} {:08x}\n", crc32c::crc32c(&value.to_le_bytes()))
}
