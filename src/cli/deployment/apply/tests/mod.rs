//! Runs against the model of the machines.

mod certificates;
mod model;
mod outages;
mod restores;
mod teams;
mod versions;

use std::time::Duration;

use clap::Parser;

use self::model::{FATAL, LOCKS_OUT, Model};
use super::machines::{Fact, FileOrigin, Machines, Script};
use super::{ApplyArgs, apply};
use crate::deployment::checks::checked_groups;
use crate::deployment::description::FILE;
use crate::deployment::files::BROKER_CONF;
use crate::deployment::folder::{CERTIFICATE, Folder, SECRET_KEYS};
use crate::deployment::init::tests::{CONTROLLER, DLEDGER, NEW, OLD, Workspace};
use crate::deployment::package::Package;
use crate::error::CliError;

const N0: &str = "10.9.0.1";
const N1: &str = "10.9.0.2";
const N2: &str = "10.9.0.3";
const KEY: &str = "maxMessageSize: 9999";
const LAST_NODE: &str = "n2:\n      host: 10.9.0.3";
const SUCCESSOR: &str = "n3: {host: 10.9.0.4}";
const SECOND_GROUP: &str = "\n- name: b\n  address: 10.9.0.78\n  \
    nodes: {n0: {host: 10.9.1.1}, n1: {host: 10.9.1.2}, n2: {host: 10.9.1.3}}";
/// All flags that confirm or widen a change.
const FLAGS: [&str; 9] = [
    "--force-restart",
    "--reboot",
    "--renew-certificate",
    "--allow-deletion",
    "--overwrite",
    "--ignore-clients",
    "--empty",
    "--skip 10.9.0.3",
    "--replace 10.9.0.3 --remove 10.9.0.3",
];
const NONE: [&str; 0] = [];

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: ApplyArgs,
}

struct Site {
    workspace: Workspace,
    model: Model,
    /// The time by which the admin's clock is ahead of the hosts.
    admin_skew: Duration,
    /// The architecture of the description's package.
    architecture: &'static str,
}

impl Site {
    fn new(old_keys: &str, words: &str) -> Site {
        let workspace = Workspace::new(old_keys);
        workspace.init(words).unwrap();
        Site {
            workspace,
            model: Model::default(),
            admin_skew: Duration::ZERO,
            architecture: "amd64",
        }
    }

    /// Deploys three nodes, of which n1 has the group address.
    fn running() -> Site {
        let mut site = Site::new("", NEW);
        site.apply("").unwrap();
        site.model.host(N1).facts.insert(Fact::HoldsAddress);
        site
    }

    fn edit(&self, old: &str, new: &str) {
        let text = self.workspace.read(FILE);
        assert!(text.contains(old), "{text}");
        std::fs::write(self.workspace.path(FILE), text.replacen(old, new, 1)).unwrap();
    }

    fn set(&self, keys: &str) {
        self.edit("groups:", &format!("keys: {{{keys}}}\ngroups:"));
    }

    fn append(&self, lines: &str) {
        self.edit(LAST_NODE, &format!("{LAST_NODE}{lines}"));
    }

    fn apply(&mut self, options: &str) -> Result<(), CliError> {
        let line = format!("apply prod --yes {options}");
        let args = CommandLine::parse_from(line.split_whitespace())
            .args
            .options;
        self.model.is_careless = args.waits.ignore_clients || args.decisions.force_restart;
        self.model.changes.clear();
        self.model.output.clear();
        let mut folder = Folder::open(&self.workspace.path("")).map_err(CliError::of)?;
        let now = self.model.clock() + self.admin_skew;
        folder
            .update_certificate(args.decisions.renew_certificate, now)
            .map_err(CliError::of)?;
        folder.package = self.model.package.clone().map(|version| Package {
            version,
            architecture: self.architecture.into(),
        });
        apply(&args, &folder, &mut self.model)
    }

    fn restarted(&self) -> Vec<&str> {
        self.model
            .changes
            .iter()
            .filter_map(|change| change.strip_prefix("Restart "))
            .collect()
    }

    #[track_caller]
    fn assert_fails(&mut self, options: &str, remedy: &str) {
        let error = self.apply(options).expect_err(remedy).to_string();
        assert!(error.contains(remedy), "{error}");
    }

    #[track_caller]
    fn assert_refused(&mut self, options: &str, remedy: &str) {
        self.assert_fails(options, remedy);
        assert_eq!(self.model.changes, NONE);
    }

    fn is_writable(&self) -> bool {
        self.model.is_writable("broker-a")
    }

