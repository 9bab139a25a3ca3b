//! Prepares and checks the storage for the user of the node.

use std::path::Path;
use std::process::{Command, Stdio};

use rustix::fs::{Access, access};

use super::settings::Schedule;
use super::system::{cannot_run, file_error};
use crate::error::{CliError, CliResult, exit_status};

const USER: &str = "quorumlog";

/// Fails if the storage is not mounted. The backups would fill this machine's own disk.
pub(super) fn check_mount(schedule: &Schedule) -> Result<(), CliError> {
    match &schedule.directory {
        Some(directory) if !directory.is_dir() => Err(CliError::new(format!(
            "{} is missing. Mount the storage, and create it",
            directory.display()
        ))),
        _ => Ok(()),
    }
}

/// Creates the cache and the group's folder. Needs root.
pub(super) fn prepare(schedule: &Schedule) -> Result<(), CliError> {
    check_mount(schedule)?;
    create_for_user(&schedule.cache)?;
    let Some(folder) = schedule.folder() else {
        return Ok(());
    };
    // Root may have no rights on a network file system, so only the user's test counts.
    let _ = create_for_user(&folder);
    if !succeeds(as_user().args(["test", "-w"]).arg(&folder))? {
        return Err(CliError::new(format!(
            "Create {}, and let the user {USER} reach it and write to it",
            folder.display()
        )));
    }
    Ok(())
}

/// Creates a directory that only the user of the node can open. Needs root.
pub(super) fn create_for_user(dir: &Path) -> Result<(), CliError> {
    let mut install = Command::new("install");
    if !succeeds(install.args(["-d", "-m", "700", "-o", USER, "--"]).arg(dir))? {
        return Err(CliError::new(format!(
            "cannot create {} for the user {USER}. Run the command as root",
            dir.display()
        )));
    }
    Ok(())
}

/// Runs this command again as the user of the node, with `action` in place of its last argument.
pub(super) fn continue_as_user(action: &str) -> CliResult {
    let program = std::env::current_exe().map_err(file_error)?;
    let mut settings: Vec<_> = std::env::args_os().skip(1).collect();
    settings.pop();
    succeeds(as_user().arg(program).args(settings).arg(action)).map(exit_status)
}

/// Fails if this user cannot read the backups. The user can have another number on a new machine.
pub(super) fn check_readable(schedule: &Schedule) -> Result<(), CliError> {
    match schedule.folder() {
        Some(folder) if !is_readable(&folder, 2) => Err(CliError::new(format!(
            "the user {USER} cannot read {}. Check that it exists, and run chown -R {USER} on it",
            folder.display()
        ))),
        _ => Ok(()),
    }
}

fn is_readable(path: &Path, depth: usize) -> bool {
    if depth == 0 || !path.is_dir() {
        return access(path, Access::READ_OK).is_ok();
    }
    path.read_dir().is_ok_and(|mut entries| {
        entries.all(|entry| entry.is_ok_and(|entry| is_readable(&entry.path(), depth - 1)))
    })
}

fn as_user() -> Command {
    let mut command = Command::new("runuser");
    command.args(["-u", USER, "--"]).current_dir("/");
    command
}

fn succeeds(command: &mut Command) -> Result<bool, CliError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let status = command.stdin(Stdio::null()).status();
    Ok(status.map_err(cannot_run(&program))?.success())
}
