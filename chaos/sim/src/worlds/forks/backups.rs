//! Backups of the volumes, and the invariant of their rotation.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use quorumlog_raft::EntryId;
use quorumlog_raft::log::inspect::inspect;
use quorumlog_raft::offline::LogEnd;
use quorumlog_runtime::env::faulty::FaultyFiles;

use crate::check::counts::Counters;
use crate::check::verdict::{Verdict, violated};
use crate::host::process::DIR;

/// The log of one volume at one instant.
struct Backup {
    end: LogEnd,
    /// The term and the payload of each retained entry, by index.
    entries: BTreeMap<u64, (u64, Bytes)>,
}

impl Backup {
    /// Returns `None` if the volume has no entry.
    fn of(disk: &FaultyFiles) -> Option<Backup> {
        let files = disk.fork();
        let dir = Path::new(DIR);
        let mut entries = BTreeMap::new();
        inspect(dir, &files, &mut |entry| {
            entries.insert(entry.id.index, (entry.id.term, entry.payload.clone()));
        })
        .ok()?;
        let (&index, &(term, _)) = entries.last_key_value()?;
        let end = LogEnd::of(&files, dir, "g", EntryId { term, index });
        Some(Backup { end, entries })
    }

    /// Returns the first index at which this backup would lose an entry of `earlier`.
    fn lacks(&self, earlier: &Backup) -> Option<u64> {
        let (first, _) = self.entries.first_key_value()?;
        let mut retained = earlier.entries.range(first..);
        let lost = retained.find(|(index, entry)| self.entries.get(index) != Some(entry));
        lost.map(|(index, _)| *index)
    }
}

/// One storage, to which all histories of a run write.
#[derive(Default)]
pub(super) struct Storage(Vec<Backup>);

impl Storage {
    /// Takes a backup of `disk`, and deletes every backup that it continues.
    pub fn rotate(&mut self, disk: &FaultyFiles, counts: &mut Counters) -> Verdict {
        let Some(newest) = Backup::of(disk) else {
            return Ok(());
        };
        let is_continued = |earlier: &mut Backup| newest.end.continues(&earlier.end);
        for deleted in self.0.extract_if(.., is_continued) {
            counts.add("backups_deleted");
            if let Some(index) = newest.lacks(&deleted) {
                return violated(
                    "I-81 a rotation deletes only backups of its own history",
                    format!("{:?} lacks entry {index} of {:?}", newest.end, deleted.end),
                );
            }
        }
        self.0.push(newest);
        Ok(())
    }
}
