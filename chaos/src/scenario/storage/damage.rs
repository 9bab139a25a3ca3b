//! Corrupted log entries (D7 to D10). A node never serves them, never treats them as a torn write,
//! and never votes with a log that they shortened. It repairs them from any node that has them. An
//! entry written by a newer version is not corruption (O8).

use super::readback::{read_all, read_back};
use super::{kill_one, refuses_to_start, small_segments, start_large, wait_segments, wipe};
use crate::faults::damage::{Entry, Segment};
use crate::scenario::prelude::*;

/// Number of segments that must be sealed before the fault.
const SEALED: usize = 2;

/// Starts a cluster under load, and waits until every node has sealed segments.
pub async fn start_sealed(run: &mut Run) -> Result {
    start_large(run).await?;
    for at in 0..3 {
        wait_segments(run, at, SEALED + 1).await?;
    }
    Ok(())
}

/// Returns the active segment and its entries before the durable mark.
fn durable_in_active(run: &Run, at: usize) -> Result<(Segment, Vec<Entry>)> {
    let mut active = damage::active(&run.cluster[at].store)?;
    let durable = active.durable;
    active.entries.retain(|entry| entry.bytes.end <= durable);
    Ok((active.segment, active.entries))
}

/// A flipped bit in an entry.
struct Flipped {
    path: PathBuf,
    index: u64,
    /// File offset of the corrupted byte.
    at: u64,
    whole: Vec<u8>,
}

impl Flipped {
    fn new(segment: &Segment, index: u64, at: u64) -> Result<Flipped> {
        let path = segment.path.clone();
        let whole = damage::read(&path, at..at + 1)?;
        damage::flip_bit(&path, at, 3)?;
        Ok(Flipped {
            path,
            index,
            at,
            whole,
        })
    }

    fn in_entry(segment: &Segment, entry: &Entry) -> Result<Flipped> {
        Flipped::new(
            segment,
            entry.index,
            entry.bytes.start.midpoint(entry.bytes.end),
        )
    }

    /// Flips a bit in a readable message, `number` entries after the middle of the oldest segment.
    fn in_sealed(run: &Run, at: usize, number: usize) -> Result<Flipped> {
        let store = &run.cluster[at].store;
        let [segment, next, ..] = &damage::segments(store)?[..] else {
            return Err(invalid("no sealed segment"));
        };
        let replayed = damage::read_node(store)?.replayed;
        let stored = replayed.map(|replayed| replayed.stored).unwrap_or_default();
        let mut sealed: Vec<_> = stored
            .iter()
            .filter(|message| *message.topic == *TOPIC && (message.got.pos as u64) < next.first)
            .collect();
        sealed.dedup_by_key(|message| message.index);
        let message = sealed.get(sealed.len() / 2 + number);
        let message = message.ok_or_else(|| invalid("too few messages in a sealed segment"))?;
        let in_file = segment.offset(message.got.pos as u64);
        Flipped::new(segment, message.index, in_file + u64::from(message.len) / 2)
    }

    /// Waits until the node logs a line that names the entry and contains `what`.
    async fn wait_logged(&self, run: &Run, at: usize, what: &str) -> Result {
        let entry = format!("entry {} at", self.index);
        wait_until(PROGRESS_TIMEOUT, async || {
            let log = run.cluster[at].log();
            let said = log
                .lines()
                .find(|line| line.contains(&entry) && line.contains(what));
            said.map(drop)
                .ok_or(format!("n{at} did not log {what:?} for its damaged entry"))
        })
        .await
    }

    async fn is_repaired(&self, run: &mut Run, at: usize) -> Result {
        self.wait_logged(run, at, "repaired").await?;
        let is_whole = damage::read(&self.path, self.at..self.at + 1)? == self.whole;
        run.require(is_whole, || {
            format!("n{at} has not repaired entry {}", self.index)
        });
        Ok(())
    }
}

/// Kills all nodes at a time when their active segments have the same durable entries.
async fn kill_all_in_sync(run: &mut Run) -> Result {
    loop {
        run.stop_load().await;
        for at in 0..3 {
            run.catches_up(at, PROGRESS_TIMEOUT).await?;
        }
        let is_long = |at| durable_in_active(run, at).is_ok_and(|(_, entries)| entries.len() > 20);
        if (0..3).all(is_long) {
            return Ok(run.cluster.kill(&[0, 1, 2])?);
        }
        run.begin_load();
        run.wait_acknowledged(200).await?;
    }
}

/// Corrupts entry `number` of a node's active segment. Call it after [`kill_all_in_sync`].
fn flip_in_active(run: &Run, at: usize, number: usize) -> Result<Flipped> {
    let (segment, entries) = durable_in_active(run, at)?;
    let entry = entries
        .get(number)
        .ok_or_else(|| invalid("too few durable entries"))?;
    Flipped::in_entry(&segment, entry)
}

