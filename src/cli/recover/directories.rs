//! Prepares the target of a restore or a salvage, and checks its sources.
//!
//! The operator has wiped the data directories of all nodes before the command. If the command
//! failed without a trace, the nodes would form a new group that is healthy and has no messages.
//! The command therefore marks its target first. That node then refuses to start, and a new group
//! cannot form without it.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use quorumlog_raft::offline::marker_if_vacant;
use quorumlog_runtime::env::{Env, Files};

use super::continuity::Record;
use super::series::backups_in;
use crate::error::CliError;

/// Keeps a node from starting with `dir` until a restore or a salvage has succeeded. Returns false
/// and changes nothing if the directory has data.
pub(super) fn reserve(dir: &Path) -> Result<bool, CliError> {
    let files = &*Env::real().files;
    let Some(marker) = marker_if_vacant(files, dir).map_err(CliError::of)? else {
        return Ok(false);
    };
    create_marker(files, dir, &marker).map_err(|error| {
        CliError::new(format!(
            "cannot write to {}: {error}. Check the disk, and run the command as the user of the \
             node. Start no node until the command has succeeded",
            dir.display()
        ))
    })?;
    Ok(true)
}

fn create_marker(files: &dyn Files, dir: &Path, marker: &Path) -> io::Result<()> {
    files.create_dir_all(dir)?;
    // Exclusive creation follows no link, so root can use it in the directory of another user.
    let file = match File::create_new(marker) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    };
    // The user of the node repeats the command, and could not write to a file of root.
    if rustix::process::geteuid().is_root() {
        fchown(&file, Some(dir.metadata()?.uid()), None)?;
    }
    file.sync_all()?;
    files.sync_dir(dir)
}

/// Fails if this user may not read the directory `source`, or if it is the parent of backups.
pub(super) fn check_source(source: &Path) -> Result<(), CliError> {
    let name = source.display();
    let listed = source.read_dir();
    if listed.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return Err(CliError::new(format!(
            "this user may not read {name}. Run `chown -R {} {name}` as root, check the modes of \
             its parent directories, and repeat the command",
            rustix::process::geteuid().as_raw()
        )));
    }
    let backups = backups_in(source).unwrap_or_default();
    if !backups.is_empty() {
        let lines = backups.iter().map(|path| {
            let origin = Record::of_backup(path).map(|record| record.to_string());
            let origin = origin.unwrap_or_else(|| "unreadable".into());
            format!("\n  {} ({origin})", path.display())
        });
        return Err(CliError::new(format!(
            "{name} contains backups. Pass one of them with --from:{}",
            lines.collect::<String>()
        )));
    }
    Ok(())
}
