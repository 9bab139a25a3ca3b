//! Operations on file trees, and the errors of files and programs.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::CliError;

/// Returns the allocated bytes of a tree. A file that disappears meanwhile counts as empty.
pub(super) fn disk_usage(path: &Path) -> u64 {
    let Ok(metadata) = path.symlink_metadata() else {
        return 0;
    };
    let entries = metadata.is_dir().then(|| path.read_dir().ok()).flatten();
    let entries = entries.into_iter().flatten().flatten();
    metadata.blocks() * 512 + entries.map(|entry| disk_usage(&entry.path())).sum::<u64>()
}

/// Removes a directory with its contents, if it exists.
pub(super) fn remove_tree(dir: &Path) -> Result<(), CliError> {
    match fs_err::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(file_error(error)),
        _ => Ok(()),
    }
}

/// Adds the remedy to an error that names its file.
pub(super) fn file_error(error: io::Error) -> CliError {
    CliError::new(format!(
        "{error}. Check that its file system is mounted and has free space, and that the user \
         quorumlog has access"
    ))
}

pub(super) fn cannot_run(program: &str) -> impl Fn(io::Error) -> CliError {
    move |error| match error.kind() {
        ErrorKind::NotFound => CliError::new(format!("{program} is missing. Install its package")),
        _ => CliError::new(format!("cannot run {program}: {error}. Check its file")),
    }
}
