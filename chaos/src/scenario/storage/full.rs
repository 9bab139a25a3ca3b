//! No room (D17, D18): a full disk is refused for certain, hurts nobody else, and is over when there is room again.

use super::readback::{read_back, read_through, require_all};
use super::{elects_nobody, may_end, segments, start_large, wait_segments};
use crate::history::{Event, What};
use crate::scenario::prelude::*;

async fn start_on_disks(run: &mut Run) -> Result {
    run.disks = Disks::create(3, Kind::Xfs, Disk::create)?;
    start_large(run).await
}

/// What a disk that fills up has left when the node first looks, so little that it takes no entries any more, and the
/// time it needs to look: a disk that has nothing left sooner ends the node (docs/durability.md, rule 11).
const NEARLY: u64 = 12 << 20;
const LOOKED: Duration = secs(3);

/// Fills disks up, to the last block.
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
    let full = run.fault_of_few("disk-full", format!("n{at}"));
    fill_up(run, &[at]).await?;
    let before = segments(run, at)?;
    // Several segments more than are prepared.
    others_write_segments(run, at).await?;
    let grown = segments(run, at)? - before;
    run.require(grown < 4, || {
        format!("n{at} made {grown} segments on a full disk")
    });
    run.wait_acknowledged(100).await?;
    run.disks[at].empty()?;
    drop(full);
    run.cluster.unexpected_ends()?;
    let running = run.cluster[at].is_running();
    run.require(running, || {
        format!("n{at} ended when its disk was full; it must go on by itself")
    });
    run.cluster.restart_dead().await?;
    run.catches_up(at, PATIENCE).await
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
    sleep(secs(6)).await;
    let next = run.cluster.leader().await?;
    run.require(next != at, || {
        format!("n{at} still leads, with a full disk")
    });
    run.wait_acknowledged(100).await?;
    let begun = Instant::now();
    let back = read_through(run, at).await?;
    let took = begun.elapsed();
    run.figure_ms("all was read back", took);
    run.require_in_time(took < PATIENCE / 2, || {
        let whole = back.whole;
        format!("n{at}, far behind, needed {took:?} to pass {whole} messages on")
    });
    require_all(run, at, "with a full disk", &back);
    run.disks[at].empty()?;
    run.end(full).await?;
    run.catches_up(at, PATIENCE).await
}

/// Sends that were refused for certain since a moment.
fn refusals(run: &Run, since: u64) -> Result<usize> {
    let events = run.events()?;
    let refused = |event: &&Event| matches!(event.what, What::Fail { .. }) && event.t >= since;
    Ok(events.iter().filter(refused).count())
}

pub async fn all(run: &mut Run) -> Result {
    start_on_disks(run).await?;
    let full = run.fault("disk-full-all", "all");
    fill_up(run, &[0, 1, 2]).await?;
    // The nodes look at their disks every now and then; what was prepared takes a little more.
    sleep(secs(6)).await;
    let acknowledged = run.acknowledged_in(secs(6)).await;
    let refused = refusals(run, full.since)?;
    run.require(acknowledged == 0 && refused > 0, || {
        format!("on full disks {acknowledged} were acknowledged and {refused} refused")
    });
    for at in 0..3 {
        let back = read_back(run, at).await?;
        require_all(run, at, "with a full disk", &back);
    }
    // A start cuts the tail of the log, which gives space back that must be taken again.
    for at in 0..3 {
        run.cluster.kill(&[at])?;
        run.cluster.restart_dead().await?;
    }
    for at in 0..3 {
        // It may lack what its leader has, and has no room for it.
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
        run.catches_up(at, PATIENCE).await?;
    }
    let back = read_back(run, at).await?;
    require_all(run, at, "with room again", &back);
    Ok(())
}

/// A node may have ended for want of room; it says so, and is started again.
async fn stays_or_ends_with_its_reason(run: &mut Run, at: usize) -> Result {
    let ended = may_end(run, at, secs(1)).await?;
    run.figure("ended", f64::from(u8::from(ended.is_some())));
    if let Some(status) = ended {
        let says_why = run.cluster[at].log_text()?.contains("No space left");
        run.require(
            says_why && status.code().is_some_and(|code| code != 0),
            || format!("n{at} ended with {status}; says why: {says_why}"),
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
    // The other one cannot lead without this node's vote.
    let why = "a vote for it was not saved";
    elects_nobody(run, [without, (leader + 2) % 3], why).await?;
    let after = damage::read_node(&store)?.vote;
    run.require(after == before, || {
        format!("the vote was {before:?} and is {after:?}, though none could be saved")
    });
    run.quorum_back();
    drop(fault);
    run.cluster.resume(leader)?;
    stays_or_ends_with_its_reason(run, without).await?;
    run.end(pause).await
}
