//! Restoring a backup, and recovering from the last survivor.

use std::time::Instant;

use quorumlog_chaos::cluster::View;

use super::document::Runbook;
use super::site::{Mode, Site};
use crate::common::prelude::*;

/// Returns the Raft state of broker `at`.
async fn view(site: &Site, at: usize) -> View {
    let view = View::of(site[at].address, Duration::from_secs(30)).await;
    view.expect("a Raft state")
}

/// Runs the runbook's `recover` command on broker `at`, and starts all brokers.
async fn recover(site: &mut Site, at: usize, runbook: &Runbook) {
    let command = format!("{} --yes", runbook.code("quorumlog recover -c"));
    site.run(at, &command).await;
    (0..site.len()).for_each(|at| done(site.start(at)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn recover_from_a_survivor_that_lags() {
    let runbook = Runbook::of("Recover from the last surviving node");
    let mut site = Site::start(Mode::DLedger).await;
    let replicated = Instant::now();
    site.load().await;
    let leader = site.in_sync().await;
    let survivor = (leader + 1) % 3;
    // An in-sync replica can still lack the latest messages.
    let committed = view(&site, leader).await.committed;
    let has_applied = async || view(&site, survivor).await.applied >= committed;
    until("the survivor has the earlier messages", has_applied).await;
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
#[ignore]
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
