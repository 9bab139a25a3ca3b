//! Restoring a backup, and recovering from the last survivor or from a remote replica.

use std::time::Instant;

use quorumlog_drills::cluster::View;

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
    let runbook = Runbook::of("Restore");
    recover(&mut site, (leader + 1) % 3, &runbook).await;
    site.in_sync().await;
    let status = site.run(0, runbook.code("quorumlog status")).await;
    assert!(status.contains(runbook.code(".recovered-")), "{status}");
    let topics = site.run(0, runbook.code("quorumlog topic list")).await;
    assert!(topics.contains("orders"), "{topics}");
    site.finish_losing(begun..failed, copied..failed).await;
}

/// Writes the keys of a DLedger group with the `voters` into their files.
fn configure_voters(site: &Site, voters: [usize; 3]) {
    for at in voters {
        let own = format!("dLegerSelfId=n{at}\nasyncLearner=false");
        done(site[at].configure(&format!("{}\n{own}", group_keys(site, voters))));
    }
}

fn group_keys(site: &Site, voters: [usize; 3]) -> String {
    let peers = site.peers(voters);
    format!("enableDLegerCommitLog=true\ndLegerGroup={BROKER}\ndLegerPeers={peers}")
}

/// Starts broker `at` as a remote replica of the `voters`.
async fn start_remote(site: &mut Site, at: usize, voters: [usize; 3]) {
    let runbook = Runbook::of("Add a remote replica");
    let (group, own) = (group_keys(site, voters), runbook.code("asyncLearner"));
    done(site[at].configure(&format!("{group}\n{own}\nnamesrvListenPort=0")));
    done(site.start(at));
    drop(site.connect(at).await);
    site.status("the remote replica").await;
    site.healthy().await;
}

/// Waits until broker `at` has applied everything that is committed now.
async fn catch_up(site: &mut Site, at: usize) {
    let leader = site.in_sync().await;
    let committed = view(site, leader).await.committed;
    let has_applied = async || view(site, at).await.applied >= committed;
    until("the replica has the earlier messages", has_applied).await;
}

/// Recovers the first of the `voters`, starts all of them, and returns the output of `recover`.
async fn recover_as(site: &mut Site, voters: [usize; 3], runbook: &Runbook) -> String {
    configure_voters(site, voters);
    let command = format!("{} --yes", runbook.code("quorumlog recover -c"));
    let output = site.run(voters[0], &command).await;
    voters.into_iter().for_each(|at| done(site.start(at)));
    output
}

/// Starts the voters 0 to 2 and the remote replica 3. Brokers 4 and 5 are not started.
async fn two_sites() -> Site {
    let mut site = Site::start(Mode::DLedger).await;
    (3..6).for_each(|at| assert_eq!(done(site.add("")), at));
    start_remote(&mut site, 3, [0, 1, 2]).await;
    site
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn recover_from_the_loss_of_the_main_site() {
    let runbook = Runbook::of("Recover from the loss of the main site");
    let mut site = two_sites().await;
    let replicated = Instant::now();
    site.load().await;
    catch_up(&mut site, 3).await;
    done(site.stop(3).await);
    let stopped = Instant::now();
    site.load().await;
    (0..3).for_each(|at| done(site.destroy(at)));
    let failed = Instant::now();
    let output = recover_as(&mut site, [3, 4, 5], &runbook).await;
    assert!(output.contains("queue 0: last kept offset"), "{output}");
    site.finish_losing(replicated..failed, stopped..failed)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn move_back_to_the_main_site() {
    let runbook = Runbook::of("Move back to the main site");
    let mut site = two_sites().await;
    let leader = site.in_sync().await;
    catch_up(&mut site, 3).await;
    for at in [(leader + 1) % 3, (leader + 2) % 3] {
        done(site.stop(at).await);
    }
    sleep(Duration::from_secs(2)).await;
    let committed = view(&site, leader).await.committed;
    assert!(view(&site, 3).await.applied >= committed);
    for at in [leader, 3] {
        done(site.stop(at).await);
    }
    recover_as(&mut site, [3, 4, 5], &runbook).await;
    site.finish().await;
}

/// Loses the leader while only the witness has its latest entries.
async fn recover_with_a_tail(is_running: bool) {
    let runbook = Runbook::of("Recover from the last surviving node");
    let mut site = Site::start(Mode::DLedger).await;
    done(site.destroy(2));
    done(site[2].configure("witness=true"));
    done(site.start(2));
    let leader = site.in_sync().await;
    let has_resynced = async || !site[2].store.join("unfilled").exists();
    until("the witness has resynced", has_resynced).await;
    let survivor = 1 - leader;
    done(site.stop(survivor).await);
    site.load().await;
    done(site.destroy(leader));
    let mut command = format!("{} --yes", runbook.code("quorumlog recover -c"));
    if is_running {
        // The witness considers the leader active for one lease.
        sleep(Duration::from_secs(1)).await;
        command += &format!(" {}", runbook.code("--use-tail"));
    } else {
        done(site.stop(2).await);
        let (option, dir) = (runbook.code("--witness-dir"), &site[2].store);
        command += &format!(" {}", option.replace("DIR", &dir.to_string_lossy()));
    }
    let output = site.run(survivor, &command).await;
    assert!(output.contains("entries from the witness"), "{output}");
    done(site.destroy(2));
    (0..3).for_each(|at| done(site.start(at)));
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn recover_with_the_tail_of_a_running_witness() {
    recover_with_a_tail(true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn recover_with_the_directory_of_a_witness() {
    recover_with_a_tail(false).await;
}
