//! Corruption of files other than the log (D11 to D13). A node rebuilds derived files from the log.
//! A node that lost its vote follows the same rules as a wiped node.

use super::damage::start_sealed;
use super::readback::read_all;
use super::{kill_one, note_loss, require_no_leader, start};
use crate::faults::damage::VoteDamage;
use crate::scenario::prelude::*;

const GROUP: &str = "chaos_damage";

/// A kind of damage to a derived file.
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

/// Applies each kind of damage to all of a follower's files in `dir` with these endings. All files
/// are damaged together, because an intact older file would hide the effect. The node must then
/// serve all messages.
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
            run.fault_skipped("lose-files", "no such file exists");
        }
        let lost = (!files.is_empty()).then(|| run.fault("lose-files", format!("{how:?}")));
        for path in &files {
            if half_written {
                // Simulate a crash in the middle of a write.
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
            let why = "only an unreachable node may know the lost vote";
            require_no_leader(run, [at, 3 - at - leader], why).await?;
            run.end(pause).await?;
        }
        run.end(damaged).await?;
        let marker = run.cluster[at].store.join("unfilled");
        let votes = async || ensure(!marker.exists(), format!("n{at} does not vote again"));
        wait_until(PROGRESS_TIMEOUT, votes).await?;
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
    // The current leader must still have the offsets. The checker verifies its responses.
    let leader = run.cluster.leader().await?;
    client.visit(&run.cluster[leader].node());
    for queue in 0..QUEUES {
        let known = client.consumer_offset(GROUP, queue).await;
        known.map_err(violated)?;
    }
    Ok(())
}
