//! Restoring a backup, and recovering from the last survivor.

use std::time::Instant;

use super::document::Runbook;
use super::site::{Mode, Site, done};

/// Runs the runbook's `recover` command on broker `at`, and starts all brokers.
async fn recover(site: &mut Site, at: usize, runbook: &Runbook) {
    let command = format!("{} --yes", runbook.code("quorumlog recover -c"));
    site.run(at, &command).await;
    (0..site.len()).for_each(|at| done(site.start(at)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run by .ci/run"]
async fn recover_from_a_survivor_that_lags() {
    let runbook = Runbook::of("Recover from the last surviving node");
    let mut site = Site::start(Mode::DLedger).await;
    let replicated = Instant::now();
    site.load().await;
    let leader = site.in_sync().await;
    let survivor = (leader + 1) % 3;
    done(site.stop(survivor).await);
    let stopped = Instant::now();
    site.load().await;
    done(site.destroy(leader));
    done(site.destroy((leader + 2) % 3));
    let failed = Instant::now();
    recover(&mut site, survivor, &runbook).await;
    site.finish_losing(replicated..failed, stopped..failed)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run by .ci/run"]
async fn back_up_and_restore() {
    let mut site = Site::start(Mode::DLedger).await;
    let leader = site.in_sync().await;
    std::fs::create_dir(site.scratch()).expect("a directory");
    let begun = Instant::now();
    site.run(leader, Runbook::of("Back up").code("quorumlog backup"))
        .await;
    let copied = Instant::now();
    site.load().await;
    (0..3).for_each(|at| done(site.destroy(at)));
    let failed = Instant::now();
    recover(&mut site, (leader + 1) % 3, &Runbook::of("Restore")).await;
    site.finish_losing(begun..failed, copied..failed).await;
}