    /// Asserts that exactly the described nodes run and vote, and that nothing is left to do.
    fn assert_done(&mut self) {
        let groups = checked_groups(&Folder::open(&self.workspace.path("")).unwrap()).unwrap();
        for group in &groups {
            let found = &self.model.groups[&group.description.name];
            assert!(found.voters.keys().eq(group.description.nodes.keys()));
            assert!(found.has_prometheus && found.maintenance.is_empty());
            for node in &group.nodes {
                let process = &self.model.processes[&node.host];
                assert_eq!(
                    process.config.compared_values(),
                    node.config.compared_values()
                );
                assert_eq!(process.config.group, node.config.group);
                assert_eq!(process.version, self.model.package);
                assert!(!self.model.hosts[&node.host].has(Fact::HasAdminFile));
            }
        }
        assert_eq!(
            self.model.processes.len(),
            groups.iter().flat_map(|group| &group.nodes).count()
        );
        self.apply("").unwrap();
        assert_eq!(self.model.changes, NONE);
    }

    /// Kills the run after each of its changes, and repeats it. Together, they restart `expected`.
    fn complete_after_each_kill(&mut self, options: &str, expected: &[&str]) {
        let before = self.model.clone();
        for limit in 1.. {
            self.model = before.clone();
            let _ = std::fs::remove_dir_all(self.workspace.path("formed"));
            self.model.changes_max = Some(limit);
            let result = self.apply(options);
            let has_ended = self.model.changes.len() < limit;
            let mut restarted: Vec<_> = self.restarted().into_iter().map(String::from).collect();
            self.model.changes_max = None;
            assert!(before.groups.is_empty() || self.is_writable());
            self.apply(options)
                .unwrap_or_else(|error| panic!("after {limit} changes: {error}"));
            restarted.extend(self.restarted().into_iter().map(String::from));
            assert_eq!(restarted, expected, "after {limit} changes");
            self.assert_done();
            if has_ended {
                assert!(limit > 1);
                return result.unwrap();
            }
        }
    }
}

#[test]
fn the_first_start_can_be_repeated() {
    Site::new("", NEW).complete_after_each_kill("", &[]);
}

#[test]
fn a_key_rolls_through_the_group_with_the_holder_last() {
    let mut site = Site::running();
    site.set(KEY);
    site.complete_after_each_kill("", &[N0, N2, N1]);
}

#[test]
fn a_whitelist_a_backup_and_a_certificate_need_no_restart() {
    let mut site = Site::running();
    site.set("adminWhitelist: 10.9.9.9");
    site.append("\n  backup: {node: n1}");
    site.model.host(N0).facts.remove(&Fact::Enabled);
    site.complete_after_each_kill("--renew-certificate", &[]);
    assert!(site.model.hosts[N0].has(Fact::Enabled));
    assert!(site.model.hosts[N1].has(Fact::RunsTimer));
}

#[test]
fn a_client_whitelist_needs_no_restart() {
    let mut site = Site::running();
    site.set("clientWhitelist: 10.9.9.9");
    site.complete_after_each_kill("", &[]);
    site.edit("clientWhitelist: 10.9.9.9", "");
    site.complete_after_each_kill("", &[]);
}

#[test]
fn a_key_that_locks_out_the_admin_reaches_one_node_and_can_be_restored() {
    for (name, restarted) in [("adminWhitelist", &[][..]), ("proxyProtocolFrom", &[N0])] {
        let mut site = Site::running();
        let key = format!("{name}: {LOCKS_OUT}");
        site.set(&key);
        site.assert_fails("", "restore cluster.yaml");
        assert!(!site.model.hosts[N2].file(BROKER_CONF).contains(LOCKS_OUT));
        site.edit(&key, "");
        site.complete_after_each_kill("", restarted);
    }
}

#[test]
fn a_whitelist_is_restored_although_no_node_responds() {
    let mut site = Site::running();
    for host in [N0, N1, N2] {
        let mut files = site.model.hosts[host].files.clone();
        *files.get_mut(BROKER_CONF).unwrap() += &format!("adminWhitelist={LOCKS_OUT}\n");
        for step in [Script::Copy, Script::Reload] {
            site.model.run(host, step, &files).unwrap();
        }
    }
    site.apply("").unwrap();
    site.assert_done();
}

#[test]
fn the_drills_take_their_commands_from_the_description() {
    let mut site = Site::running();
    site.append("\n  drills: {cutPower: 'off {id} {host}'}");
    site.apply("").unwrap();
    let text = site.workspace.read("drill-group.conf");
    assert!(text.contains("\nn1.cutPower = off n1 10.9.0.2\n"), "{text}");
}

#[test]
fn a_package_is_checked_before_the_first_step_and_may_have_a_revision() {
    let mut site = Site::running();
    site.model.package = Some("2.0.0-2".into());
    site.architecture = "arm64";
    site.assert_refused("", "for arm64, but 10.9.0.1 has amd64");
    site.architecture = "amd64";
    site.model.host(N2).facts.insert(Fact::HoldsPackage);
    site.assert_refused("", "10.9.0.3 sudo apt-mark unhold");
    site.model.host(N2).facts.remove(&Fact::HoldsPackage);
    site.apply("").unwrap();
    site.assert_done();
}

