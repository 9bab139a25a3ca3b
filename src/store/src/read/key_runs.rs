//! Loads run files, checks them against the log, and selects the segments for a lookup by key.
//!
//! A run file only lets a search skip segments. Without a usable file, the search reads the index
//! of each segment, so a missing or damaged file costs time but never hides a message.
//!
//! A file of an earlier process may describe another log, because a truncation or a restore reuses
//! positions, and older releases do not delete these files. A file is therefore used only if the
//! applied log has the same segment boundaries and the same fingerprint. The fingerprint includes
//! the term, the index and the checksum of the entry after the run. By Raft's log matching
//! property, all earlier entries are then equal too. Applied entries do not change while a store is
//! open, so one check suffices.

use std::io;
use std::sync::Arc;

use quorumlog_raft::Position;
use quorumlog_runtime::sabotage::{self, Sabotage};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::Store;
use crate::index::index_file::{Source, damaged};
use crate::index::key_item::WantedKeys;
use crate::index::run_file::{Coverage, Member, Run};
use crate::index::sealed::Sealed;
use crate::persist::shared::Shared;

/// Number of bytes before the end of a run that its fingerprint includes.
const TAIL_BYTES: u64 = 4096;
/// Length in bytes of the header of a log entry.
const ENTRY_HEADER_BYTES: usize = 56;

impl Store {
    /// Returns the number of sealed segments that no usable run file covers.
    pub fn segments_without_run(&self) -> usize {
        let sealed = self.shared.read().sealed.clone();
        let runs = &self.shared.key_runs;
        sealed
            .iter()
            .filter(|segment| runs.at(segment.first).is_none())
            .count()
    }
}

impl Shared {
    /// Checks one run file of an earlier process. Returns `false` if none was left. May block on
    /// disk I/O.
    pub(super) fn load_next_run(&self) -> bool {
        let runs = &self.key_runs;
        let mut unchecked = runs.unchecked.lock();
        let names = unchecked.get_or_insert_with(|| self.files.list(&runs.dir).unwrap_or_default());
        let Some(name) = names.pop() else {
            return false;
        };
        if let Err(error) = self.load_run(&name) {
            tracing::info!("discarding the run file {name} of the key index: {error}");
        }
        true
    }

    /// Makes a run file available to searches if it matches the log. Blocks on disk I/O.
    pub(super) fn load_run(&self, name: &str) -> io::Result<()> {
        let run = Run::read(&self.open_run(name)?)?;
        // Fault injection: the file of another log hides messages from queries.
        let matches = sabotage::on(Sabotage::RunUnchecked) || self.matches_log(&run.coverage)?;
        if !matches || run.coverage.file_name() != name {
            return Err(damaged("the file does not match the log"));
        }
        self.key_runs.insert(run);
        Ok(())
    }

    fn open_run(&self, name: &str) -> io::Result<Source> {
        let path = self.key_runs.dir.join(name);
        self.files.open_read_only(&path).map(Source::File)
    }

    fn matches_log(&self, coverage: &Coverage) -> io::Result<bool> {
        let sealed = self.read().sealed.clone();
        let end = coverage.positions().end;
        let until_end = &sealed[..sealed.partition_point(|segment| segment.first < end)];
        // The comparison starts at the end, because retention may have deleted the first members.
        let mut pairs = until_end.iter().rev().zip(coverage.members.iter().rev());
        Ok(!until_end.is_empty()
            && pairs.all(|(found, member)| (found.first, found.end) == (member.first, member.end))
            && self.fingerprint(&coverage.members)? == coverage.fingerprint)
    }

    /// Hashes the last bytes of a run and the header of the next entry. Blocks on disk I/O.
    pub(super) fn fingerprint(&self, members: &[Member]) -> io::Result<u64> {
        let read = |at: Position, len: usize| self.log.read(at, len).map_err(io::Error::other);
        let last = &members[members.len() - 1];
        let length = TAIL_BYTES.min(last.end - last.first);
        let tail = read(last.end - length, length as usize)?;
        let header = read(last.end, ENTRY_HEADER_BYTES)?;
        Ok(xxh3_64_with_seed(&header, xxh3_64(&tail)))
    }

    /// Removes the segments that have no wanted key from `segments`, which `run` must cover. May
    /// block on disk I/O.
    pub(super) fn narrow(
        &self,
        run: &Arc<Run>,
        wanted: &WantedKeys,
        segments: &mut Vec<Arc<Sealed>>,
    ) {
        let coverage = &run.coverage;
        segments.retain(|segment| {
            let number = coverage.number_at(segment.first);
            number.is_none_or(|number| wanted.overlaps(&coverage.members[number].stored_s))
        });
        if segments.is_empty() {
            return;
        }
        match self.members_with(run, wanted) {
            Ok(numbers) => segments.retain(|segment| {
                let number = coverage.number_at(segment.first);
                number.is_none_or(|number| numbers.contains(&number))
            }),
            Err(error) => {
                let name = coverage.file_name();
                tracing::warn!("discarding the run file {name} of the key index: {error}");
                self.key_runs.retain(|other| !Arc::ptr_eq(other, run));
            }
        }
    }

    fn members_with(&self, run: &Run, wanted: &WantedKeys) -> io::Result<Vec<usize>> {
        let source = self.open_run(&run.coverage.file_name())?;
        let mut numbers = Vec::new();
        for hashes in &wanted.hashes {
            numbers.extend(run.members_with(&source, hashes)?);
        }
        Ok(numbers)
    }
}
