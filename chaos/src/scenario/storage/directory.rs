//! Faults of whole data directories (D14 to D16, D25): wiped, rolled back, missing the newest or an
//! old segment, used by two processes, or swapped.
//!
//! A node that lost acknowledged entries must not help to elect a leader that also lacks them. A
//! rolled-back directory is consistent and cannot be detected, so a rollback is tested only while
//! the other nodes are up.

use super::readback::read_all;
use super::{
    exits_with_error, kill_one, may_exit, note_loss, refuses_to_start, require_no_leader, segments,
    start, start_large, wait_segments, wipe,
};
use crate::scenario::prelude::*;

/// The data that a node loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lack {
    Everything,
    NewestSegment,
}

/// Pauses one follower while the leader and the second follower acknowledge writes. The second
/// follower then loses that data, the leader is paused, and the first follower resumes. The two
/// followers must not elect a leader.
pub async fn lacking(run: &mut Run, lack: Lack) -> Result {
    start_large(run).await?;
    let leader = run.cluster.leader().await?;
    let (lacking, outdated) = ((leader + 1) % 3, (leader + 2) % 3);
    let pause = run.inject(Fault::Pause(vec![outdated])).await?;
    let before = segments(run, lacking)?;
    run.wait_acknowledged(100).await?;
    // Wait for a segment that was created after the outdated node was paused.
    wait_segments(run, lacking, before + 1).await?;
    run.cluster.kill(&[lacking])?;
    let lost = run.fault("lose", format!("n{lacking}: {lack:?}"));
    match lack {
        Lack::Everything => wipe(run, lacking)?,
        Lack::NewestSegment => {
            let newest = damage::last_segment(&run.cluster[lacking].store)?;
            fs_err::remove_file(&newest.path)?;
        }
    }
    let leader_pause = run.inject(Fault::Pause(vec![leader])).await?;
    run.quorum_lost();
    run.cluster.spawn(lacking)?;
    run.cluster.resume(outdated)?;
    drop(pause);
    let why = "neither node has the acknowledged entries";
    require_no_leader(run, [lacking, outdated], why).await?;
    if lack == Lack::NewestSegment {
        // The node gives up the end of its log once there is a leader.
        note_loss(run, lacking);
    }
    run.quorum_back();
    run.cluster.resume(leader)?;
    drop(leader_pause);
    refill_if_it_refused(run, lacking).await?;
    run.end(lost).await
}

/// A node may refuse to start on an incomplete directory. In that case, wipes the directory and
/// restarts the node, as an operator would.
async fn refill_if_it_refused(run: &mut Run, at: usize) -> Result {
    let ended = may_exit(run, at, ms(200)).await?;
    if ended.is_some_and(|status| status.code().is_some_and(|code| code != 0)) {
        run.measurement("refused to start", 1.0);
        wipe(run, at)?;
        run.cluster.wait_serving().await?;
    }
    Ok(run.cluster.restart_dead().await?)
}

pub async fn others_up(run: &mut Run) -> Result {
    start(run).await?;
    let at = run.some_follower().await?;
    let (store, copy) = (run.cluster[at].store.to_owned(), run.dir.join("older-copy"));
    kill_one(run, at).await?;
    damage::copy_dir(&store, &copy)?;
    run.cluster.restart_dead().await?;
    run.wait_acknowledged(200).await?;
    for rolled_back in [true, false] {
        kill_one(run, at).await?;
        let lost = run.fault("lose", format!("n{at}, rolled back: {rolled_back}"));
        if rolled_back {
            note_loss(run, at);
            damage::roll_back_dir(&store, &copy)?;
        } else {
            wipe(run, at)?;
        }
        run.wait_acknowledged(50).await?;
        run.cluster.spawn(at)?;
        run.wait_acknowledged(50).await?;
        refill_if_it_refused(run, at).await?;
        drop(lost);
        run.catches_up(at, PROGRESS_TIMEOUT).await?;
    }
    Ok(())
}

pub async fn foreign(run: &mut Run) -> Result {
    start(run).await?;
    let at = run.some_follower().await?;
    let second = run.fault("second-process", format!("n{at}"));
    second_process(run, at).await?;
    run.end(second).await?;
    let other = run.cluster.leader().await?;
    run.cluster.kill(&[at, other])?;
    let swapped = run.fault("swap", format!("n{at} and n{other}"));
    let stores = [at, other].map(|at| run.cluster[at].store.to_owned());
    damage::swap_dirs(&stores[0], &stores[1], &run.dir.join("spare"))?;
    for at in [at, other] {
        refuses_to_start(run, at, &["belongs to"]).await?;
    }
    damage::swap_dirs(&stores[0], &stores[1], &run.dir.join("spare-back"))?;
    run.end(swapped).await
}

/// Starts a second process, with its own ports, on the directory of a running node.
async fn second_process(run: &mut Run, at: usize) -> Result {
    let site = Arc::new(Site::create(Placement::Loopback, 3)?);
    let dir = run.dir.join("second");
    fs_err::create_dir_all(&dir)?;
    let mut setup = Setup::new(&run.server, &dir);
    setup.stores = vec![run.cluster[at].store.to_owned(); 3];
    let mut second = Cluster::prepare(&site, &setup)?;
    second.spawn(at)?;
    let log = exits_with_error(&mut second, at).await?;
    run.require(log.contains("in use"), || {
        format!("the second process did not report that the directory is in use: {log}")
    });
    Ok(())
}

/// Deletes an old segment of the running leader, and then of a stopped follower.
pub async fn missing_old(run: &mut Run) -> Result {
    start_large(run).await?;
    for is_running in [true, false] {
        let leader = run.cluster.leader().await?;
        let at = if is_running { leader } else { (leader + 1) % 3 };
        wait_segments(run, at, 4).await?;
        let old = damage::segments(&run.cluster[at].store)?.swap_remove(1);
        let removed = run.fault("remove", old.path.display());
        if !is_running {
            kill_one(run, at).await?;
        }
        fs_err::remove_file(&old.path)?;
        run.cluster.restart_dead().await?;
        let is_back = async || ensure(old.path.exists(), "the segment is not repaired");
        wait_until(PROGRESS_TIMEOUT, is_back).await?;
        run.end(removed).await?;
        read_all(run, at, "after the repair").await?;
    }
    Ok(())
}