#[test]
fn a_changed_password_is_named_and_does_not_block_a_renewal() {
    let mut site = Site::running();
    site.model.has_other_password = true;
    site.assert_refused("", "If the password has changed");
    site.assert_fails("--renew-certificate", "If the password has changed");
    assert_eq!(site.model.changes.len(), 3);
}

#[test]
fn a_removed_machine_returns_under_a_new_id_without_its_data() {
    let mut site = Site::running();
    site.edit(LAST_NODE, SUCCESSOR);
    site.apply("--remove 10.9.0.3").unwrap();
    site.edit(SUCCESSOR, "n4: {host: 10.9.0.3}");
    site.assert_refused("--remove 10.9.0.4", "the data of the removed member n2");
    site.model.host(N2).facts.clear();
    site.apply("--remove 10.9.0.4").unwrap();
    site.assert_done();
}

#[test]
#[ignore = "repeats a long run after each of its steps"]
fn a_dead_or_running_machine_is_replaced_without_a_restart() {
    for is_dead in [true, false] {
        let mut site = Site::running();
        if is_dead {
            site.model.lose(N2);
        }
        site.edit(LAST_NODE, SUCCESSOR);
        site.assert_refused("", "--remove 10.9.0.3");
        site.complete_after_each_kill("--remove 10.9.0.3", &[]);
        site.edit(SUCCESSOR, "n2: {host: 10.9.0.5}");
        site.assert_refused("--remove 10.9.0.4", "an unused id");
    }
}

#[test]
fn an_empty_machine_at_the_same_address_needs_a_confirmation() {
    let mut site = Site::running();
    site.model.stop(N2);
    site.model.hosts.remove(N2);
    site.assert_refused("", "--replace 10.9.0.3");
    site.complete_after_each_kill("--replace 10.9.0.3", &[]);
}

#[test]
fn a_replacement_whose_new_node_fails_can_be_called_off() {
    let mut site = Site::running();
    let failing = format!("n3: {{host: 10.9.0.4, keys: {{changeReason: {FATAL}}}}}");
    site.edit(LAST_NODE, &failing);
    site.assert_fails("--remove 10.9.0.3", "restore cluster.yaml");
    site.edit(&failing, LAST_NODE);
    site.complete_after_each_kill("", &[]);
}

#[test]
fn a_replacement_needs_the_login_of_a_working_voter_and_enough_intact_nodes() {
    let mut site = Site::running();
    site.edit(LAST_NODE, SUCCESSOR);
    site.model.dead.insert(N2.into());
    site.assert_refused("--remove 10.9.0.3", "sudo -n true");
    site.model.lose(N2);
    site.edit(
        "    n3:",
        "    n4: {host: 10.9.0.5}\n    n5: {host: 10.9.0.6}\n    n3:",
    );
    site.assert_refused("--remove 10.9.0.3", "fewer machines");
}

#[test]
#[ignore = "repeats a long run after each of its steps"]
fn a_group_grows_to_five_and_shrinks() {
    let more = "\n    n3: {host: 10.9.0.4}\n    n4: {host: 10.9.0.5}";
    let mut site = Site::running();
    site.append(more);
    site.complete_after_each_kill("", &[]);
    let keepalived = site.model.hosts[N0].file("keepalived.conf");
    assert!(keepalived.contains("$PEER_4=10.9.0.5") && keepalived.contains("$PEER_4 min_ttl"));
    site.edit(more, "");
    site.complete_after_each_kill("--remove 10.9.0.4 --remove 10.9.0.5", &[]);
}

#[test]
#[ignore = "repeats a long run after each of its steps"]
fn a_second_group_follows_the_name_servers_of_the_first() {
    let mut site = Site::running();
    site.append(SECOND_GROUP);
    site.complete_after_each_kill("", &[N0, N2, N1]);
    site.model.lose(N2);
    site.edit(LAST_NODE, SUCCESSOR);
    site.complete_after_each_kill("--remove 10.9.0.3", &[]);
    site.edit(SECOND_GROUP, "");
    site.assert_refused("", "lacks the group b");
}

