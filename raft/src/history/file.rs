//! The file `history`, which holds a partial summary.
//!
//! A node that cannot open its log presents this summary, so that it exchanges no repairs with a
//! node of another history. A salvage compares the summaries of its directories.

use std::io;
use std::path::Path;

use bytes::BytesMut;
use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::Files;

use super::summary::Summary;

const FILE: &str = "history";

/// Returns the summary that the last process saved in `dir`, or an empty one if the file is
/// unusable.
pub(crate) fn read(files: &dyn Files, dir: &Path) -> Summary {
    let read = || {
        let (file, mut bytes) = (files.open_read_only(&dir.join(FILE)).ok()?, BytesMut::new());
        file.read_at(&mut bytes, file.len().ok()?.min(1 << 20) as usize, 0)
            .ok()?;
        let (body, crc) = bytes.split_last_chunk()?;
        (crc32c(body).to_le_bytes() == *crc).then(|| bincode::deserialize(body).ok())?
    };
    read().unwrap_or_default()
}

/// Overwrites the file, without an fsync.
pub(crate) fn write(files: &dyn Files, dir: &Path, summary: &Summary) -> io::Result<()> {
    let body = bincode::serialize(summary).map_err(io::Error::other)?;
    let file = files.open(&dir.join(FILE), true)?;
    file.write_all_at(&[&body, &crc32c(&body).to_le_bytes()], 0)?;
    file.set_len(body.len() as u64 + 4)
}
