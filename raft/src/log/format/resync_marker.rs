//! The resync marker: the file `unfilled`, which exists while a node may lack entries or votes that
//! it acknowledged earlier.
//!
//! Only the file's existence matters. In a new data directory the marker is created before
//! `node.id`, so no crash can leave an empty directory that has an identity but no marker.

use std::path::Path;

use quorumlog_runtime::env::Files;

use crate::log::error::OpenError;

/// Content of the resync marker file: an explanation for an operator who finds the file.
const TEXT: &str = "This node needs a resync. Its voting is restricted until it has caught up.\n";

pub(crate) fn exists(files: &dyn Files, path: &Path) -> Result<bool, OpenError> {
    files
        .exists(path)
        .map_err(|source| OpenError::io(path, source))
}

/// Durably creates the marker file which records that this node must resync.
pub(crate) fn create(files: &dyn Files, path: &Path) -> Result<(), OpenError> {
    write(files, path, TEXT)
}

/// Durably creates a marker file of any kind, with an explanation as its content.
pub(crate) fn write(files: &dyn Files, path: &Path, text: &str) -> Result<(), OpenError> {
    let io = |source| OpenError::io(path, source);
    let file = files.open(path, true).map_err(io)?;
    file.set_len(0).map_err(io)?;
    file.write_all_at(&[text.as_bytes()], 0).map_err(io)?;
    file.sync_data().map_err(io)?;
    sync_parent(files, path).map_err(io)
}

/// Durably removes a marker file.
pub(crate) fn remove(files: &dyn Files, path: &Path) -> std::io::Result<()> {
    files.remove(path)?;
    sync_parent(files, path)
}

fn sync_parent(files: &dyn Files, path: &Path) -> std::io::Result<()> {
    match path.parent() {
        Some(dir) => files.sync_dir(dir),
        None => Ok(()),
    }
}