#[test]
fn an_invalid_description_changes_nothing() {
    for (keys, remedy) in [
        ("fileReservedTime: soon", "not an integer"),
        ("fileReservedTime: soon", "cluster.yaml, node n0: "),
        ("fileReservedTim: 1", "See fileReservedTime"),
        ("a: 1, a: 2", "duplicate"),
        ("initAuthenticationUser: x", SECRET_KEYS),
        ("brokerClusterName: other", "add-a-group"),
        (
            "raftHeartbeatInterval: 20, raftElectionTimeoutMin: 50, raftElectionTimeoutMax: 100",
            "high-latency",
        ),
    ] {
        let mut site = Site::running();
        site.set(keys);
        site.assert_refused("", remedy);
    }
    for (old, new, remedy) in [
        (N2, "10.9.0.4", "an unused id"),
        (N2, "10.9.0.3\n      witness: true", "by-a-witness"),
        ("10.9.0.77", "10.9.0.78", "failover.md"),
        ("groups:", &format!("groups:{SECOND_GROUP}"), "name server"),
        ("address", "adress", "unknown field"),
    ] {
        let mut site = Site::running();
        site.edit(old, new);
        site.assert_refused("", remedy);
    }
}

#[test]
fn a_node_that_does_not_return_stops_the_run_and_the_earlier_description_restores_it() {
    let mut site = Site::running();
    // After an edit, a host does not know the file with which its node has started.
    site.model.host(N2).started_with.clear();
    let key = format!("changeReason: {FATAL}");
    site.set(&key);
    for _ in 0..2 {
        site.assert_fails("", "restore cluster.yaml");
        assert!(site.is_writable());
        assert!(!site.model.hosts[N2].file(BROKER_CONF).contains(FATAL));
    }
    site.edit(&key, "");
    site.complete_after_each_kill("", &[N2]);
}

#[test]
fn no_node_stops_while_another_is_out_of_service() {
    let mut site = Site::running();
    let whole = site.model.clone();
    site.set(KEY);
    site.model.lose(N2);
    site.assert_refused("", "replace-a-machine");
    site.model = whole.clone();
    let group = site.model.groups.get_mut("broker-a").unwrap();
    group.maintenance.insert("n2".into(), Default::default());
    site.assert_refused("", "maintenance end n2");
    site.model = whole;
    site.model.dies_later = Some(N2.into());
    site.assert_fails("", "Restore or add a replica");
    assert!(site.is_writable() && site.model.groups["broker-a"].maintenance.is_empty());
}

#[test]
fn an_edit_on_a_host_is_shown_without_secrets_and_overwritten_only_on_request() {
    let mut site = Site::running();
    let host = site.model.host(N2);
    *host.files.get_mut(BROKER_CONF).unwrap() += "maxMessageSize=9999\n\
         tls.server.keyPassword=planted\nplanted=1\n\
         listenPort=1\ndLegerPeers=n2-typo:1\n";
    host.origins.insert(BROKER_CONF.into(), FileOrigin::Edited);
    host.started_with.clear();
    site.assert_refused("", "maxMessageSize: 9999 -> (not set)");
    site.model
        .overrides
        .insert("fileReservedTime".into(), "1".into());
    site.apply("--overwrite --dry-run").unwrap();
    let plan = &site.model.output;
    assert!(
        plan.contains("config set fileReservedTime=1") && !plan.contains("planted"),
        "{plan}"
    );
    assert_eq!(site.model.changes, NONE);
    site.complete_after_each_kill("--overwrite", &[N2]);
}

#[test]
fn a_second_admin_waits_for_the_lock_and_needs_no_key_of_the_authority() {
    let mut site = Site::running();
    std::fs::remove_file(site.workspace.path("ca.key")).unwrap();
    site.set(KEY);
    site.model.locked_by_other = Some(N1.into());
    site.assert_refused("", "ann. Wait for it");
    site.model.locked_by_other = None;
    site.assert_refused("--renew-certificate", "needs ca.key");
    site.apply("").unwrap();
}

#[test]
fn a_group_does_not_start_without_its_data() {
    for keys in [DLEDGER, CONTROLLER] {
        let mut site = Site::new(keys, OLD);
        site.assert_refused("", "--empty");
        site.apply("--no-start").unwrap();
        site.model.host(N1).facts.insert(Fact::HasStore);
        site.assert_refused("", "--empty");
        site.apply("--empty --dry-run").unwrap();
        site.model.host(N1).facts.insert(Fact::HasData);
        site.apply("--dry-run").unwrap();
        assert_eq!(site.model.output.matches("start the node").count(), 3);
    }
    let mut site = Site::running();
    for host in [N0, N1, N2] {
        site.model.stop(host);
        site.model.host(host).facts = [Fact::Enabled].into();
    }
    site.assert_refused("", "Mount the disks");
    site.model = Model::default();
    site.assert_refused("", "Mount the disks");
}

#[test]
fn a_wrong_secret_file_changes_nothing() {
    let foreign = Site::new("", NEW).workspace.read(CERTIFICATE);
    for (name, text, remedy) in [
        (CERTIFICATE, foreign.as_str(), "does not belong"),
        (SECRET_KEYS, "planted=1", "unknown key"),
    ] {
        let mut site = Site::running();
        std::fs::write(site.workspace.path(name), text).unwrap();
        site.assert_refused("", remedy);
    }
}
