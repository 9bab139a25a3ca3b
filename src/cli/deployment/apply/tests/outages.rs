//! Restarts, reboots, and changes to groups that are not healthy.

use super::model::Model;
use super::{FATAL, Fact, KEY, Machines, N0, N1, N2, Script, Site};
use crate::deployment::files::HostFiles;

const CURE: &str = "diskSpaceWarningLevelRatio: 95";

impl Site {
    fn fill(&mut self, hosts: &[&str]) {
        let usage = hosts.iter().map(|host| (host.to_string(), 92));
        self.model.disk_usage.extend(usage);
    }
}

#[test]
fn a_key_cures_full_disks() {
    let mut site = Site::running();
    site.fill(&[N0, N1, N2]);
    site.set(CURE);
    site.assert_refused("", "pass --force-restart");
    site.apply("--force-restart").unwrap();
    assert_eq!(site.restarted(), [N2, N1, N0]);
    site.assert_done();
}

#[test]
fn a_key_cures_the_full_followers_of_a_writable_group() {
    let mut site = Site::running();
    site.fill(&[N1, N2]);
    site.set(CURE);
    site.assert_fails("", "pass --force-restart");
    site.complete_after_each_kill("--force-restart", &[N2, N1, N0]);
}

#[test]
fn an_impaired_node_restarts_first_and_needs_no_flag() {
    let mut site = Site::running();
    site.fill(&[N1]);
    site.set(CURE);
    site.apply("").unwrap();
    assert_eq!(site.restarted(), [N1, N0, N2]);
}

#[test]
fn stopped_nodes_start_before_the_others_restart() {
    for (stopped, restarted) in [(&[N2][..], &[N0, N1][..]), (&[N1, N2], &[N0])] {
        let mut site = Site::running();
        stopped.iter().for_each(|host| site.model.stop(host));
        site.set(KEY);
        site.apply("").unwrap();
        assert_eq!(site.restarted(), restarted);
        site.assert_done();
    }
}

#[test]
fn a_group_without_a_leader_restarts_only_if_its_state_is_known() {
    let mut site = Site::running();
    site.set(KEY);
    site.model.cut_off = [N0.into()].into();
    site.model.hidden = [N1.into(), N2.into()].into();
    site.assert_refused("", "pass --force-restart");
    site.assert_fails("--force-restart", "may still accept writes");
    assert!(site.restarted().is_empty());
    site.model.cut_off = [N0, N1, N2].map(String::from).into();
    site.model.hidden.clear();
    site.assert_fails("--force-restart", "is unreachable");
    assert_eq!(site.restarted(), [N0, N1, N2]);
}

#[test]
fn all_nodes_restart_or_reboot_on_request() {
    let mut site = Site::running();
    site.apply("--restart --force-restart").unwrap();
    assert_eq!(
        site.model.output.matches("] n0 at 10.9.0.1: begin").count(),
        1
    );
    assert_eq!(site.restarted(), [N0, N2, N1]);
    site.model.stop(N2);
    site.set(KEY);
    site.apply("--reboot").unwrap();
    assert!(site.restarted().is_empty());
    assert!(site.model.hosts.values().all(|host| host.boot_id == "+"));
    site.assert_done();
    site.model.host(N1).facts.insert(Fact::IsLocal);
    site.assert_refused("--reboot", "on another machine");
}

#[test]
fn a_failed_run_names_the_node_that_stays_in_maintenance() {
    let mut site = Site::running();
    site.set(&format!("changeReason: {FATAL}"));
    site.assert_fails("", "`quorumlog maintenance end n0`");
}

/// Gives a host a fault, and returns the flag that lets a run proceed.
fn harm(model: &mut Model, host: &str, fault: usize) -> String {
    match fault {
        1 => model.stop(host),
        2 => model.lose(host),
        3 => drop(model.cut_off.insert(host.into())),
        4 => drop(model.hidden.insert(host.into())),
        5 => drop(model.disk_usage.insert(host.into(), 92)),
        _ => {}
    }
    match fault {
        2 => format!(" --skip {host}"),
        _ => String::new(),
    }
}

/// The model asserts before each stop that a writable group stays writable.
#[test]
#[ignore = "runs each combination of faults"]
fn no_flags_stop_a_node_that_a_writable_group_needs() {
    const FAULTS: usize = 6;
    let careless = "--force-restart --ignore-clients --overwrite --empty --allow-deletion";
    for (more, harmed) in [
        ("", [N0, N1, N2]),
        (
            "\n    n3: {host: 10.9.0.4}\n    n4: {host: 10.9.0.5}",
            [N0, N1, "10.9.0.5"],
        ),
    ] {
        let mut site = Site::running();
        site.append(more);
        site.apply("").unwrap();
        site.set(KEY);
        let healthy = site.model.clone();
        let mut stops = 0;
        for faults in 0..FAULTS.pow(3) {
            for flags in ["", careless, &format!("{careless} --reboot")] {
                site.model = healthy.clone();
                let mut flags = format!("{flags} --timeout 20s");
                for (place, host) in (0..).zip(harmed) {
                    flags += &harm(&mut site.model, host, faults / FAULTS.pow(place) % FAULTS);
                }
                let was_writable = site.is_writable();
                let _ = site.apply(&flags);
                assert!(site.is_writable() || !was_writable, "{faults} {flags}");
                stops += site.restarted().len();
            }
        }
        assert!(stops > 200, "only {stops} restarts");
    }
}

#[test]
#[should_panic = "broker-a needs 10.9.0.1"]
fn the_model_notices_a_stop_that_takes_the_majority() {
    let mut model = Site::running().model;
    model.lose(N2);
    let _ = model.run(N0, Script::Restart, &HostFiles::new());
}

#[test]
fn a_reboot_that_loses_the_data_disk_stops_the_run() {
    let mut site = Site::running();
    site.model.lacks_fstab = true;
    site.assert_fails("--reboot", "not mounted");
    let changes = site.model.changes.iter();
    assert_eq!(changes.filter(|step| step.starts_with("Reboot")).count(), 1);
}

#[test]
fn only_silence_is_blamed_on_the_firewall() {
    let mut site = Site::running();
    site.model.disk_usage.insert("10.9.0.3".into(), 99);
    site.assert_fails("", "Correct the cause");
    site.model.disk_usage.clear();
    site.model.cut_off.insert("10.9.0.3".into());
    site.assert_fails("", "Check the firewall");
    site.model.cut_off.clear();
    site.model.has_other_password = true;
    site.model.stop("10.9.0.3");
    site.assert_fails("", "If the password has changed");
}

#[test]
fn the_key_that_resets_the_admin_can_change() {
    let mut site = Site::running();
    let login = r#"initAuthenticationUser={"username":"rescue","password":"a-long-password"}"#;
    for text in [login, ""] {
        std::fs::write(site.workspace.path("secrets.conf"), text).unwrap();
        site.apply("").unwrap();
        assert_eq!(site.restarted().len(), 3);
    }
}
