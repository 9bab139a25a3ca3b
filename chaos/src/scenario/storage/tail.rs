//! Torn writes (D5, D6): partial data that a crash leaves after the last durable entry. Recovery
//! drops that data and nothing earlier, and never mistakes stale bytes for entries. `trial` tests a
//! tear at every byte.

use super::{note_loss, small_segments};
use crate::faults::damage::{TEARS, Tear, tear};
use crate::scenario::prelude::*;

/// Runs the workload briefly, and then kills all nodes.
async fn write_and_kill(run: &mut Run) -> Result {
    run.begin_load();
    run.wait_acknowledged(80).await?;
    run.cluster.kill(&[0, 1, 2])?;
    run.stop_load().await;
    Ok(())
}

pub async fn one_replica(run: &mut Run) -> Result {
    run.start(small_segments(run)).await?;
    for (round, how) in TEARS.into_iter().chain([Tear::End]).enumerate() {
        write_and_kill(run).await?;
        // Tear the shortest log. Both other nodes have its entries, so only a copy is lost.
        let mut last = Vec::new();
        for at in 0..3 {
            last.push((damage::read_node(&run.cluster[at].store)?.last(), at));
        }
        let (_, at) = last.into_iter().min().unwrap_or_default();
        let damage::Active {
            segment,
            mut entries,
            durable,
        } = damage::active(&run.cluster[at].store)?;
        entries.retain(|entry| entry.bytes.start >= durable);
        let choice = run.rng.below(entries.len().min(3));
        let torn = match entries.iter().rev().nth(choice) {
            None => {
                run.fault_skipped("tear", "every entry is marked durable");
                None
            }
            Some(entry) => {
                let len = (entry.bytes.end - entry.bytes.start) as usize;
                let from = entry.bytes.start + run.rng.below(len) as u64;
                let end = entries.last().map_or(from, |last| last.bytes.end);
                let torn = run.fault("tear", format!("n{at}: {how:?}"));
                note_loss(run, at);
                tear(&segment, how, from, end, round as u64)?;
                Some(torn)
            }
        };
        run.cluster.restart_dead().await?;
        drop(torn);
    }
    Ok(())
}

pub async fn all_replicas(run: &mut Run) -> Result {
    run.start(small_segments(run)).await?;
    for (round, how) in TEARS.into_iter().chain([Tear::Recycled]).enumerate() {
        write_and_kill(run).await?;
        let torn = run.fault("tear-all", format!("{how:?}"));
        for at in 0..3 {
            let damage::Active {
                segment,
                mut entries,
                ..
            } = damage::active(&run.cluster[at].store)?;
            let Some(last) = entries.pop() else {
                continue;
            };
            // Append two partial entries that were never durable on any node, and tear within them.
            let end = damage::append_torn(&segment, &last, 2)?;
            let from = last.bytes.end + run.rng.below((end - last.bytes.end) as usize) as u64;
            tear(&segment, how, from, end, (3 * round + at) as u64)?;
        }
        run.cluster.restart_dead().await?;
        drop(torn);
    }
    Ok(())
}
