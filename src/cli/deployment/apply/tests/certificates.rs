//! Renewals with wrong clocks, dead machines and expired certificates.

use std::time::Duration;

use super::{KEY, LAST_NODE, N0, N1, N2, SUCCESSOR, Site};
use crate::deployment::files::SERVER_CERTIFICATE;
use crate::deployment::folder::CERTIFICATE;

const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn a_wrong_clock_issues_no_certificate() {
    let mut site = Site::running();
    let before = site.workspace.read(CERTIFICATE);
    site.admin_skew = 2 * DAY;
    site.assert_refused("--renew-certificate", "Correct the clocks");
    assert_eq!(site.workspace.read(CERTIFICATE), before);
    site.admin_skew = Duration::ZERO;
    site.apply("--renew-certificate").unwrap();
}

#[test]
fn a_renewal_repairs_a_certificate_from_the_future() {
    let mut site = Site::running();
    site.model.age = 2 * DAY;
    site.apply("--renew-certificate").unwrap();
    site.model.age = Duration::ZERO;
    site.assert_refused("", "pass --renew-certificate");
    site.complete_after_each_kill("--renew-certificate", &[]);
}

#[test]
fn an_older_folder_does_not_replace_a_renewed_certificate() {
    let mut site = Site::running();
    let older = site.workspace.read(CERTIFICATE);
    site.model.age = DAY;
    site.apply("--renew-certificate").unwrap();
    std::fs::write(site.workspace.path(CERTIFICATE), older).unwrap();
    site.assert_refused("", "has a newer certificate");
    site.apply("--renew-certificate").unwrap();
}

#[test]
fn a_skipped_host_gets_its_certificate_from_the_next_run() {
    let mut site = Site::running();
    site.model.lose(N2);
    site.assert_refused("--renew-certificate", "--skip 10.9.0.3");
    site.assert_refused("--skip 10.9.0.2 --skip 10.9.0.3", "--render-only");
    site.apply("--renew-certificate --skip 10.9.0.3").unwrap();
    let output = &site.model.output;
    assert!(output.contains("is degraded") && output.contains("10.9.0.3 was left out"));
    site.model.dead.clear();
    site.apply("").unwrap();
    assert!(site.model.output.contains("10.9.0.3: install files"));
    site.assert_done();
}

#[test]
fn a_restart_that_cannot_happen_does_not_block_a_renewal() {
    let mut site = Site::running();
    site.model.lose(N2);
    site.set(KEY);
    site.assert_refused("--skip 10.9.0.3", "replace-a-machine");
    site.assert_fails(
        "--skip 10.9.0.3 --renew-certificate",
        "Only the steps above",
    );
    for host in [N0, N1] {
        let installed = site.model.hosts[host].file(SERVER_CERTIFICATE);
        assert_eq!(installed, site.workspace.read(CERTIFICATE));
    }
}

#[test]
fn a_machine_is_replaced_after_the_certificate_has_expired() {
    let mut site = Site::running();
    site.model.lose(N2);
    site.model.age = 800 * DAY;
    site.assert_refused("--skip 10.9.0.3", "pass --renew-certificate");
    site.edit(LAST_NODE, SUCCESSOR);
    site.assert_fails("", "--remove 10.9.0.3");
    site.apply("--remove 10.9.0.3").unwrap();
    site.assert_done();
}
