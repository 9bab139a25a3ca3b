//! Read access to the intact entries of damaged data directories and backups, which stay unchanged.

mod runs;
mod source;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorumlog_runtime::env::{DirLock, Env, Files};

use self::runs::Run;
use self::source::Source;
use super::contents::{self, has};
use super::damaged::read_leniently;
use super::error::OfflineError;
use super::recovery::members_of;
use super::survey::{addresses_in, check_peers, lacks_voters, recorded_voters};
use crate::group::RaftConfig;
use crate::log::format::codec::{FRAME_BYTES, Kind, decode_members, group_tag};
use crate::log::format::header::HEADER_BYTES;
use crate::log::format::names::{FENCED, LOCK};
use crate::log::inspect::Inspected;
use crate::log::{Identity, OpenError, base_name};
use crate::types::{Checkpoint, EntryId, Level, Position, Stamp};

/// The most recent log that can be assembled from some directories. It may have holes.
pub struct DamagedLog {
    env: Env,
    sources: Vec<Source>,
    runs: Vec<Run>,
    snapshot: Option<Checkpoint>,
    _locks: Vec<Box<dyn DirLock>>,
}

/// An intact entry of a [`DamagedLog`].
pub struct IntactEntry {
    /// Term and index.
    pub id: EntryId,
    /// Term of the preceding entry, which may be lost.
    pub prev_term: u64,
    /// First position of the entry's segment.
    pub segment: Position,
    /// Position of the entry.
    pub position: Position,
    /// Position of the payload.
    pub payload_position: Position,
    /// The payload for the state machine. It is empty for blank and membership entries.
    pub payload: Bytes,
    /// The format level that the entry sets, if it is a membership entry.
    pub level: Option<Level>,
    /// Whether the group may have committed another entry at this index.
    pub is_doubtful: bool,
}

