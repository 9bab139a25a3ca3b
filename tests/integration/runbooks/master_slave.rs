//! Procedures for a master and its slaves.

use quorumlog_drills::workload::SendResult;

use super::document::Runbook;
use super::site::{Mode, PAIR, Site};
use crate::common::prelude::*;

/// Returns the keys that the promotion runbook sets in the old master's file.
fn slave_keys() -> String {
    let runbook = Runbook::of("Promote a slave");
    format!("{}\nbrokerId=1", runbook.code("brokerRole=SLAVE"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn promote_a_slave_after_the_master_has_failed() {
    let runbook = Runbook::of("Promote a slave");
    let mut site = Site::start(PAIR).await;
    site.lose_master(0, 1).await;
    site.run(1, runbook.code("quorumlog promote /")).await;
    site.run(1, runbook.code("quorumlog status")).await;
    site.sends_return(10, SendResult::SlaveNotAvailable).await;
    done(site[0].configure(&slave_keys()));
    done(site.start(0));
    assert_eq!(site.in_sync().await, 1);
    site.load().await;

    // The alternative: edit the file by hand. This time, the old master's file is left as it is.
    site.lose_master(1, 0).await;
    let keys = ["brokerId=0", "brokerRole=SYNC_MASTER"].map(|key| runbook.code(key));
    site.restart(0, &keys.join("\n")).await;
    site.sends_return(10, SendResult::SlaveNotAvailable).await;
    done(site.start(1));
    assert_eq!(site.in_sync().await, 0);
    site.finish().await;
}

/// An asynchronous master acknowledges messages that its slave lacks, so the handover must wait.
#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn promote_a_slave_while_the_master_is_running() {
    let runbook = Runbook::of("Promote a slave");
    let promote = [runbook.code("quorumlog promote /"), runbook.code("--role")].join(" ");
    let mut site = Site::start(Mode::Pair("ASYNC_MASTER")).await;
    for (old, new) in [(0, 1), (1, 0)] {
        site.run(new, &promote).await;
        done(site[old].configure(&slave_keys()));
        assert_eq!(site.in_sync().await, new);
        site.load().await;
    }
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn accept_writes_without_a_slave() {
    let runbook = Runbook::of("Accept writes without a slave");
    let alone = Runbook::of("Start a master without its slaves");
    let mut site = Site::start(PAIR).await;
    let original = std::fs::read(&site[0].file).expect("the master's file");
    site.kill(1);
    site.sends_return(1, SendResult::SlaveNotAvailable).await;
    done(site[0].configure(runbook.properties()));
    done(site.stop(0).await);
    site.run(0, alone.code("quorumlog serve")).await;
    site.load().await;

    done(site.start(1));
    site.in_sync().await;
    std::fs::write(&site[0].file, original).expect("the master's file");
    site.restart(0, "").await;
    site.in_sync().await;
    site.load().await;
    // The previous keys apply again.
    site.kill(1);
    site.sends_return(1, SendResult::SlaveNotAvailable).await;
    done(site.start(1));
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn start_a_master_without_its_slaves() {
    let runbook = Runbook::of("Start a master without its slaves");
    let mut site = Site::start(PAIR).await;
    done(site.destroy(1));
    done(site.stop(0).await);
    site.run(0, runbook.code("quorumlog serve")).await;
    site.sends_return(10, SendResult::SlaveNotAvailable).await;
    // Later starts do not wait for the missing slave.
    site.restart(0, "").await;
    site.sends_return(10, SendResult::SlaveNotAvailable).await;
    done(site.start(1));
    site.in_sync().await;
    site.load().await;

    // The same for a master that is already waiting.
    done(site.destroy(1));
    site.restart(0, "").await;
    site.status("quorumlog promote --alone").await;
    let promote = format!("{} --yes", runbook.code("quorumlog promote --alone"));
    site.run(0, &promote).await;
    site.sends_return(10, SendResult::SlaveNotAvailable).await;
    done(site.start(1));
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn resolve_two_different_logs() {
    let runbook = Runbook::of("Resolve two different logs");
    let keys = "autoCreateTopicEnable=false";
    let mut site = Site::start_in(&std::env::temp_dir(), PAIR, keys).await;
    site.kill(1);
    done(site.destroy(0));
    std::fs::write(site[0].store.join("alone"), "true").expect("the effect of --alone");
    done(site.start(0));
    site.in_sync().await;
    done(site.start(1));
    site.status(runbook.code("a different log")).await;

    done(site.stop(0).await);
    done(site.stop(1).await);
    let dump = runbook.code("quorumlog log dump");
    let dump = dump.replace("DIR", "/var/lib/quorumlog/store");
    assert!(!site.run(0, &dump).await.contains(r#""topic":"orders""#));
    assert!(site.run(1, &dump).await.contains(r#""topic":"orders""#));
    done(site.destroy(0));
    done(site[0].configure(&slave_keys()));
    let keys = ["brokerId=0", "brokerRole=SYNC_MASTER"].map(|key| runbook.code(key));
    done(site[1].configure(&keys.join("\n")));
    let recover = format!("{} --yes", runbook.code("quorumlog recover"));
    site.run(1, &recover).await;
    done(site.start(1));
    done(site.start(0));
    site.finish().await;
}
