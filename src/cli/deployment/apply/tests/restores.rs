//! Restores onto new machines and in place, their fences, and rehearsals.

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Parser;

use super::model::{DISK_BYTES, Model};
use super::{N0, N1, N2, NONE, Site};
use crate::deployment::apply::fencing::FENCE_LIST;
use crate::deployment::apply::machines::Fact;
use crate::deployment::apply::restore::{RestoreArgs, restore};
use crate::deployment::description::FILE;
use crate::deployment::folder::Folder;

const OLD_PEERS: &str = "10.9.0.1:40911\n10.9.0.2:40911\n10.9.0.3:40911\n";

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: RestoreArgs,
}

/// Returns the line of a backup of the first three machines. Its start is also its last entry.
fn backup(id: &str, begun: u64, bytes: u64, group: &str) -> String {
    let record = serde_json::json!({"group": group, "last_entry": begun, "host": N1});
    let record = BASE64_STANDARD.encode(record.to_string());
    let voters = OLD_PEERS.trim().replace('\n', ",");
    format!("backup {id} {begun} {bytes} {record} {voters}\n")
}

fn backups() -> String {
    backup("new", 200, 1000, "broker-a") + &backup("old", 100, 1000, "broker-a")
}

impl Site {
    fn with_backups() -> Site {
        let mut site = Site::running();
        site.append("\n  backup: {node: n1}");
        site.apply("").unwrap();
        site.model.backups = backups();
        site
    }

    fn restore(&mut self, options: &str) -> Result<(), String> {
        let line = format!("restore prod --yes {options}");
        let parsed = CommandLine::try_parse_from(line.split_whitespace());
        let args = parsed.map_err(|error| error.to_string())?.args;
        self.model.changes.clear();
        self.model.output.clear();
        let mut folder = Folder::open(&self.workspace.path("")).unwrap();
        folder
            .update_certificate(false, self.model.clock())
            .unwrap();
        restore(&args, &folder, &mut self.model).map_err(|error| error.to_string())
    }

    #[track_caller]
    fn assert_restore_refused(&mut self, options: &str, remedy: &str) {
        self.model.changes.clear();
        let error = self.restore(options).expect_err(remedy);
        assert!(error.contains(remedy), "{error}");
        assert_eq!(self.model.changes, NONE);
    }

    /// Moves the three nodes from the subnet `10.9.FROM` to `10.9.TO` in the description.
    fn rename_hosts(&self, from: u8, to: u8) {
        let text = self.workspace.read(FILE);
        let text = text.replace(&format!("host: 10.9.{from}."), &format!("host: 10.9.{to}."));
        std::fs::write(self.workspace.path(FILE), text).unwrap();
    }

    fn lose_subnet(&mut self, subnet: u8) {
        for number in 1..=3 {
            self.model.lose(&format!("10.9.{subnet}.{number}"));
        }
    }

    /// Asserts that the folder and every running node fence exactly these addresses.
    #[track_caller]
    fn assert_fences(&self, expected: &str) {
        for name in self.model.processes.keys() {
            let list = self.model.hosts[name].store_files.get(FENCE_LIST);
            assert_eq!(list.map_or("", String::as_str), expected, "{name}");
        }
        let file = std::fs::read_to_string(self.workspace.path("fenced/broker-a"));
        assert_eq!(file.unwrap_or_default(), expected);
    }

    /// Kills a restore in place at its first change that starts with `change`.
    fn interrupt_restore_at(&mut self, change: &str) {
        let before = self.model.clone();
        self.restore("--replace-group --discard").unwrap();
        let mut changes = self.model.changes.iter();
        let place = changes.position(|found| found.starts_with(change));
        self.model = before;
        self.model.changes_max = Some(place.unwrap() + 1);
        self.restore("--replace-group --discard").unwrap_err();
        self.model.changes_max = None;
    }
}

#[test]
fn new_machines_get_the_newest_backup() {
    let mut site = Site::with_backups();
    site.model = Model::default();
    site.model.backups = backups();
    site.assert_refused("", "`quorumlog restore --replace-group`");
    site.assert_restore_refused("", "<--list|--rehearse <HOST>|--replace-group>");
    site.restore("--replace-group --dry-run").unwrap();
    assert!(site.model.output.contains("1970-01-01T00:01:40Z"));
    assert!(site.model.output.contains("10.9.0.3, it must stay off"));
    assert_eq!(site.model.changes, NONE);
    site.restore("--replace-group").unwrap();
    assert_eq!(site.model.restored, ["new"]);
    site.assert_done();
    site.assert_fences("");
}

