//! Forced deletion on a disk whose space is pinned, or that another program keeps filling.

use std::io::Write;

use quorumlog_drills::cluster::disk::{Disk, Disks, Kind};
use quorumlog_drills::cluster::tool;

use super::{TOPIC, probe};
use crate::common::prelude::*;
use crate::storage::lost_files::{segments, send_large};

const MIB: u64 = 1 << 20;
const ROUND: Duration = Duration::from_millis(20);
/// The free space at which a disk of 640 MiB is above the threshold of 85 %, and accepts sends.
const FORCING_FREE: u64 = 72 * MIB;

/// Starts a broker on a disk of its own, with a log of about 40 segments.
async fn start(kind: Kind) -> (Cluster, Disks) {
    let disks = done(Disks::create(1, kind, Disk::create));
    let setup = Setup::single()
        .with("mappedFileSizeCommitLog", &MIB.to_string())
        .with("diskReserveBytes", &(8 * MIB).to_string())
        .with("cleanResourceInterval", &ROUND.as_millis().to_string())
        .with("cleanFileForciblyEnable", "true")
        .with("diskSpaceWarningLevelRatio", "95");
    let mut cluster = Cluster::prepare(setup).await;
    let store = disks[0].store();
    cluster.configure(0, &format!("storePathRootDir={}", store.display()));
    cluster.restart_dead().await;
    cluster.create_topic(TOPIC, 1).await;
    send_large(&cluster.connect(0).await, TOPIC, 280).await;
    (cluster, disks)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore]
async fn forced_deletion_stops_under_hard_links_and_reflinks() {
    for (kind, option) in [(Kind::Ext4, "--link"), (Kind::Xfs, "--reflink=always")] {
        let (mut cluster, disks) = start(kind).await;
        let (store, copy) = (disks[0].store(), disks[0].path().join("copy"));
        let words = format!("-a {option} {}/log {}", store.display(), copy.display());
        done(tool("cp", &words).output());
        let before = segments(&store).len();
        done(disks[0].fill(FORCING_FREE));
        let is_forced = async || segments(&store).len() < before;
        until("a segment is deleted", is_forced).await;
        for _ in 0..3 {
            sleep(100 * ROUND).await;
            cluster.kill(&[0]);
            cluster.restart_dead().await;
        }
        sleep(Duration::from_secs(40)).await;
        let status = format!("status --namesrv {}", cluster.name_server(0));
        let names_cause = async || cli(&status).finish().contains("free no space");
        until("status names the cause", names_cause).await;
        let left = segments(&store).len();
        println!("{option}: {left} of {before} segments are left");
        assert!(5 * left >= 4 * before);
        put(&cluster.connect(0).await, &probe()).await;

        std::fs::remove_dir_all(&copy).unwrap();
        let has_resumed = async || segments(&store).len() + 5 < left;
        until("forced deletion resumes", has_resumed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore]
async fn forced_deletion_continues_while_another_program_takes_the_space() {
    for kind in [Kind::Ext4, Kind::Xfs] {
        let (_cluster, disks) = start(kind).await;
        let store = disks[0].store();
        done(disks[0].fill(FORCING_FREE));
        let mut other = std::fs::File::create(disks[0].path().join("other")).unwrap();
        // The disk stays above the threshold, and the usage does not fall.
        for _ in 0..400 {
            other.write_all(&[1; 128 << 10]).unwrap();
            sleep(ROUND).await;
        }
        let left = segments(&store).len();
        assert!(left < 5, "{left} segments are left on {kind:?}");
    }
}
