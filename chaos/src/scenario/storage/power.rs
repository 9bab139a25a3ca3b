//! Power cuts (D1 to D4), which lose all data that was not fsynced. A process kill cannot test
//! this, because the page cache survives it.

use super::start_on_disks;
use crate::faults::damage::read_node;
use crate::scenario::prelude::*;

async fn start(run: &mut Run) -> Result {
    // Every fourth seed uses ext4. The others use XFS, which is stricter.
    let kind = if run.seed.is_multiple_of(4) {
        Kind::Ext4
    } else {
        Kind::Xfs
    };
    start_on_disks(run, kind).await
}

pub async fn one(run: &mut Run) -> Result {
    start(run).await?;
    let leader = run.cluster.leader().await?;
    for at in [(leader + 1) % 3, (leader + 2) % 3, leader, leader] {
        let view = run.cluster.view(at).await;
        let view = view.filter(|view| view.durable.is_some());
        let view = view.ok_or_else(|| invalid(format!("n{at} reports no durable index")))?;
        let cut = run.inject(Fault::CutPower(vec![at])).await?;
        // The disk is mounted again, and the node is not running yet.
        let files = read_node(&run.cluster[at].store)?;
        let (last, reported) = (files.last(), view.durable);
        run.require(last >= reported, || {
            format!("n{at} reported entry {reported:?} durable, after the cut it has {last:?}")
        });
        has_voted(run, at, view.term)?;
        run.end(cut).await?;
    }
    Ok(())
}

/// Requires that the node's vote file has at least the term that the node reported.
fn has_voted(run: &mut Run, at: usize, term: u64) -> Result {
    let vote = read_node(&run.cluster[at].store)?.vote;
    run.require(vote.is_some_and(|vote| vote.term >= term), || {
        format!("n{at} was in term {term}, after the cut its vote is {vote:?}")
    });
    Ok(())
}

pub async fn all(run: &mut Run) -> Result {
    start(run).await?;
    // Vary the time of the cut.
    let more = run.rng.below(400) as u64;
    run.wait_acknowledged(100 + more).await?;
    let cut = run.inject(Fault::CutPower(vec![0, 1, 2])).await?;
    run.stop_load().await;
    run.end(cut).await
}

pub async fn then_pause(run: &mut Run) -> Result {
    start(run).await?;
    let (leader, term) = run.cluster.leader_and_term().await?;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    let outdated = run.inject(Fault::Pause(vec![second])).await?;
    // Only the leader and the first follower store these writes.
    run.wait_acknowledged(200).await?;
    let cut = run.inject(Fault::CutPower(vec![first])).await?;
    let pause = run.inject(Fault::Pause(vec![leader])).await?;
    run.cluster.spawn(first)?;
    run.cluster.resume(second)?;
    drop((outdated, cut));
    let (_, next) = elected_after(run, term).await?;
    run.wait_acknowledged(100).await?;
    run.require(next == first, || {
        format!("n{next} became the leader, although only n{first} has the acknowledged entries")
    });
    run.end(pause).await
}

pub async fn votes(run: &mut Run) -> Result {
    start(run).await?;
    for _ in 0..4 {
        let (leader, term) = run.cluster.leader_and_term().await?;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let pause = run.inject(Fault::Pause(vec![leader])).await?;
        // With the leader paused, both other nodes must have voted for the new leader.
        let (elected, _) = elected_after(run, term).await?;
        let cut = run.inject(Fault::CutPower(others.to_vec())).await?;
        for at in others {
            has_voted(run, at, elected)?;
        }
        run.cluster.resume(leader)?;
        drop(pause);
        run.end(cut).await?;
    }
    Ok(())
}

/// Waits for a leader in a term after `term`, and returns that term and the node. It polls without
/// a pause, because the next fault must immediately follow the election.
async fn elected_after(run: &Run, term: u64) -> Result<(u64, usize)> {
    let newest = async || {
        let views = run.cluster.views().await;
        let elected = views
            .iter()
            .filter_map(|(at, view)| Some((view.as_ref()?, *at)))
            .filter(|(view, _)| view.leads && view.term > term)
            .map(|(view, at)| (view.term, at));
        elected.max().ok_or_else(|| {
            violated(format!(
                "two of three nodes elected no leader after term {term} within {PROGRESS_TIMEOUT:?}"
            ))
        })
    };
    retry(PROGRESS_TIMEOUT, Duration::ZERO, newest).await
}
