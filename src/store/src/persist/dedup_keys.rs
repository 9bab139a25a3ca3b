//! Key files: the deduplication keys that one segment added, in
//! `<dir>/checkpoint/<end position>.keys`.
//!
//! The window spans many segments under load. Each key is written once, and a checkpoint names
//! only the bounds of the window. A segment without keys in the window has no file.

use std::io;
use std::path::{Path, PathBuf};

use quorumlog_raft::Position;
use quorumlog_runtime::crc::{crc32c, crc32c_append};
use quorumlog_runtime::env::Files;

use super::files::{read_file, replace_file};
use crate::state::dedup::{EncodedSlot, position_of};

pub(crate) const SUFFIX: &str = ".keys";

fn path(dir: &Path, end: Position) -> PathBuf {
    dir.join(format!("{end:020}{SUFFIX}"))
}

/// The checksum includes the position, so that a file is valid only under its own name.
fn checksum(end: Position, slots: &[u8]) -> [u8; 4] {
    crc32c_append(crc32c(&end.to_le_bytes()), slots).to_le_bytes()
}

/// Writes the keys of the segment that ends at `end`. The caller syncs the directory.
pub(crate) fn write(
    files: &dyn Files,
    dir: &Path,
    end: Position,
    slots: &[EncodedSlot],
) -> io::Result<()> {
    match slots.as_flattened() {
        [] => Ok(()),
        slots => replace_file(files, &path(dir, end), &[slots, &checksum(end, slots)]),
    }
}

/// Returns the keys from the position `oldest` to the segment boundary `end`, oldest first.
///
/// Missing and damaged files are skipped, so the caller must check the number of keys.
pub(crate) fn read(
    files: &dyn Files,
    dir: &Path,
    oldest: Position,
    end: Position,
) -> io::Result<Vec<EncodedSlot>> {
    let names = files.list(dir)?;
    let ends = names
        .iter()
        .filter_map(|name| name.strip_suffix(SUFFIX)?.parse().ok());
    let mut ends = Vec::from_iter(ends.filter(|at| (oldest + 1..=end).contains(at)));
    ends.sort_unstable();
    let mut found = Vec::new();
    for end in ends {
        if let Some((slots, crc)) = read_file(files, &path(dir, end))?.split_last_chunk()
            && checksum(end, slots) == *crc
        {
            let slots = slots.as_chunks().0.iter().copied();
            found.extend(slots.filter(|slot| position_of(slot) >= oldest));
        }
    }
    Ok(found)
}
