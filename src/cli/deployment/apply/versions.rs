//! The versions that a run may install, and the files that depend on them. All functions are pure.
//!
//! A host must never have a backup script that its program cannot run, even after an interruption.
//! An upgrade from 1.3.0 therefore installs the package before the script, and the host keeps its
//! former script. A return restores that script before it installs the package.

use quorumlog_api::version::is_too_old;

use super::error::ApplyError;
use super::machines::{Fact, FileOrigin, Host, NEW_PACKAGE};
use super::survey::{Survey, Target};
use crate::deployment::backup_script::{self, is_former, needs_command};
use crate::deployment::files::HostFiles;
use crate::deployment::nodes::Group;
use crate::deployment::package::program_version;

/// Returns the Debian version `package`, if the run must install it on `host`.
pub(super) fn missing<'a>(host: &Host, package: Option<&'a str>) -> Option<&'a str> {
    package.filter(|version| host.package.as_deref() != Some(version))
}

/// Returns the version of the program that `host` has after the run, if that is known.
fn after_run(host: &Host, package: Option<&str>) -> Option<String> {
    let installed = missing(host, package).map(program_version);
    installed.or_else(|| host.program.clone())
}

/// Returns whether a program lacks `quorumlog scheduled-backup`.
fn lacks_backup_command(version: &str) -> bool {
    version.starts_with("1.")
}

fn needs_backup_command(files: &HostFiles) -> bool {
    let script = files.get(backup_script::FILE);
    script.is_some_and(|script| needs_command(script))
}

/// Fails if the run would install or start a version that is too old, or would change the group
/// beside a node of such a version. A stopped group may have any version before the run.
pub(super) fn check_age(survey: &Survey, package: Option<&str>) -> Result<(), ApplyError> {
    let Survey {
        wanted, observed, ..
    } = survey;
    let refuse_old = |owner: String, version: Option<String>| match version {
        Some(version) if is_too_old(&version) => Err(ApplyError::TooOld { owner, version }),
        _ => Ok(()),
    };
    refuse_old("the package".into(), package.map(program_version))?;
    for node in observed.report.iter().flat_map(|report| report.reports()) {
        refuse_old(node.label.clone(), Some(node.version.clone()))?;
    }
    for node in wanted.group.nodes.iter().map(Target::of) {
        let host = &observed.hosts[&node.host];
        // A group without a leader reports no versions.
        if host.has(Fact::Runs) {
            refuse_old(node.to_string(), host.running_program.clone())?;
        }
        refuse_old(node.to_string(), after_run(host, package))?;
    }
    Ok(())
}

/// Fails if a host returns to an earlier version, or stays on one, that lacks something which the
/// group uses. Each such feature is one case here.
pub(super) fn check_return(survey: &Survey, package: Option<&str>) -> Result<(), ApplyError> {
    for node in &survey.wanted.group.nodes {
        let Some(version) = after_run(&survey.observed.hosts[&node.host], package) else {
            continue;
        };
        let files = &survey.wanted.files[&node.host];
        if lacks_backup_command(&version) && needs_backup_command(files) {
            let host = node.host.clone();
            return Err(ApplyError::NoFormerScript { host, version });
        }
    }
    Ok(())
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
