//! Full disks (D17, D18). A node with a full disk gives definite refusals, does not affect other
//! nodes, and recovers when space is freed.

use quorumlog_drills::history::{Event, What};

use super::readback::{read_all, read_through, require_all};
use super::{may_exit, require_no_leader, segments, start_large, wait_segments};
use crate::scenario::prelude::*;

async fn start_on_disks(run: &mut Run) -> Result {
    run.disks = Disks::create(3, Kind::Xfs, Disk::create)?;
    start_large(run).await
}

/// Number of free bytes in the first stage of filling a disk. It is low enough that the node stops
/// accepting entries. A disk that fills faster makes the node exit
/// (`docs/reference/durability.md#disk-reserve`).
const NEARLY: u64 = 12 << 20;
/// Time that a node needs to notice that its disk is nearly full.
const LOOKED: Duration = secs(3);

/// Fills the disks completely, in two stages.
async fn fill_up(run: &Run, nodes: &[usize]) -> Result {
    for leave in [NEARLY, 0] {
        for at in nodes {
            run.disks[*at].fill(leave)?;
        }
        if leave == NEARLY {
            sleep(LOOKED).await;
        }
    }
    Ok(())
}

pub async fn follower(run: &mut Run) -> Result {
    start_on_disks(run).await?;
    let at = run.some_follower().await?;
    let full = run.minority_fault("disk-full", format!("n{at}"));
    fill_up(run, &[at]).await?;
    let before = segments(run, at)?;
    // Write more segments than the node has preallocated.
    others_write_segments(run, at).await?;
    let grown = segments(run, at)? - before;
    run.require(grown < 4, || {
        format!("n{at} created {grown} segments on a full disk")
    });
    run.wait_acknowledged(100).await?;
    run.disks[at].empty()?;
    drop(full);
    run.cluster.unexpected_ends()?;
    let running = run.cluster[at].is_started();
    run.require(running, || {
        format!("n{at} exited when its disk was full, but it must recover without a restart")
    });
    run.cluster.restart_dead().await?;
    run.catches_up(at, PROGRESS_TIMEOUT).await
}

async fn others_write_segments(run: &mut Run, than: usize) -> Result {
    let other = (than + 1) % 3;
    let goal = segments(run, other)? + 4;
    wait_segments(run, other, goal).await
}

pub async fn leader(run: &mut Run) -> Result {
    start_on_disks(run).await?;
    let at = run.cluster.leader().await?;
    let full = run.fault("disk-full", format!("n{at}"));
    fill_up(run, &[at]).await?;
    wait_until(secs(6), async || match run.cluster.leader().await? {
        next if next == at => Err(violated(format!("n{at} still leads, with a full disk"))),
        _ => Ok(()),
    })
    .await?;
    run.wait_acknowledged(100).await?;
    let begun = Instant::now();
    let back = read_through(run, at).await?;
    let took = begun.elapsed();
    run.measurement_ms("all was read back", took);
    run.require_in_time(took < PROGRESS_TIMEOUT / 2, || {
        let whole = back.whole;
        format!("the lagging n{at} needed {took:?} to forward {whole} messages")
    });
    require_all(run, at, "with a full disk", &back);
    let next = run.cluster.leader().await?;
    run.require(next != at, || {
        format!("n{at} leads again, with a full disk")
    });
    run.disks[at].empty()?;
    run.end(full).await?;
    run.catches_up(at, PROGRESS_TIMEOUT).await
}

/// Counts the definite refusals since the history time `since`.
fn refusals(run: &Run, since: u64) -> Result<usize> {
    let events = run.events()?;
    let refused = |event: &&Event| matches!(event.what, What::Fail { .. }) && event.t >= since;
    Ok(events.iter().filter(refused).count())
}

pub async fn all(run: &mut Run) -> Result {
    start_on_disks(run).await?;
    let full = run.fault("disk-full-all", "all");
    fill_up(run, &[0, 1, 2]).await?;
    // The nodes check their disks periodically, and preallocated space absorbs a few more writes.
    sleep(secs(6)).await;
    let acknowledged = run.acknowledged_in(secs(6)).await;
    let refused = refusals(run, full.since)?;
    run.require(acknowledged == 0 && refused > 0, || {
        format!("on full disks {acknowledged} were acknowledged and {refused} refused")
    });
    for at in 0..3 {
        read_all(run, at, "with a full disk").await?;
    }
    // A restart truncates the log's tail, which frees space that the node must allocate again.
    for at in 0..3 {
        run.cluster.kill(&[at])?;
        run.cluster.restart_dead().await?;
    }
    for at in 0..3 {
        // The node may lag behind the leader and have no space to catch up.
        let back = read_through(run, at).await?;
        require_all(run, at, "restarted with a full disk", &back);
    }
    run.disks.iter().try_for_each(Disk::empty)?;
    run.end(full).await
}

pub async fn segment_roll(run: &mut Run) -> Result {
    start_large(run).await?;
    let at = run.some_follower().await?;
    // Entry tables, index files and checkpoints begin with `ftruncate`.
    for call in ["fallocate", "ftruncate"] {
        let no_room = SyscallFault::new(call, Effect::Error("ENOSPC"));
        let fault = run.fault("no-room", format!("n{at}: {call}"));
        let fault = fault.holding(no_room.inject(run.cluster[at].pid()?)?);
        others_write_segments(run, at).await?;
        run.end(fault).await?;
        run.catches_up(at, PROGRESS_TIMEOUT).await?;
    }
    read_all(run, at, "after space was freed").await
}

/// A node may have exited for lack of space. If so, requires that it logged the cause, and restarts
/// it.
async fn survives_or_logs_the_cause(run: &mut Run, at: usize) -> Result {
    let ended = may_exit(run, at, secs(1)).await?;
    run.measurement("ended", f64::from(u8::from(ended.is_some())));
    if let Some(status) = ended {
        let logged_cause = run.cluster[at].log().contains("No space left");
        run.require(
            logged_cause && status.code().is_some_and(|code| code != 0),
            || format!("n{at} exited with {status}; logged the cause: {logged_cause}"),
        );
    }
    Ok(run.cluster.restart_dead().await?)
}

pub async fn vote(run: &mut Run) -> Result {
    start_large(run).await?;
    let leader = run.cluster.leader().await?;
    let without = (leader + 1) % 3;
    let store = run.cluster[without].store.to_owned();
    let before = damage::read_node(&store)?.vote;
    let calls = "pwritev,pwrite64,pwritev2,fdatasync";
    let no_room = SyscallFault::new(calls, Effect::Error("ENOSPC")).on(&store.join("vote"));
    let fault = run.fault("no-room", format!("n{without}: vote"));
    let fault = fault.holding(no_room.inject(run.cluster[without].pid()?)?);
    let pause = run.inject(Fault::Pause(vec![leader])).await?;
    run.quorum_lost();
    // The other follower cannot be elected without this node's vote.
    let why = "a vote for it could not be saved";
    require_no_leader(run, [without, (leader + 2) % 3], why).await?;
    let after = damage::read_node(&store)?.vote;
    run.require(after == before, || {
        format!("the vote was {before:?} and is {after:?}, though none could be saved")
    });
    run.quorum_back();
    drop(fault);
    run.cluster.resume(leader)?;
    survives_or_logs_the_cause(run, without).await?;
    run.end(pause).await
}
