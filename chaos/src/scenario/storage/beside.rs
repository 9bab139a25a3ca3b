//! Files beside the log that are damaged (D11 to D13). What the log can make again is made again; without its vote a
//! node takes the care of an emptied one.

use super::damage::start_sealed;
use super::readback::read_all;
use super::{elects_nobody, kill_one, note_loss, start};
use crate::cluster::damage::VoteDamage;
use crate::scenario::prelude::*;

const GROUP: &str = "chaos_damage";

/// What is done to a file that can be made again.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Flip,
    Cut,
    Zeros,
    Missing,
}

const LOSSES: [Loss; 4] = [Loss::Flip, Loss::Cut, Loss::Zeros, Loss::Missing];

fn lose(path: &Path, how: Loss) -> Result {
    let len = fs_err::read(path)?.len() as u64;
    match how {
        Loss::Flip => damage::flip_bit(path, len / 2, 2)?,
        Loss::Cut => damage::truncate(path, len / 2)?,
        Loss::Zeros => damage::zero(path, 0..len)?,
        Loss::Missing => fs_err::remove_file(path)?,
    }
    Ok(())
}

/// Damages all files of these endings of a follower, one kind of damage after the other; all of them at once, because
/// otherwise an older one hides what a damaged one costs. The node must serve everything afterwards.
async fn lose_each(run: &mut Run, dir: &str, endings: &[&str], half_written: bool) -> Result {
    for how in LOSSES {
        let at = run.some_follower().await?;
        kill_one(run, at).await?;
        let dir = run.cluster[at].store.join(dir);
        let mut files = Vec::new();
        for ending in endings {
            files.extend(damage::files_ending(&dir, ending)?);
        }
        if files.is_empty() {
            run.fault_skipped("lose-files", "there is none");
        }
        let lost = (!files.is_empty()).then(|| run.fault("lose-files", format!("{how:?}")));
        for path in &files {
            if half_written {
                // What a crash in the middle of a write leaves.
                let whole = fs_err::read(path)?;
                let half = &whole[..whole.len() / 2];
                fs_err::write(path.with_extension("ckpt.tmp"), half)?;
            }
            lose(path, how)?;
        }
        run.cluster.restart_dead().await?;
        drop(lost);
        read_all(run, at, &format!("after {how:?}")).await?;
    }
    Ok(())
}

pub async fn index(run: &mut Run) -> Result {
    start_sealed(run).await?;
    lose_each(run, "log", &[".index", ".entries"], false).await
}

pub async fn vote(run: &mut Run) -> Result {
    start(run).await?;
    for how in [
        VoteDamage::OneSlot,
        VoteDamage::BothSlots,
        VoteDamage::Empty,
        VoteDamage::Missing,
    ] {
        let at = run.some_follower().await?;
        kill_one(run, at).await?;
        let damaged = run.fault("vote", format!("{how:?}"));
        damage::damage_vote(&run.cluster[at].store, how)?;
        if how != VoteDamage::OneSlot {
            note_loss(run, at);
        }
        if how == VoteDamage::BothSlots {
            let leader = run.cluster.leader().await?;
            let pause = run.inject(Fault::Pause(vec![leader])).await?;
            run.cluster.spawn(at)?;
            let why = "a lost vote may be known to a silent node only";
            elects_nobody(run, [at, 3 - at - leader], why).await?;
            run.end(pause).await?;
        }
        run.end(damaged).await?;
        let marker = run.cluster[at].store.join("unfilled");
        wait_until(PATIENCE, async || {
            if marker.exists() {
                Err(format!("n{at} does not vote again"))
            } else {
                Ok(())
            }
        })
        .await?;
    }
    Ok(())
}

pub async fn checkpoint(run: &mut Run) -> Result {
    start_sealed(run).await?;
    let leader = run.cluster.leader().await?;
    let mut client = run.client("checkpoint", leader);
    client.join(GROUP).await.map_err(violated)?;
    for queue in 0..QUEUES {
        let offset = i64::from(queue) + 5;
        let commit = client.commit(GROUP, queue, offset).await;
        commit.map_err(violated)?;
    }
    lose_each(run, "checkpoint", &[".ckpt"], true).await?;
    // Whoever leads now still has the offsets: what it answers is the checker's to judge (I-9).
    let leader = run.cluster.leader().await?;
    client.visit(&run.cluster[leader].node());
    for queue in 0..QUEUES {
        let known = client.consumer_offset(GROUP, queue).await;
        known.map_err(violated)?;
    }
    Ok(())
}