#[test]
fn a_restore_in_place_needs_a_flag_and_a_backup() {
    let mut site = Site::with_backups();
    site.restore("--list").unwrap();
    assert!(
        site.model
            .output
            .contains("generation broker-a on 10.9.0.2")
    );
    for (options, remedy) in [
        ("", "has data on 10.9.0.1, 10.9.0.2, 10.9.0.3"),
        ("--discard --broker-name b", "Correct --broker-name"),
        ("--discard --skip 10.9.0.2", "not skipped"),
        ("--discard --backup 2000-01-01T00:00:00Z", "no such backup"),
    ] {
        site.assert_restore_refused(&format!("--replace-group {options}"), remedy);
    }
    site.restore("--replace-group --discard --backup 1970-01-01T00:01:40Z")
        .unwrap();
    assert!(site.model.output.contains("store.before-restore-2"));
    assert_eq!(site.model.restored, ["old"]);
    site.assert_done();
    site.assert_fences("");
    site.model.backups.clear();
    site.assert_restore_refused("--replace-group --discard", "has no verified backup");
}

#[test]
fn the_restored_group_must_have_room_for_sends() {
    let mut site = Site::with_backups();
    let bytes = DISK_BYTES / 100 * 48;
    site.model.host(N2).used_bytes = bytes;
    site.model.backups = backup("large", 300, bytes, "broker-a");
    site.assert_restore_refused("--replace-group --discard", "refuse sends");
    site.assert_restore_refused("--replace-group --discard", "To make room");
    site.model.host(N2).used_bytes = 0;
    site.restore("--replace-group --discard").unwrap();
}

#[test]
fn the_operator_chooses_between_histories() {
    let mut site = Site::with_backups();
    site.model.backups += &backup("trial", 200, 1000, "broker-a.recovered-5");
    site.assert_restore_refused("--replace-group --discard", "several histories");
    site.assert_restore_refused("--rehearse 10.9.0.9", "several histories");
    let at_shared_time = "--replace-group --discard --backup 1970-01-01T00:03:20Z";
    site.assert_restore_refused(at_shared_time, "Pass an id");
    site.restore("--replace-group --discard --backup new")
        .unwrap();
    assert_eq!(site.model.restored, ["new"]);
}

#[test]
fn a_restore_must_supersede_every_generation_in_the_storage() {
    let mut site = Site::with_backups();
    site.model.backups += &backup("future", 300, 1000, "broker-a.recovered-9999999999999");
    site.assert_restore_refused(
        "--replace-group --discard --backup new",
        "Correct the clock",
    );
    site.restore("--replace-group --discard --backup future")
        .unwrap();
}

#[test]
fn all_nodes_fence_the_replaced_machines_until_their_dismissal() {
    let mut site = Site::with_backups();
    site.rename_hosts(0, 1);
    site.assert_restore_refused("--replace-group", "use --rehearse");
    site.model.has_other_password = true;
    site.assert_restore_refused("--replace-group", "use --rehearse");
    site.model.has_other_password = false;
    site.lose_subnet(0);
    // The backup names the old machines, even if the folder does not.
    std::fs::remove_dir_all(site.workspace.path("hosts")).unwrap();
    site.restore("--replace-group").unwrap();
    assert!(site.model.output.contains("both groups can acknowledge"));
    site.assert_done();
    site.assert_fences(OLD_PEERS);
    site.assert_restore_refused("--rehearse 10.9.0.1", "Name a spare machine");

    site.model.lose("10.9.1.3");
    site.edit("n2:\n      host: 10.9.1.3", "n3: {host: 10.9.1.4}");
    site.apply("--remove 10.9.1.3").unwrap();
    site.assert_fences(OLD_PEERS);
    site.restore("--replace-group --discard").unwrap();
    site.assert_fences(OLD_PEERS);

    site.assert_refused("--dismiss 10.9.0.1", "no group fences 10.9.0.1");
    site.apply("--dismiss 10.9.0.1:40911,10.9.0.2:40911")
        .unwrap();
    site.assert_fences("10.9.0.3:40911\n");
    // The folder of a second admin undoes no dismissal.
    std::fs::write(site.workspace.path("fenced/broker-a"), OLD_PEERS).unwrap();
    site.assert_done();
}

