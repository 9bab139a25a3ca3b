//! Reads the files and the lines that a user supplies. Each read has a limit, far above real use.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

const FILE_MIB_MAX: u64 = 64;
const LINE_KIB_MAX: u64 = 64;

/// Reads a whole file, which can also be a pipe.
///
/// # Errors
///
/// Fails if the file cannot be read, or is too large.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?.take((FILE_MIB_MAX << 20) + 1), Vec::new());
    file.read_to_end(&mut bytes)?;
    let why = || format!("the file has more than {FILE_MIB_MAX} MiB. Check its path");
    (file.limit() > 0)
        .then_some(bytes)
        .ok_or_else(|| io::Error::other(why()))
}

/// Like [`read`], for a text.
///
/// # Errors
///
/// Also fails if the file is not UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(io::Error::other)
}

/// Reads a line of standard input. It is empty at the end of the input.
///
/// # Errors
///
/// Fails if the line is not UTF-8, or is too long.
pub fn read_line() -> io::Result<String> {
    let mut input = io::stdin().lock().take((LINE_KIB_MAX << 10) + 1);
    let line = input
        .by_ref()
        .lines()
        .next()
        .transpose()?
        .unwrap_or_default();
    let why = || format!("the line has more than {LINE_KIB_MAX} KiB");
    (input.limit() > 0)
        .then_some(line)
        .ok_or_else(|| io::Error::other(why()))
}
