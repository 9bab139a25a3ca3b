//! File helpers over [`Files`]: whole-file reads, atomic replacement and cleanup.

use std::io;
use std::ops::RangeBounds;
use std::path::Path;

use bytes::BytesMut;
use quorumlog_runtime::env::Files;

/// Suffix of a file that is being written. Such a file may be removed after a restart.
pub(crate) const TEMPORARY_SUFFIX: &str = ".tmp";

/// Reads a whole file into memory.
///
/// # Errors
///
/// Fails if the file cannot be opened or read.
pub fn read_file(files: &dyn Files, path: &Path) -> io::Result<BytesMut> {
    let file = files.open_read_only(path)?;
    let length = file.len()? as usize;
    let mut bytes = BytesMut::with_capacity(length);
    while bytes.len() < length {
        let at = bytes.len();
        let read = file.read_at(&mut bytes, length - at, at as u64)?;
        if read == 0 {
            break;
        }
    }
    Ok(bytes)
}

/// Atomically replaces a file with the concatenation of `parts`: writes a temporary file, fsyncs it
/// and renames it. The rename is durable only after the caller syncs the directory.
///
/// # Errors
///
/// Returns the first I/O error. The old file is then unchanged.
pub fn replace_file(files: &dyn Files, path: &Path, parts: &[&[u8]]) -> io::Result<()> {
    let mut beside = path.to_path_buf();
    beside.as_mut_os_string().push(TEMPORARY_SUFFIX);
    let file = files.open(&beside, true)?;
    let length = parts.iter().map(|part| part.len() as u64).sum();
    file.set_len(length)?;
    file.write_all_at(parts, 0)?;
    file.sync_data()?;
    files.rename(&beside, path)
}

/// Removes the files with the given suffix that are temporary, or whose names are positions outside
/// `kept`.
pub(crate) fn keep_only(
    files: &dyn Files,
    dir: &Path,
    ending: &str,
    kept: impl RangeBounds<u64>,
) -> io::Result<()> {
    for name in files.list(dir)? {
        if let Some((position, rest)) = name.split_once(ending)
            && let Ok(position) = position.parse()
            && (rest == TEMPORARY_SUFFIX || (rest.is_empty() && !kept.contains(&position)))
        {
            files.remove(&dir.join(name))?;
        }
    }
    Ok(())
}

/// Little-endian reader over a byte slice. Each method returns `None` if too few bytes remain.
pub(crate) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }
}