#[test]
fn a_second_replacement_fences_both_earlier_sites_unless_it_uses_their_addresses() {
    let mut site = Site::with_backups();
    let second_peers = OLD_PEERS.replace("10.9.0.", "10.9.1.");
    for (from, to, expected) in [
        (0, 1, OLD_PEERS.to_string()),
        (1, 2, format!("{OLD_PEERS}{second_peers}")),
        (
            2,
            0,
            second_peers.clone() + &OLD_PEERS.replace("10.9.0.", "10.9.2."),
        ),
    ] {
        site.lose_subnet(from);
        site.model
            .dead
            .retain(|host| !host.starts_with(&format!("10.9.{to}.")));
        site.rename_hosts(from, to);
        site.restore("--replace-group --discard").unwrap();
        site.assert_fences(&expected);
    }
}

#[test]
fn an_interrupted_restore_continues_and_copies_the_backup_once() {
    let mut site = Site::with_backups();
    let before = site.model.clone();
    for limit in 1.. {
        site.model = before.clone();
        site.model.changes_max = Some(limit);
        if site.restore("--replace-group --discard").is_ok() {
            return;
        }
        site.model.changes_max = None;
        if site.model.host(N0).has(Fact::Runs) && !site.model.restored.is_empty() {
            site.model.backups += &backup("later", 300, 1000, "broker-a.recovered-5");
        }
        site.restore("--replace-group --discard").unwrap();
        assert_eq!(site.model.restored, ["new"], "after {limit} changes");
        site.assert_done();
    }
}

#[test]
fn no_node_starts_empty_beside_the_data_that_a_restore_has_renamed() {
    let mut site = Site::with_backups();
    site.interrupt_restore_at("SetAside 10.9.0.2");
    for remedy in ["repeat `quorumlog restore`", "ssh 10.9.0.2 sudo mv"] {
        site.assert_refused("", remedy);
    }
    site.assert_refused("--empty", "ssh 10.9.0.1 sudo mv");
    for name in [N0, N1] {
        let host = site.model.host(name);
        host.set_aside = None;
        host.facts.extend([Fact::HasStore, Fact::HasData]);
    }
    site.apply("").unwrap();
    site.assert_done();
    assert_eq!(site.model.host(N0).restore, None);
}

#[test]
fn no_run_starts_the_group_after_a_failed_restore() {
    let mut site = Site::with_backups();
    site.model.fails_to_restore = true;
    let error = site.restore("--replace-group --discard").unwrap_err();
    assert!(error.contains("All nodes stay stopped"), "{error}");
    std::fs::remove_dir_all(site.workspace.path("formed")).unwrap();
    site.assert_refused("", "has not ended");
    for name in [N0, N1, N2] {
        site.model.host(name).set_aside = None;
    }
    site.assert_refused("", "would start empty");
    site.model.fails_to_restore = false;
    site.restore("--replace-group").unwrap();
    site.assert_done();
}

#[test]
fn a_restore_confirms_earlier_deletion_as_apply_does() {
    let mut site = Site::with_backups();
    site.set("fileReservedTime: 1");
    site.assert_restore_refused("--replace-group --discard", "--allow-deletion");
    site.restore("--replace-group --discard --allow-deletion")
        .unwrap();
}

#[test]
fn a_host_that_a_restore_has_skipped_returns_without_a_second_restore() {
    let mut site = Site::with_backups();
    site.model.lose("10.9.0.3");
    site.restore("--replace-group --discard --skip 10.9.0.3")
        .unwrap();
    assert!(site.model.output.contains("run `quorumlog apply`"));
    site.model.dead.clear();
    site.model.host("10.9.0.3").facts.insert(Fact::IsFenced);
    site.assert_refused("", "store.fenced`, and pass --replace 10.9.0.3");
}

#[test]
fn a_rehearsal_gets_no_address_and_no_secret_of_the_cluster() {
    let mut site = Site::with_backups();
    site.set("namesrvAddr: '10.9.0.50:9876'");
    site.model.host("10.9.0.8").facts.insert(Fact::HasStore);
    for host in [N0, "10.9.0.77", "10.9.0.8"] {
        site.assert_restore_refused(&format!("--rehearse {host}"), "Name a spare machine");
    }
    site.assert_restore_refused("--rehearse a --rehearse b", "its own machine");
    site.lose_subnet(0);
    site.restore("--rehearse 10.9.5.5").unwrap();
    assert_eq!(site.model.changes, ["Rehearse 10.9.5.5"]);
    assert!(site.model.output.contains("orders 7"));
    let secret = site.workspace.read("node/cluster.secret");
    for (name, text) in &site.model.rehearsals["10.9.5.5"] {
        let is_script = name.starts_with("backup/");
        assert!(is_script || !text.contains("10.9.0."), "{name}");
        assert!(!text.contains(secret.trim()), "{name}");
    }
}
