//! Replacing a disk, freeing disk space, and a backlog that retention threatens.

use std::time::Instant;

use quorumlog_drills::workload::SendResult;
use quorumlog_protocol::codes::request;
use rustix::process::Signal;

use super::document::Runbook;
use super::site::{Mode, PAIR, Site};
use crate::common::prelude::*;
use crate::common::small_disk::SmallDisk;
use crate::storage::lost_files::segments;

/// Performs the steps that stop a node, replace its disk and start it.
async fn replace_disk(site: &mut Site, at: usize) {
    let runbook = Runbook::of("In DLedger or controller mode");
    site.run(at, runbook.code("systemctl stop")).await;
    done(site.destroy(at));
    site.run(at, runbook.code("systemctl start")).await;
    site.logged(at, runbook.code("resync")).await;
    site.healthy().await;
    site.load().await;
}

/// Replaces all disks in turn, so that every message has been copied at the end.
async fn replace_all_disks(mode: Mode) {
    let mut site = Site::start(mode).await;
    let leader = site.in_sync().await;
    site.healthy().await;
    for step in 0..3 {
        replace_disk(&mut site, (leader + step) % 3).await;
    }
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn replace_the_disks_of_a_dledger_group() {
    replace_all_disks(Mode::DLedger).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn replace_the_disks_in_controller_mode() {
    replace_all_disks(Mode::Controller).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn replace_the_disks_of_a_slave_and_then_of_its_master() {
    let mut site = Site::start(PAIR).await;
    replace_disk(&mut site, 1).await;
    site.run(1, Runbook::of("On a slave").code("quorumlog status"))
        .await;

    let runbook = Runbook::of("On a master");
    site.run(
        1,
        Runbook::of("Promote a slave").code("quorumlog promote /"),
    )
    .await;
    done(site.stop(0).await);
    done(site.destroy(0));
    done(site[0].configure(&format!("{}\nbrokerId=1", runbook.code("brokerRole=SLAVE"))));
    done(site.start(0));
    assert_eq!(site.in_sync().await, 1);
    site.finish().await;
}

/// Stores large messages in another topic until the master refuses them.
async fn fill_log(site: &Site) {
    let master = site.connect(0).await;
    master
        .create_topic(&Topic::new("large", 1))
        .await
        .expect("a topic");
    for number in 0..1000 {
        let message = Message::new("large", 0, &number.to_string(), vec![7; 256 << 10]);
        // The master checks its free space every 200 ms, and the reserve is small.
        tokio::time::sleep(Duration::from_millis(100)).await;
        let outcome = send_once(&master, &message).await;
        if let SendOutcome::Fail {
            code: code::SERVICE_NOT_AVAILABLE,
            ..
        } = outcome
        {
            return;
        }
    }
    panic!("the disk does not become full");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn free_disk_space() {
    let runbook = Runbook::of("Free disk space");
    let parent = tempfile::tempdir().expect("a directory");
    let disk = SmallDisk::mount(parent.path().join("disk"));
    let reserve =
        |mebibytes: u64| format!("{}={}", runbook.code("diskReserveBytes"), mebibytes << 20);
    let keys = format!("mappedFileSizeCommitLog=1048576\n{}", reserve(32));
    let begun = Instant::now();
    let mut site = Site::start_in(disk.path(), PAIR, &keys).await;
    let oldest = begun..Instant::now();

    // Another file fills the disk.
    std::fs::write(site.scratch(), vec![7; 32 << 20]).expect("a file");
    site.sends_return(10, SendResult::Refused).await;
    std::fs::remove_file(site.scratch()).expect("the file");
    site.load().await;

    // The log fills the disk. The consumers read everything before it is deleted.
    fill_log(&site).await;
    site.sends_return(10, SendResult::Refused).await;
    let consumed = begun..Instant::now();
    assert!(site.audit().await.lost.is_empty());
    let expire = runbook.code("quorumlog config set").replace("=24", "=0");
    site.run(0, &format!("{expire} --yes")).await;
    let delete = runbook.code("quorumlog retention");
    site.run(0, &format!("{delete} --yes")).await;
    site.load().await;
    let restore = runbook.code("quorumlog config unset");
    site.run(0, &format!("{restore} --yes")).await;

    // The free space is too small even for the deletion.
    for at in [1, 0] {
        site.restart(at, &reserve(80)).await;
    }
    site.sends_return(10, SendResult::Refused).await;
    for at in [1, 0] {
        site.restart(at, &reserve(16)).await;
    }
    site.finish_losing(consumed, oldest).await;
}

/// Starts a site whose log has several sealed segments.
async fn site_with_segments(mode: Mode) -> Site {
    let keys = "mappedFileSizeCommitLog=1048576";
    let mut site = Site::start_in(&std::env::temp_dir(), mode, keys).await;
    let leader = site.in_sync().await;
    let leader = site.connect(leader).await;
    let topic = Topic::new("large", 1);
    leader.create_topic(&topic).await.expect("a topic");
    for number in 0..12 {
        let message = Message::new("large", 0, &number.to_string(), vec![7; 256 << 10]);
        send_once(&leader, &message).await;
    }
    site.load().await;
    site.in_sync().await;
    site
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn restore_a_segment_that_no_node_has_from_a_backup() {
    let runbook = Runbook::of("Restore a lost segment");
    let mut site = site_with_segments(Mode::DLedger).await;
    let backup = Runbook::of("Back up");
    site.run(0, backup.code("quorumlog backup")).await;
    let saved = segments(&site.scratch().join("store")).remove(0);
    let name = saved.file_name().expect("a name").to_string_lossy();
    let path = |site: &Site, at: usize| site[at].store.join(runbook.code("log/")).join(&*name);
    // A running node would fetch the segment from a node that still has it.
    (0..3).for_each(|at| done(site[at].signal(Signal::STOP)));
    (0..3).for_each(|at| std::fs::remove_file(path(&site, at)).expect("a segment"));
    (0..3).for_each(|at| done(site[at].signal(Signal::CONT)));
    let status = site.status("no other node can supply a copy").await;
    assert!(status.contains(&*name), "{status}");
    site.load().await;

    std::fs::copy(&saved, path(&site, 1)).expect("a copy");
    // The status is also healthy while a node has not detected its loss yet.
    let is_restored = async || (0..3).all(|at| path(&site, at).exists());
    until("every node has the segment", is_restored).await;
    site.healthy().await;
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn replace_a_master_that_has_lost_its_newest_segment() {
    let mut site = site_with_segments(PAIR).await;
    site.lose_master(0, 1).await;
    let newest = segments(&site[0].store).pop().expect("a segment");
    std::fs::remove_file(newest).expect("the segment");
    done(site.start(0));
    site.logged(0, "promote a slave").await;
    let promote = Runbook::of("Promote a slave");
    site.run(1, promote.code("quorumlog promote /")).await;
    assert_eq!(site.in_sync().await, 1);
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn salvage_nodes_that_lack_different_segments() {
    let runbook = Runbook::of("Salvage a damaged log");
    let mut site = site_with_segments(Mode::DLedger).await;
    std::fs::create_dir_all(site.scratch()).expect("a directory");
    for at in 0..3 {
        done(site.stop(at).await);
        std::fs::remove_file(&segments(&site[at].store)[at]).expect("a segment");
        std::fs::rename(&site[at].store, site.scratch().join(format!("n{at}"))).expect("a move");
    }
    site.run(
        0,
        &format!("{} --yes", runbook.code("quorumlog recover -c")),
    )
    .await;
    (0..3).for_each(|at| done(site.start(at)));
    site.healthy().await;
    // With the same log id, the new generation stops a node that starts with its old directory.
    let log_id = |dir: &std::path::Path| {
        std::fs::read(dir.join("history")).expect("a summary")[..17].to_vec()
    };
    assert_eq!(log_id(&site[0].store), log_id(&site.scratch().join("n0")));
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn reduce_the_lag_of_a_consumer_group() {
    let runbook = Runbook::of("Reduce the lag of a consumer group");
    let mut site = Site::start(PAIR).await;
    let master = site.connect(0).await;
    master
        .create_topic(&Topic::new("lagging", 1))
        .await
        .unwrap();
    call_ok(
        &master,
        Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
            .with_body(r#"{"groupName":"slow"}"#),
    )
    .await;
    for _ in 0..3 {
        put(&master, &Message::new("lagging", 0, "key", "body")).await;
    }
    let lag = runbook.code("quorumlog group lag").replace("GROUP", "slow");
    for (offset, expected) in [(0, "3 messages behind"), (1, "2 messages behind")] {
        master
            .commit_offset("slow", "lagging", 0, offset)
            .await
            .unwrap();
        let output = site.run(0, &lag).await;
        assert!(output.contains(expected), "{output}");
    }
    site.finish().await;
}
