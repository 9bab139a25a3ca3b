//! Read-only access to the files of a RocketMQ store.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use crate::import::error::ImportError;

/// The largest configuration file that is read into memory, in bytes.
const SMALL_FILE_BYTES_MAX: u64 = 256 << 20;
/// The bound on positions and file sizes. Sums of a few such values cannot overflow.
const POSITION_MAX: u64 = 1 << 60;

/// A file of a commit log or a consume queue. Its name is the position of its first byte.
#[derive(Clone, Debug)]
pub(in crate::import) struct MappedFile {
    pub path: PathBuf,
    pub first: u64,
    pub len: u64,
}

impl MappedFile {
    /// Returns the position after the file's last byte.
    pub fn end(&self) -> u64 {
        self.first + self.len
    }
}

/// Opens a regular file for reading. Opening a named pipe would block.
pub(super) fn open(path: &Path) -> io::Result<File> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    File::open(path)
}

/// Returns the content of a file, or `None` if the file does not exist.
pub(super) fn read_small(path: &Path) -> Result<Option<Vec<u8>>, ImportError> {
    let read = open(path).and_then(|mut file| {
        if file.metadata()?.len() > SMALL_FILE_BYTES_MAX {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map(|_| bytes)
    });
    match read {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(ImportError::read(path)),
    }
}

/// Returns the sorted names in a directory. A missing directory has no names.
pub(in crate::import) fn list(dir: &Path) -> Result<Vec<String>, ImportError> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(ImportError::read(dir))?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names: io::Result<Vec<String>> = names.collect();
    let mut names = names.map_err(ImportError::read(dir))?;
    names.sort();
    Ok(names)
}

/// Returns the files with 20-digit names in `dirs`, sorted by position.
pub(super) fn mapped_files(dirs: &[PathBuf]) -> Result<Vec<MappedFile>, ImportError> {
    let mut files = Vec::new();
    for dir in dirs {
        for name in list(dir)? {
            if name.len() != 20 || !name.bytes().all(|byte| byte.is_ascii_digit()) {
                continue;
            }
            let (path, first) = (dir.join(&name), name.parse().unwrap_or(u64::MAX));
            let len = path.metadata().map_err(ImportError::read(&path))?.len();
            if first.max(len) > POSITION_MAX {
                return Err(ImportError::damaged(&path, 0, "its position is too large"));
            }
            files.push(MappedFile { path, first, len });
        }
    }
    files.sort_by_key(|file| file.first);
    Ok(files)
}

/// Checks that each file starts at the end of the preceding file.
pub(super) fn check_contiguous(files: &[MappedFile]) -> Result<(), ImportError> {
    let Some([before, after]) = files.windows(2).find(|two| two[0].end() != two[1].first) else {
        return Ok(());
    };
    let what = format!(
        "the file ends at position {}, but the next file starts at position {}",
        before.end(),
        after.first
    );
    Err(ImportError::damaged(&before.path, before.len, what))
}

/// Returns the index of the file that holds `position`.
pub(super) fn file_at(files: &[MappedFile], position: u64) -> Option<usize> {
    let at = files.partition_point(|file| file.end() <= position);
    files
        .get(at)
        .filter(|file| file.first <= position)
        .map(|_| at)
}
