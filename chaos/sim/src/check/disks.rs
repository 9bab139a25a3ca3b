//! Reads log entries and votes from the durable image of a simulated disk, so that durability
//! checks do not depend on the state that nodes report.

use std::path::Path;
use std::sync::Arc;

use quorumlog_chaos::offline::{SEGMENT_HEADER_BYTES, Vote, vote};
use quorumlog_chaos::workload::hash;
use quorumlog_raft::env::faulty::FaultyFiles;

use crate::host::{AppliedEntry, DIR, Host};

/// Returns the number of nodes whose disks hold an identical durable copy of `entry`. `start` is
/// the log position of the entry's first byte.
pub(crate) fn durable_copies(entry: &AppliedEntry, start: u64, hosts: &[Arc<Host>]) -> usize {
    let images: Vec<Vec<u8>> = hosts
        .iter()
        .filter_map(|host| durable_log(&host.disk, start, (entry.end - start) as usize))
        .collect();
    let payload = (entry.payload_position - start) as usize;
    let payload = payload..payload + entry.payload_bytes as usize;
    let is_entry = |image: &&Vec<u8>| {
        let written = image.iter().any(|byte| *byte != 0);
        let found = image.get(payload.clone());
        written && found.is_some_and(|found| hash(found) == entry.payload_hash)
    };
    let same = |image: &Vec<u8>| images.iter().filter(|other| *other == image).count();
    images.iter().filter(is_entry).map(same).max().unwrap_or(0)
}

/// Returns `len` durable bytes of a node's log, starting at log position `position`.
fn durable_log(disk: &FaultyFiles, position: u64, len: usize) -> Option<Vec<u8>> {
    let dir = Path::new(DIR).join("log");
    let segments = disk.durable_names(&dir).into_iter().rev();
    let (first, name) = segments
        .filter_map(|name| Some((name.strip_suffix(".seg")?.parse::<u64>().ok()?, name)))
        .find(|(first, _)| *first <= position)?;
    let offset = SEGMENT_HEADER_BYTES + (position - first) as usize;
    disk.durable(&dir.join(name), offset, len)
}

/// Returns the vote that would survive a power loss of `disk`.
pub(crate) fn durable_vote(disk: &FaultyFiles) -> Option<Vote> {
    let file = disk.durable(&Path::new(DIR).join("vote"), 0, 2 * 4096)?;
    vote(&file).ok()?
}
