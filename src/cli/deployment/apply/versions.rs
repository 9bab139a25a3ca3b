//! The version of each host, and the files that depend on it. All functions are pure.
//!
//! A host must never have a backup script that its program cannot run, even after an interruption.
//! An upgrade from 1.3.0 therefore installs the package before the script, and the host keeps its
//! former script. A return restores that script before it installs the package.

use super::machines::{FileOrigin, Host, NEW_PACKAGE};
use crate::deployment::backup_script::{self, is_former, needs_command};
use crate::deployment::files::HostFiles;
use crate::deployment::nodes::Group;
use crate::deployment::package::program_version;

/// Returns the Debian version `package`, if the run must install it on `host`.
pub(super) fn missing<'a>(host: &Host, package: Option<&'a str>) -> Option<&'a str> {
    package.filter(|version| host.package.as_deref() != Some(version))
}

/// Returns the version of the program that `host` has after the run, if that is known.
pub(super) fn after_run(host: &Host, package: Option<&str>) -> Option<String> {
    let installed = missing(host, package).map(program_version);
    installed.or_else(|| host.program.clone())
}

/// Returns whether a program lacks `quorumlog scheduled-backup`.
pub(super) fn lacks_backup_command(version: &str) -> bool {
    version.starts_with("1.")
}

pub(super) fn needs_backup_command(files: &HostFiles) -> bool {
    let script = files.get(backup_script::FILE);
    script.is_some_and(|script| needs_command(script))
}

/// Puts the former backup script into the `files` of `host`, if the host will need it and has it
/// with the described settings.
pub(super) fn use_former_script(
    files: &mut HostFiles,
    group: &Group,
    host: &Host,
    package: Option<&str>,
) {
    let is_needed = after_run(host, package).is_some_and(|version| lacks_backup_command(&version));
    let Some(backup) = group.description.backup.as_ref().filter(|_| is_needed) else {
        return;
    };
    let node = group.nodes.iter().find(|node| node.id == backup.node);
    let is_unedited = host.origins.get(backup_script::FILE) == Some(&FileOrigin::Recorded);
    let installed = host.files.get(backup_script::FILE).filter(|_| is_unedited);
    let mut scripts = installed.into_iter().chain(&host.former_script);
    let former = scripts.find(|script| node.is_some_and(|node| is_former(script, backup, node)));
    if let Some((file, former)) = files.get_mut(backup_script::FILE).zip(former) {
        file.clone_from(former);
    }
}

/// Lets a step that precedes the installation of `package` run the program in that package.
pub(super) fn use_new_program(files: &mut HostFiles, host: &Host, package: Option<&str>) {
    let version = missing(host, package).map(program_version);
    if needs_backup_command(files) && version.is_some_and(|new| !lacks_backup_command(&new)) {
        files.insert(NEW_PACKAGE.into(), String::new());
    }
}

/// Replaces the backup's `files` by those that `host` has, until its program can run the new ones.
pub(super) fn defer_backup(files: &mut HostFiles, host: &Host) {
    if needs_backup_command(files) && host.program.as_deref().is_some_and(lacks_backup_command) {
        let is_of_backup = |name: &String| name.starts_with("backup/");
        files.retain(|name, _| !is_of_backup(name));
        let present = host.files.clone().into_iter();
        files.extend(present.filter(|(name, _)| is_of_backup(name)));
    }
}

/// Returns whether the program in `package` could not run the backup script that `host` has.
pub(super) fn breaks_backup(host: &Host, package: &str) -> bool {
    needs_backup_command(&host.files) && lacks_backup_command(&program_version(package))
}
