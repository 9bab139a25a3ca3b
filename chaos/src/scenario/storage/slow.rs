//! Stalled and slow disks (D21, D22). The group makes progress as long as a majority of the disks
//! works, and a node's networking never waits for its disk.

use super::{small_segments, start_on_disks};
use crate::scenario::prelude::*;

/// Limit in bytes on the resident memory of a node that waits for its disk.
const RESIDENT_MAX: u64 = 512 << 20;

pub async fn follower(run: &mut Run, seconds: &[u64]) -> Result {
    start_on_disks(run, Kind::Xfs).await?;
    for seconds in seconds {
        let at = run.some_follower().await?;
        let more = freeze(run, at, *seconds).await?;
        run.require(more >= 100.min(30 * seconds), || {
            format!(
                "only {more} messages were acknowledged in {seconds} s while the disk of \
                n{at} was stalled"
            )
        });
    }
    Ok(())
}

pub async fn leader(run: &mut Run) -> Result {
    start_on_disks(run, Kind::Xfs).await?;
    for seconds in [1, 5] {
        let leader = run.cluster.leader().await?;
        let more = freeze(run, leader, seconds).await?;
        run.measurement(
            "acknowledged while the leader's disk was stalled",
            more as f64,
        );
    }
    Ok(())
}

/// Stalls one disk and requires that the leader and term do not change. Returns the number of
/// messages acknowledged meanwhile.
async fn freeze(run: &mut Run, at: usize, seconds: u64) -> Result<u64> {
    let before = run.cluster.leader_and_term().await?;
    let frozen = run.inject(Fault::FreezeDisk(vec![at])).await?;
    let more = run.acknowledged_in(secs(seconds)).await;
    let after = run.cluster.leader_and_term().await?;
    run.require(after == before, || {
        format!("I-21: leader and term were {before:?} and are {after:?}: n{at} waits for its disk")
    });
    run.end(frozen).await?;
    Ok(more)
}

pub async fn majority(run: &mut Run) -> Result {
    start_on_disks(run, Kind::Xfs).await?;
    let before = run.cluster.leader_and_term().await?;
    let two = [before.0, (before.0 + 1) % 3];
    let frozen = run.inject(Fault::FreezeDisk(two.to_vec())).await?;
    run.quorum_lost();
    sleep(secs(5)).await;
    let after = run.cluster.leader_and_term().await?;
    run.measurement("terms that passed", (after.1 - before.1) as f64);
    run.quorum_back();
    run.end(frozen).await
}

pub async fn slow(run: &mut Run) -> Result {
    run.disks = Disks::create(3, Kind::Xfs, Disk::create_direct)?;
    run.start_loaded(small_segments(run), 100).await?;
    let leader = run.cluster.leader().await?;
    for nodes in [&[leader][..], &[0, 1, 2]] {
        let slow = run.fault("slow-disk", format!("{nodes:?}"));
        let mut limited = Vec::new();
        for at in nodes {
            let pid = run.cluster[*at].pid()?;
            limited.push(run.disks[*at].limit(pid, 5, 1 << 20)?);
        }
        let acknowledged = run.acknowledged();
        for _ in 0..8 {
            sleep(secs(1)).await;
            run.require_resident_below(RESIDENT_MAX)?;
        }
        let more = run.acknowledged() - acknowledged;
        run.measurement("acknowledged in 8 s of slow disks", more as f64);
        run.require(more > 0, || "no progress with slow disks".to_owned());
        if nodes.len() == 3 && more > 2_000 {
            run.fault_indeterminate("slow-disk", "the write rate did not drop");
        }
        drop(limited);
        run.end(slow).await?;
    }
    Ok(())
}
