//! Restarting and upgrading a group.

use super::document::Runbook;
use super::site::{Mode, PAIR, Site};

async fn restart_one_at_a_time(mode: Mode) {
    let runbook = Runbook::of("Restart a group");
    runbook.code("healthy");
    let mut site = Site::start(mode).await;
    // The leader is last, as the master must be.
    let leader = site.in_sync().await;
    for step in 1..=site.len() {
        let at = (leader + step) % site.len();
        let address = site[at].address.to_string();
        let command = |part: &str| runbook.code(part).replace("n1", &address);
        if mode != PAIR {
            // `tests/clients/test_java.py` covers the wait for the clients, which takes minutes.
            let begin = format!("{} --ignore-clients", command("maintenance begin"));
            site.run(at, &begin).await;
        }
        site.restart(at, "").await;
        site.connect(at).await;
        if mode != PAIR {
            site.in_sync().await;
            site.run(at, &command("maintenance end")).await;
        }
        site.healthy().await;
        site.load().await;
    }
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn restart_a_dledger_group() {
    restart_one_at_a_time(Mode::DLedger).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn restart_a_group_in_controller_mode() {
    restart_one_at_a_time(Mode::Controller).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn restart_a_master_and_its_slave() {
    restart_one_at_a_time(PAIR).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn upgrade_a_group_in_controller_mode() {
    let runbook = Runbook::of("Upgrade a group");
    let mut site = Site::start(Mode::Controller).await;
    for at in 0..site.len() {
        site.restart(at, "").await;
        site.connect(at).await;
        site.healthy().await;
    }
    let status = site.run(0, runbook.code("upgrade status")).await;
    assert!(status.contains(runbook.code("all members")), "{status}");
    site.run(0, &format!("{} --yes", runbook.code("upgrade finalize")))
        .await;
    site.status("format level 2").await;
    site.finish().await;
}