impl DamagedLog {
    /// Locks and scans `dirs`. `group` is the group name to assume if no file records one.
    /// `progress` receives the scanned and the total bytes of the current directory.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if a directory is in use, has no log, or has another format or history.
    pub fn open(
        env: &Env,
        dirs: &[PathBuf],
        group: &str,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<DamagedLog, OfflineError> {
        let (files, mut sources, mut locks) = (&*env.files, Vec::<Source>::new(), Vec::new());
        for dir in dirs {
            // A read-only directory cannot be locked, and no node can run with it.
            match has(files, dir, LOCK)?.then(|| contents::lock(files, dir)) {
                Some(Err(error @ OfflineError::InUse(_))) => return Err(error),
                lock => locks.extend(lock.and_then(Result::ok)),
            }
            let mut source = Source::open(files, dir, group)?;
            let segments = source.segments.clone();
            for segment in &segments {
                progress(
                    segment - segments[0],
                    segments[segments.len() - 1] - segments[0],
                );
                source.scan(files, *segment, &mut |_| {})?;
            }
            if let Some(other) = sources
                .iter()
                .find(|other| !source.shares_history_with(other))
            {
                return Err(OfflineError::TwoHistories(other.dir.clone(), source.dir));
            }
            sources.push(source);
        }
        let snapshots = sources
            .iter_mut()
            // The snapshot of a witness has no state.
            .filter(|source| {
                !source
                    .identity
                    .as_ref()
                    .is_some_and(|owner| owner.is_witness)
            })
            .filter_map(|source| source.snapshot.take());
        let snapshot = snapshots.max_by_key(|snapshot| snapshot.mark.id);
        let covered = snapshot.as_ref().map(|snapshot| snapshot.mark.id);
        let mut runs = runs::select(&take_runs(&mut sources));
        runs.retain(|run| Some(run.last()) > covered);
        if let Some(dir) = dirs
            .first()
            .filter(|_| runs.is_empty() && snapshot.is_none())
        {
            return Err(OfflineError::NoLog(dir.clone()));
        }
        Ok(DamagedLog {
            env: env.clone(),
            sources,
            runs,
            snapshot,
            _locks: locks,
        })
    }

    /// Returns the owner of the first directory that has an intact `node.id`.
    pub fn identity(&self) -> Option<&Identity> {
        self.sources
            .iter()
            .find_map(|source| source.identity.as_ref())
    }

    /// Returns the highest format level that the directories may contain.
    pub fn level(&self) -> Level {
        self.sources
            .iter()
            .map(Source::level)
            .max()
            .unwrap_or_default()
    }

    /// Returns the log id, if any intact file has it.
    pub fn id(&self) -> Option<Stamp> {
        self.sources.iter().find_map(|source| source.history().log)
    }

    /// Iterates over the directories.
    pub fn dirs(&self) -> impl Iterator<Item = &Path> {
        self.sources.iter().map(|source| source.dir.as_path())
    }

    /// Returns the newest intact snapshot. The log starts after it, or else at index 0.
    pub fn snapshot(&self) -> Option<&Checkpoint> {
        self.snapshot.as_ref()
    }

    /// Returns the last entry that is known to have existed. Later entries can be lost without
    /// trace.
    pub fn last_known(&self) -> Option<EntryId> {
        self.sources
            .iter()
            .filter_map(|source| source.last.max(source.committed))
            .max()
    }

    /// Returns whether a node has created a segment after the last intact entry.
    pub fn lacks_newest_segment(&self) -> bool {
        let created = self
            .sources
            .iter()
            .filter_map(|source| source.newest_segment);
        let last = self.runs.last().map(|run| run.segment);
        created.max() > last.or(self.snapshot().map(|snapshot| snapshot.mark.end))
    }

    /// Returns the positions from the first to the last intact entry.
    pub fn positions(&self) -> Range<Position> {
        let start = self.runs.first().map_or(0, |run| run.position);
        start
            ..self
                .runs
                .last()
                .map_or(0, |run| run.positions().end)
                .max(start)
    }

    /// Checks that the node `config` may replace the group of this log. `old_peers` has further
    /// addresses to check, and is `None` unless the operator has chosen them.
    ///
    /// # Errors
    ///
    /// Fails if the log is of another group or of an unreadable format level, if an old member is
    /// running with data, or if `old_peers` is needed.
    pub async fn check_replaceable(
        &self,
        config: &RaftConfig,
        old_peers: Option<&[String]>,
    ) -> Result<(), OfflineError> {
        let mut old = BTreeSet::new();
        for source in &self.sources {
            OpenError::check_level(&source.dir, source.level(), config.level_max)?;
            if let Some(owner) = &source.identity
                && source.group != group_tag(&config.group)
            {
                return Err(OfflineError::OtherGroup {
                    dir: source.dir.clone(),
                    found: base_name(&owner.group).to_string(),
                    configured: config.group.clone(),
                });
            }
            if old_peers.is_none() && has(&*self.env.files, &source.dir, FENCED)? {
                return Err(OfflineError::Fenced(source.dir.clone()));
            }
            old.extend(recorded_voters(&*self.env.files, &source.dir));
        }
        let recorded = old.len();
        for source in &self.sources {
            // Without an intact membership, only the configuration shows that there was a group.
            let members = source.members.clone().unwrap_or_else(|| members_of(config));
            if old_peers.is_none() && lacks_voters(&members, recorded) {
                return Err(OfflineError::UnknownVoters(source.dir.clone()));
            }
            old.extend(addresses_in(&members));
        }
        old.extend(old_peers.unwrap_or_default().iter().cloned());
        let ours = self.last_known().unwrap_or_default();
        check_peers(config, &self.env, old, ours).await
    }

    /// Calls `visit` with each intact entry after the snapshot, in log order. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if `visit` fails, or if an entry was damaged after [`DamagedLog::open`].
    pub fn read<E: From<OfflineError>>(
        &self,
        mut visit: impl FnMut(IntactEntry) -> Result<(), E>,
    ) -> Result<(), E> {
        let covered = self.snapshot().map(|snapshot| snapshot.mark.id.index);
        for run in &self.runs {
            let (source, Range { start, end }) = (&self.sources[run.source], run.positions());
            let (path, offset) = (source.path(run.segment), HEADER_BYTES + start - run.segment);
            let bytes = read_leniently(&*self.env.files, &path, offset..offset + end - start)?;
            let mut position = start;
            while position < end {
                let record = source.entry_at(&bytes, start, (position - start) as usize);
                let record = record.map_err(|_| OfflineError::Unstable(path.clone()))?;
                position = record.end();
                if Some(record.id.index) > covered {
                    let is_membership = record.kind == Kind::Membership;
                    let members = is_membership.then(|| decode_members(&record.payload));
                    visit(IntactEntry {
                        id: record.id,
                        prev_term: record.prev_term,
                        segment: run.segment,
                        position: record.position,
                        payload_position: record.position + FRAME_BYTES as u64,
                        level: members.flatten().map(|members| members.level()),
                        is_doubtful: record.id.index >= run.certain_before,
                        payload: match record.kind {
                            Kind::Normal => record.payload.into(),
                            _ => Bytes::new(),
                        },
                    })?;
                }
            }
        }
        Ok(())
    }
}

/// Calls `visit` with each intact normal entry in `dir`, in log order, and continues after damage.
/// Takes no lock. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the directory has no log or another format, or if this process may not read it.
pub fn read_intact(
    files: &dyn Files,
    dir: &Path,
    visit: &mut dyn FnMut(&Inspected<'_>),
) -> Result<(), OfflineError> {
    let mut source = Source::open(files, dir, "")?;
    for segment in source.segments.clone() {
        let path = &source.path(segment);
        source.scan(files, segment, &mut |record| {
            if record.kind == Kind::Normal {
                visit(&Inspected {
                    path,
                    offset: HEADER_BYTES + record.position - segment,
                    position: record.position,
                    id: record.id,
                    kind: "normal",
                    payload: record.payload.clone().into(),
                });
            }
        })?;
    }
    Ok(())
}

/// Collects the runs of all directories. An entry is certain if it is committed, or if its
/// directory has reached the latest term, and therefore holds a prefix of the last leader's log.
fn take_runs(sources: &mut [Source]) -> Vec<Run> {
    let term = |source: &Source| source.last.map(|last| last.term);
    let latest = sources.iter().filter_map(term).max();
    let mut all = Vec::new();
    for (number, source) in sources.iter_mut().enumerate() {
        let certain_before = match term(source) == latest {
            true => u64::MAX,
            false => source.committed.map_or(0, |id| id.index + 1),
        };
        all.extend(source.runs.drain(..).map(|run| Run {
            source: number,
            certain_before,
            ..run
        }));
    }
    all
}
