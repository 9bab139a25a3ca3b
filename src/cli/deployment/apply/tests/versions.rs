//! Upgrades, returns, and versions that are too old. After each step, the model asserts that the
//! program of a host can run its backup script.

use super::{KEY, N0, N1, N2, Site};
use crate::deployment::apply::machines::{Fact, FileOrigin};
use crate::deployment::backup_script::{self, FILE, needs_command};
use crate::deployment::checks::checked_groups;
use crate::deployment::folder::Folder;

const PREVIOUS: &str = "1.3.0";
const CURRENT: &str = "2.0.0~dev";
const BACKUP: &str = "\n  backup: {node: n1, keep: 2}";
const ALL: [&str; 3] = [N0, N2, N1];

impl Site {
    fn use_package(&mut self, version: &str) {
        self.model.package = Some(version.into());
    }

    /// Replaces the programs of a running group, as if `version` had deployed it.
    fn pretend(&mut self, version: &str) {
        for host in ALL {
            self.model.host(host).package = Some(version.into());
            self.model.processes.get_mut(host).unwrap().version = Some(version.into());
        }
    }

    /// Returns a group with a backup that the previous version has deployed, and its script.
    fn of_previous_version() -> (Site, String) {
        let mut site = Site::running();
        site.append(BACKUP);
        site.apply("").unwrap();
        let folder = Folder::open(&site.workspace.path("")).unwrap();
        let group = &checked_groups(&folder).unwrap()[0];
        let backup = group.description.backup.as_ref().unwrap();
        let former = backup_script::former(backup, &group.nodes[1]);
        let files = &mut site.model.host(N1).files;
        files.insert(FILE.into(), former.clone());
        site.pretend(PREVIOUS);
        (site, former)
    }

    fn script(&self) -> &str {
        self.model.hosts[N1].file(FILE)
    }
}

#[test]
fn an_interrupted_upgrade_and_return_never_break_the_backup() {
    let (mut site, former) = Site::of_previous_version();
    site.use_package(CURRENT);
    site.complete_after_each_kill("", &ALL);
    assert!(needs_command(site.script()));
    site.use_package(PREVIOUS);
    site.assert_refused("", "because of the return to version 1.3.0");
    site.complete_after_each_kill("--allow-deletion", &ALL);
    assert_eq!(site.script(), former);
}

#[test]
fn a_stopped_host_gets_its_former_script_before_the_former_package() {
    let (mut site, former) = Site::of_previous_version();
    site.use_package(CURRENT);
    site.apply("").unwrap();
    site.model.stop(N1);
    site.use_package(PREVIOUS);
    site.apply("--allow-deletion").unwrap();
    assert_eq!(site.script(), former);
}

#[test]
fn hosts_that_stay_on_the_previous_version_keep_their_script() {
    let (mut site, former) = Site::of_previous_version();
    site.set(KEY);
    site.apply("").unwrap();
    assert_eq!((site.restarted().len(), site.script()), (3, &*former));
    site.edit("keep: 2", "keep: 20");
    site.assert_refused("", "10.9.0.2 has no backup script");
}

#[test]
fn a_return_is_refused_unless_the_former_script_has_the_described_settings() {
    for changed in ["n1, keep: 3", "n1, keep: 2, directory: /b", "n0, keep: 2"] {
        let (mut site, _) = Site::of_previous_version();
        site.edit("n1, keep: 2", changed);
        site.use_package(CURRENT);
        site.apply("").unwrap();
        site.assert_done();
        site.use_package(PREVIOUS);
        site.assert_refused("", "has no backup script");
    }
}

#[test]
fn an_edited_script_does_not_count_as_the_former_script() {
    let (mut site, _) = Site::of_previous_version();
    let origins = &mut site.model.host(N1).origins;
    origins.insert(FILE.into(), FileOrigin::Edited);
    site.assert_refused("--overwrite", "has no backup script");
}

#[test]
fn a_backup_that_comes_with_the_upgrade_starts_after_it() {
    let mut site = Site::running();
    site.pretend(PREVIOUS);
    site.append(BACKUP);
    site.use_package(CURRENT);
    site.apply("").unwrap();
    assert!(site.model.hosts[N1].has(Fact::RunsTimer));
    site.assert_done();
}

#[test]
fn an_upgrade_that_would_fill_the_disks_needs_the_printed_setting() {
    let mut site = Site::running();
    site.pretend(PREVIOUS);
    site.model.deletes_forcibly = true;
    site.use_package(CURRENT);
    site.assert_refused("", "add `cleanFileForciblyEnable: true`");
    site.set("cleanFileForciblyEnable: true");
    site.apply("--allow-deletion").unwrap();
    site.assert_done();
}

#[test]
fn a_package_that_is_too_old_is_refused() {
    let mut site = Site::running();
    site.use_package("1.2.0-1");
    site.assert_refused("", "the package has version 1.2.0");
}

#[test]
fn a_group_that_is_too_old_upgrades_only_while_it_is_stopped() {
    let mut site = Site::running();
    site.pretend("1.2.0");
    site.use_package(CURRENT);
    for host in ALL {
        site.assert_refused("--force-restart", "stop all nodes");
        site.model.stop(host);
    }
    site.model.package = None;
    site.assert_refused("", "n0 at 10.9.0.1 has version 1.2.0");
    site.use_package(CURRENT);
    site.apply("").unwrap();
    site.assert_done();
}
