//! Notes: optional files in the data directory that hold a few decimal numbers.

use std::io;
use std::path::Path;

use bytes::BytesMut;
use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::Files;

/// The notes of the master/slave protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// The term of a master that stopped responding while this node was in sync, and the time
    /// until which this node has watched for its return.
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

    /// Returns the numbers, or `None` if the file is missing or damaged.
    pub fn read<const N: usize>(
        self,
        files: &dyn Files,
        dir: &Path,
    ) -> io::Result<Option<[u64; N]>> {
        let path = dir.join(self.file_name());
        if !files.exists(&path)? {
            return Ok(None);
        }
        let mut bytes = BytesMut::new();
        files.open(&path, false)?.read_at(&mut bytes, 128, 0)?;
        let text = String::from_utf8_lossy(&bytes);
        let values: Vec<u64> = text.split(' ').take(N).flat_map(str::parse).collect();
        let is_intact = text.starts_with(&encode(&values));
        Ok(values.try_into().ok().filter(|_| is_intact))
    }

    /// Durably writes the numbers, or removes the file. A torn write reads as a missing note.
    pub fn write(self, files: &dyn Files, dir: &Path, values: Option<&[u64]>) -> io::Result<()> {
        let path = dir.join(self.file_name());
        if let Some(values) = values {
            let file = files.open(&path, true)?;
            let text = encode(values);
            file.write_all_at(&[text.as_bytes()], 0)?;
            file.set_len(text.len() as u64)?;
            file.sync_data()?;
        } else if files.exists(&path)? {
            files.remove(&path)?;
        }
        files.sync_dir(dir)
    }
}

fn encode(values: &[u64]) -> String {
    let text: String = values.iter().map(|value| format!("{value} ")).collect();
    format!("{text}{:08x}\n", crc32c(text.as_bytes()))
}
