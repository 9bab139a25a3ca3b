//! Retention on a disk that another program has filled, for each combination of free space,
//! reserve and segment size.

use quorumlog_drills::cluster::disk::{Disk, Disks, Kind};
use quorumlog_protocol::codes::request;

use super::{TOPIC, deleting_on_request, probe};
use crate::common::prelude::*;
use crate::storage::lost_files::{segments, send_large};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The state of the broker while the disk fills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broker {
    Running,
    Stopped,
    /// An earlier start has freed the next segment, and the other program takes that space too.
    StoppedWithoutNextSegment,
}

/// One combination. The sizes are in bytes.
#[derive(Clone, Copy, Debug)]
struct Case {
    kind: Kind,
    broker: Broker,
    segment: u64,
    free: u64,
    reserve: u64,
}

/// Asserts that a deletion frees the disk, and that sends resume.
async fn assert_freed(case: Case) {
    println!("{case:?}");
    let disks = done(Disks::create(1, case.kind, Disk::create));
    let setup = deleting_on_request()
        .with("mappedFileSizeCommitLog", &case.segment.to_string())
        .with("diskReserveBytes", &case.reserve.to_string())
        .with("diskSpaceWarningLevelRatio", "100")
        .with("cleanFileForciblyEnable", "false");
    let mut cluster = Cluster::prepare(setup).await;
    let store = disks[0].store();
    cluster.configure(0, &format!("storePathRootDir={}", store.display()));
    cluster.restart_dead().await;
    cluster.create_topic(TOPIC, 1).await;
    let to = cluster.connect(0).await;
    // Sends resume only when two segments fit.
    let count = segments(&store).len() + 4;
    while segments(&store).len() < count {
        send_large(&to, TOPIC, 1).await;
    }
    let oldest = segments(&store).remove(0);
    let next = store.join("log/next.tmp");
    let is_prepared = async || next.metadata().is_ok_and(|file| file.len() > case.segment);
    until("the next segment is allocated", is_prepared).await;

    if case.broker != Broker::Running {
        cluster.kill(&[0]);
    }
    if case.broker == Broker::StoppedWithoutNextSegment {
        std::fs::write(&next, "").unwrap();
    }
    done(disks[0].fill(case.free));
    cluster.restart_dead().await;
    let mut to = cluster.connect(0).await;
    // A full XFS can fail a write even into preallocated space, and a failed write stops the node.
    let mut may_stop = matches!(case.kind, Kind::Xfs) && case.broker == Broker::Running;
    until_ok("the oldest segment is deleted", async || {
        if may_stop && cluster[0].log().contains("the log failed: No space left") {
            may_stop = false;
            cluster.wait_end(0).await;
            cluster.restart_dead().await;
            to = cluster.connect(0).await;
        }
        let response = to
            .call(Frame::request(request::DELETE_EXPIRED_COMMITLOG))
            .await;
        (!oldest.exists()).ok_or(response)
    })
    .await;
    put(&to, &probe()).await;
}

async fn assert_freed_with_all_sizes(broker: Broker) {
    for kind in [Kind::Xfs, Kind::Ext4] {
        for segment in [MIB, 4 * MIB] {
            // With the last two values, an allocation just fails or just succeeds.
            for free in [0, 96 * KIB, segment, segment + 32 * KIB] {
                for reserve in std::collections::BTreeSet::from([0, free / 2]) {
                    let case = Case {
                        kind,
                        broker,
                        segment,
                        free,
                        reserve,
                    };
                    assert_freed(case).await;
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore]
async fn a_running_broker_frees_its_disk() {
    assert_freed_with_all_sizes(Broker::Running).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore]
async fn a_restarted_broker_frees_its_disk() {
    assert_freed_with_all_sizes(Broker::Stopped).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore]
async fn a_broker_without_a_next_segment_frees_its_disk() {
    assert_freed_with_all_sizes(Broker::StoppedWithoutNextSegment).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore]
async fn a_broker_with_the_default_segment_size_frees_its_disk() {
    let case = Case {
        kind: Kind::Xfs,
        broker: Broker::Stopped,
        segment: 64 * MIB,
        free: 0,
        reserve: 0,
    };
    assert_freed(case).await;
}