/// Corrupts the same entry on `nodes` nodes. They must wait without changing their files until a
/// node with an intact copy is available.
pub async fn in_active(run: &mut Run, nodes: usize) -> Result {
    run.start_loaded(small_segments(run), 300).await?;
    kill_all_in_sync(run).await?;
    run.quorum_lost();
    run.begin_load();
    let flip = run.fault("flip", format!("{nodes} nodes"));
    let mut flips = Vec::new();
    for at in 0..nodes {
        let flipped = flip_in_active(run, at, 15)?;
        flips.push((fs_err::read(&flipped.path)?, flipped));
        run.cluster.spawn(at)?;
    }
    for (at, (before, flipped)) in flips.iter().enumerate() {
        flipped.wait_logged(run, at, "was not truncated").await?;
        sleep(secs(1)).await;
        let waits = run.cluster.view(at).await.is_none() && fs_err::read(&flipped.path)? == *before;
        run.require(waits, || format!("n{at} starts on damaged files"));
    }
    run.quorum_back();
    run.end(flip).await?;
    for (at, (_, flipped)) in flips.iter().enumerate() {
        flipped.is_repaired(run, at).await?;
    }
    Ok(())
}

pub async fn in_sealed(run: &mut Run) -> Result {
    start_sealed(run).await?;
    let at = run.some_follower().await?;
    kill_one(run, at).await?;
    // The last flip is never read, so the background scrub must find it.
    for (number, name) in ["flip-offline", "flip-online", "flip-unread"]
        .iter()
        .enumerate()
    {
        let _flip = run.fault(name, format!("n{at}"));
        let flipped = Flipped::in_sealed(run, at, 7 * number)?;
        run.cluster.restart_dead().await?;
        if number < 2 {
            let failed = read_back(run, at).await?.failed.len();
            run.measurement("messages that could not be read at first", failed as f64);
            run.require(failed <= 1, || {
                format!("n{at} cannot serve {failed} messages after one flipped bit")
            });
        } else {
            run.stop_load().await;
        }
        flipped.is_repaired(run, at).await?;
    }
    read_all(run, at, "after the repair").await
}

pub async fn under_leader(run: &mut Run) -> Result {
    start_sealed(run).await?;
    // Restart all nodes, so that no cache has the entry.
    run.cluster.kill(&[0, 1, 2])?;
    run.cluster.restart_dead().await?;
    let leader = run.cluster.leader().await?;
    let filled = (leader + 1) % 3;
    kill_one(run, filled).await?;
    wipe(run, filled)?;
    let flip = run.fault("flip-online", format!("n{leader}"));
    let flipped = Flipped::in_sealed(run, leader, 0)?;
    run.end(flip).await?;
    run.catches_up(filled, PROGRESS_TIMEOUT).await?;
    flipped.is_repaired(run, leader).await
}

/// Corrupts different entries on all nodes, so that no node can open or replay its log. The nodes
/// must repair each other before they can elect a leader.
pub async fn different_entries(run: &mut Run) -> Result {
    start_sealed(run).await?;
    kill_all_in_sync(run).await?;
    let mut flips = Vec::new();
    for at in 0..3 {
        let _flip = run.fault("flip", format!("n{at}"));
        let (segment, entries) = durable_in_active(run, at)?;
        flips.push((at, Flipped::in_sealed(run, at, 5 * at)?));
        // Of three consecutive entries, each node keeps one intact.
        let lost = entries.iter().skip(10).take(3).enumerate();
        for (_, entry) in lost.filter(|(number, _)| *number != at) {
            Flipped::in_entry(&segment, entry)?;
        }
        damage::zero(&segment.path, 0..4096)?;
        damage::wipe_dir(&run.cluster[at].store.join("checkpoint"))?;
    }
    let begun = Instant::now();
    run.cluster.restart_dead().await?;
    run.measurement_ms("the group served", begun.elapsed());
    for (at, flipped) in flips {
        flipped.is_repaired(run, at).await?;
        read_all(run, at, "after the repair").await?;
    }
    Ok(())
}

/// Gives each node in turn an entry from a newer version, as after a downgrade.
pub async fn newer_version(run: &mut Run) -> Result {
    run.start_loaded(run.setup(), 300).await?;
    // Byte 12 is the entry's type, and byte 13 its version.
    for (at, byte) in [(0, 12), (1, 13), (2, 13)] {
        let stop = run.inject(Fault::Stop(at)).await?;
        let (segment, entries) = durable_in_active(run, at)?;
        let entry = entries
            .iter()
            .find(|entry| entry.bytes.end - entry.bytes.start > 400);
        let bytes = entry.ok_or_else(|| invalid("no message"))?.bytes.clone();
        let known = damage::read(&segment.path, bytes.clone())?;
        let mut newer = known.clone();
        newer[byte] = 99;
        let crc = crc32c::crc32c(&newer[8..]);
        newer[4..8].copy_from_slice(&crc.to_le_bytes());
        damage::overwrite(&segment.path, bytes.start, &newer)?;
        refuses_to_start(run, at, &["newer version"]).await?;
        let is_kept = damage::read(&segment.path, bytes.clone())? == newer;
        run.require(is_kept, || {
            format!("n{at} modified an entry from a newer version")
        });
        run.wait_acknowledged(100).await?;
        damage::overwrite(&segment.path, bytes.start, &known)?;
        run.end(stop).await?;
    }
    Ok(())
}
