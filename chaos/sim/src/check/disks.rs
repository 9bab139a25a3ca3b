//! Reads log entries and votes from the durable image of a simulated disk, so that durability
//! checks do not depend on the state that nodes report.

use std::path::Path;

use quorumlog_chaos::offline::{SEGMENT_HEADER_BYTES, Vote, vote};
use quorumlog_drills::workload::hash;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::verdict::{Verdict, violated};
use crate::host::process::DIR;
use crate::host::voter::{AppliedEntry, Host};

pub(crate) const CONVERGES: &str = "I-20 all nodes converge without new writes";

/// Returns the number of nodes whose disks hold an identical durable copy of `entry`. `start` is
/// the log position of the entry's first byte.
pub(crate) fn durable_copies(entry: &AppliedEntry, start: u64, hosts: &[Host]) -> usize {
    let payload = (entry.payload_position - start) as usize;
    let payload = payload..payload + entry.payload_bytes as usize;
    let is_entry = |image: &Vec<u8>| {
        let written = image.iter().any(|byte| *byte != 0);
        let found = image.get(payload.clone());
        written && found.is_some_and(|found| hash(found) == entry.payload_hash)
    };
    let image_on = |host: &Host| {
        let image = |disk| durable_log(disk, start, (entry.end - start) as usize);
        disks_of(host).filter_map(image).find(is_entry)
    };
    let images: Vec<Vec<u8>> = hosts.iter().filter_map(image_on).collect();
    let same = |image: &Vec<u8>| images.iter().filter(|other| *other == image).count();
    images.iter().map(same).max().unwrap_or(0)
}

/// Returns a host's disk, followed by its states before each loss of a file, newest first.
fn disks_of(host: &Host) -> impl Iterator<Item = &FaultyFiles> {
    host.before_losses.iter().chain([&host.disk]).rev()
}

/// Returns whether a file on `disk` durably covers the byte before log position `end`.
pub(crate) fn holds_log_end(disk: &FaultyFiles, end: u64) -> bool {
    durable_log(disk, end - 1, 1).is_some()
}

/// Checks that a running node which has lost files has all of its segments again.
pub(crate) fn has_all_segments(host: &Host) -> Verdict {
    let Some(running) = host.running().filter(|_| host.has_lost_files()) else {
        return Ok(());
    };
    let reader = running.group.reader();
    for (first, end) in reader.segments() {
        let path = reader.dir().join(format!("{first:020}.seg"));
        let last = SEGMENT_HEADER_BYTES + (end - first) as usize - 1;
        let is_there = host.disk.durable(&path, last, 1).is_some();
        if !is_there || (first < end && reader.read(first, 1).is_err()) {
            return violated(
                CONVERGES,
                format!("n{} lacks {}", host.node, path.display()),
            );
        }
    }
    match reader.damaged_segments() {
        0 => Ok(()),
        _ => violated(
            CONVERGES,
            format!("n{} reports {:?}", host.node, reader.damage()),
        ),
    }
}

/// Returns `len` durable bytes of a node's log, starting at log position `position`.
pub(crate) fn durable_log(disk: &FaultyFiles, position: u64, len: usize) -> Option<Vec<u8>> {
    let dir = Path::new(DIR).join("log");
    let segments = disk.durable_names(&dir).into_iter().rev();
    let (first, name) = segments
        .filter_map(|name| Some((name.strip_suffix(".seg")?.parse::<u64>().ok()?, name)))
        .find(|(first, _)| *first <= position)?;
    let offset = SEGMENT_HEADER_BYTES + (position - first) as usize;
    disk.durable(&dir.join(name), offset, len)
}

/// Returns the host's last durable vote, even if a fault has since deleted the file.
pub(crate) fn durable_vote(host: &Host) -> Option<Vote> {
    let file = |disk: &FaultyFiles| disk.durable(&Path::new(DIR).join("vote"), 0, 2 * 4096);
    let file = disks_of(host).find_map(file)?;
    vote(&file).ok()?
}
