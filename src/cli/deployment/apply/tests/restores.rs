//! Restores onto new machines, and in place.

use clap::Parser;

use super::model::Model;
use super::{NONE, Site};
use crate::deployment::apply::machines::Fact;
use crate::deployment::apply::restore::{RestoreArgs, restore};
use crate::deployment::folder::Folder;

const BACKUPS: &str = "backup 200 1000\nbackup 100 1000\n";

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: RestoreArgs,
}

impl Site {
    fn with_backups() -> Site {
        let mut site = Site::running();
        site.append("\n  backup: {node: n1}");
        site.apply("").unwrap();
        site.model.backups = BACKUPS.into();
        site
    }

    fn restore(&mut self, options: &str) -> Result<(), String> {
        let line = format!("restore prod --yes {options}");
        let args = CommandLine::parse_from(line.split_whitespace()).args;
        self.model.changes.clear();
        self.model.output.clear();
        let folder = Folder::open(&self.workspace.path("")).unwrap();
        restore(&args, &folder, &mut self.model).map_err(|error| error.to_string())
    }

    #[track_caller]
    fn assert_restore_refused(&mut self, options: &str, remedy: &str) {
        let error = self.restore(options).expect_err(remedy);
        assert!(error.contains(remedy), "{error}");
        assert_eq!(self.model.changes, NONE);
    }
}

#[test]
fn new_machines_get_the_newest_backup() {
    let mut site = Site::with_backups();
    site.model = Model::default();
    site.model.backups = BACKUPS.into();
    site.assert_refused("", "`quorumlog restore`");
    site.restore("--dry-run").unwrap();
    assert!(site.model.output.contains("1970-01-01T00:01:40Z"));
    assert_eq!(site.model.changes, NONE);
    site.restore("").unwrap();
    assert_eq!(site.model.restored, ["200"]);
    site.assert_done();
}

#[test]
fn a_restore_in_place_needs_a_flag_a_backup_and_space() {
    let mut site = Site::with_backups();
    site.assert_restore_refused("", "has data on 10.9.0.1, 10.9.0.2, 10.9.0.3");
    site.assert_restore_refused("--discard --broker-name b", "Correct --broker-name");
    site.assert_restore_refused("--discard --skip 10.9.0.2", "not skipped");
    site.assert_restore_refused("--discard --backup 2000-01-01T00:00:00Z", "no such backup");
    site.model.backups += "backup 300 9999999999\n";
    site.assert_restore_refused("--discard", "too little free space");
    site.restore("--discard --backup 1970-01-01T00:01:40Z")
        .unwrap();
    assert_eq!(site.model.restored, ["100"]);
    site.assert_done();
}

#[test]
fn an_interrupted_restore_continues_and_copies_the_backup_once() {
    let mut site = Site::with_backups();
    let before = site.model.clone();
    for limit in 1.. {
        site.model = before.clone();
        site.model.changes_max = Some(limit);
        site.restore("--discard").unwrap_err();
        site.model.changes_max = None;
        if site.model.changes.last().unwrap().starts_with("Start") {
            site.apply("").unwrap();
            return site.assert_done();
        }
        site.restore("--discard").unwrap();
        assert_eq!(site.model.restored, ["200"], "after {limit} changes");
        site.assert_done();
    }
}

#[test]
fn no_run_starts_the_group_after_a_failed_restore() {
    let mut site = Site::with_backups();
    site.model.fails_to_restore = true;
    let error = site.restore("--discard").unwrap_err();
    assert!(error.contains("All nodes stay stopped"), "{error}");
    std::fs::remove_dir_all(site.workspace.path("formed")).unwrap();
    site.assert_refused("", "would start empty");
    site.model.fails_to_restore = false;
    site.restore("").unwrap();
    site.assert_done();
}

#[test]
fn a_restore_confirms_earlier_deletion_as_apply_does() {
    let mut site = Site::with_backups();
    site.set("fileReservedTime: 1");
    site.assert_restore_refused("--discard", "--allow-deletion");
    site.restore("--discard --allow-deletion").unwrap();
}

#[test]
fn a_host_that_a_restore_has_skipped_returns_without_a_second_restore() {
    let mut site = Site::with_backups();
    site.model.lose("10.9.0.3");
    site.restore("--discard --skip 10.9.0.3").unwrap();
    assert!(site.model.output.contains("run `quorumlog apply`"));
    site.model.dead.clear();
    site.model.host("10.9.0.3").facts.insert(Fact::IsFenced);
    site.assert_refused("", "store.fenced`, and pass --replace 10.9.0.3");
}
