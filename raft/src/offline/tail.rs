//! The tail of a witness, which a recovery appends to the log of a data node.
//!
//! The tail is used only if its last entry is more recent than that of the data node, as in an
//! election. The data node must have the entry before the tail. By Log Matching, the result is then
//! the log that the witness would have replicated as the leader.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumlog_runtime::env::{DirLock, Env};
use tokio::time::timeout;

use super::contents::{self, CheckPayload, Contents, has};
use super::error::OfflineError;
use crate::group::{RaftConfig, peer_identity};
use crate::history;
use crate::log::format::codec::{Kind, decode_members};
use crate::log::format::header::{self, Header};
use crate::log::format::names::{LOCK, VOTE};
use crate::log::format::scan::{ScanStep, Scanner};
use crate::log::inspect::SegmentReport;
use crate::log::{Log, NewEntry, OpenError, Vote, beginning, supersedes};
use crate::peer::Link;
use crate::storage::entry::entry_id;
use crate::storage::new_entry;
use crate::types::{EntryId, Level, NodeId, UNKNOWN_CANDIDATE};

/// Timeout of the connection to a running witness, and of each request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The entries of a witness whose log is more recent than the recovered log.
pub(super) struct Tail {
    env: Env,
    source: Source,
    /// The entry before the tail, or `None` if the witness has deleted nothing.
    base: Option<EntryId>,
    pub last: EntryId,
}

enum Source {
    Directory {
        dir: PathBuf,
        segments: Vec<SegmentReport>,
        _lock: Option<Box<dyn DirLock>>,
    },
    Running(Box<Link>),
}

impl Tail {
    /// Verifies the directory of a stopped witness. Returns `None` unless its log is more recent
    /// than `own`, which is in `own_dir`.
    pub fn open(
        env: &Env,
        dir: &Path,
        own: &Contents,
        own_dir: &Path,
    ) -> Result<Option<Tail>, OfflineError> {
        let files = &*env.files;
        let owner = contents::owner(files, dir)?;
        if !owner.is_witness {
            return Err(OfflineError::NotAWitness(dir.into()));
        }
        // An interrupted recovery has appended the tail before it renamed the group.
        if supersedes(&own.identity.group, &owner.group) {
            return Ok(None);
        }
        let [ours, theirs] = [own_dir, dir].map(|dir| history::file::read(files, dir));
        if owner.group != own.identity.group || ours.fork_from(&theirs).is_some() {
            return Err(OfflineError::TwoHistories(own_dir.into(), dir.into()));
        }
        let lock = has(files, dir, LOCK)?.then(|| contents::lock(files, dir));
        let lock = lock.transpose()?;
        let found = contents::verify(files, dir, owner, VOTE, 0, &mut |_| Ok(()), &mut |_| {})?;
        let tail = Tail {
            env: env.clone(),
            source: Source::Directory {
                dir: dir.into(),
                segments: found.segments,
                _lock: lock,
            },
            base: found.purged,
            last: found.last,
        };
        Ok((tail.last > own.last).then_some(tail))
    }

    /// Connects to the running witness `node` at `address`, whose log ends with `last`.
    pub async fn connect(
        config: &RaftConfig,
        env: &Env,
        address: &str,
        node: NodeId,
        last: EntryId,
        own: &Contents,
        own_dir: &Path,
    ) -> Result<Tail, OfflineError> {
        // The handshake compares the histories.
        let mut us = peer_identity(config);
        us.node = own.identity.node;
        let saved = history::file::read(&*env.files, own_dir);
        us.history.update(|summary| *summary = saved);
        let link = Link::start(&us, node, address.to_string(), env.net.clone());
        let first = fetch(&link, None).await;
        let (base, _) = first.map_err(|source| OfflineError::TailUnreadable {
            witness: address.to_string(),
            source,
        })?;
        Ok(Tail {
            env: env.clone(),
            source: Source::Running(Box::new(link)),
            base,
            last,
        })
    }

    /// Passes the payloads that `own` lacks to `check`, and returns the last common entry.
    pub async fn verify(
        &self,
        own: &Contents,
        level_max: Level,
        check: CheckPayload<'_>,
    ) -> Result<EntryId, OfflineError> {
        let gap = || OfflineError::TailGap(self.name());
        if self.base.is_some_and(|base| !own.holds(base)) {
            return Err(gap());
        }
        let (mut after, mut common) = (self.base, self.base);
        while after != Some(self.last) {
            for entry in self.read(after).await.map_err(|why| self.failed(why))? {
                after = Some(entry.id);
                if let Some(level) = level_of(&entry) {
                    OpenError::check_level(Path::new(&self.name()), level, level_max)?;
                }
                if own.holds(entry.id) {
                    common = after;
                } else if entry.kind == Kind::Normal && !entry.payload.is_empty() {
                    check(&entry.payload).map_err(|why| self.failed(io::Error::other(why)))?;
                }
            }
        }
        common.ok_or_else(gap)
    }

    /// Appends the rest of the tail to `log`, which must end with the last common entry.
    pub async fn append_to(&self, log: &Log) -> io::Result<()> {
        // An entry of a later term than the vote would look like a lost vote.
        if log.vote().is_none_or(|vote| vote.term < self.last.term) {
            let vote = Vote {
                term: self.last.term,
                voted_for: UNKNOWN_CANDIDATE,
                committed: false,
            };
            log.save_vote(vote).await?;
        }
        while log.appended() != Some(self.last) {
            let entries = self.read(log.appended()).await;
            let entries = entries.map_err(|why| io::Error::other(self.failed(why)))?;
            let level = entries.iter().filter_map(level_of).max();
            log.require_level(level.unwrap_or_default()).await?;
            log.append(entries, Box::new(|_| {}))?;
            log.barrier().await?;
        }
        Ok(())
    }

    /// Returns the entries that follow `after`: at least one, and at most one segment.
    async fn read(&self, after: Option<EntryId>) -> io::Result<Vec<NewEntry>> {
        let (previous, mut entries) = match &self.source {
            Source::Running(link) => fetch(link, after).await?,
            Source::Directory { segments, .. } => {
                let next = segments.iter().find(|segment| segment.last > after);
                let entries = next.map(|segment| self.scan(segment)).transpose()?;
                (after, entries.unwrap_or_default())
            }
        };
        entries.retain(|entry| after < Some(entry.id) && entry.id <= self.last);
        if previous != after || entries.is_empty() {
            return Err(io::Error::other("its log has changed"));
        }
        Ok(entries)
    }

    fn scan(&self, segment: &SegmentReport) -> io::Result<Vec<NewEntry>> {
        let damaged = || io::Error::other(format!("{} is damaged", segment.path.display()));
        let file = self.env.files.open_read_only(&segment.path)?;
        let header = Header::decode(&header::read_block(file.as_ref())?).map_err(|_| damaged())?;
        let start = beginning(&header);
        let mut scanner = Scanner::new(file, header.group, header.first, segment.end, start);
        let mut entries = Vec::new();
        loop {
            match scanner.step()? {
                ScanStep::Entry(record) => entries.push(NewEntry {
                    kind: record.kind,
                    id: record.id,
                    payload: record.payload,
                }),
                ScanStep::End => return Ok(entries),
                ScanStep::Bad(_) => return Err(damaged()),
            }
        }
    }

    fn name(&self) -> String {
        match &self.source {
            Source::Directory { dir, .. } => dir.display().to_string(),
            Source::Running(link) => link.address(),
        }
    }

    fn failed(&self, source: io::Error) -> OfflineError {
        let witness = self.name();
        OfflineError::TailUnreadable { witness, source }
    }
}

/// Returns the format level that a membership entry sets.
fn level_of(entry: &NewEntry) -> Option<Level> {
    let members = (entry.kind == Kind::Membership).then(|| decode_members(&entry.payload));
    Some(members??.level())
}

/// Returns the peer's entry at the index of `after`, or else its last deleted entry, and a batch of
/// the entries that follow `after`.
async fn fetch(
    link: &Link,
    after: Option<EntryId>,
) -> io::Result<(Option<EntryId>, Vec<NewEntry>)> {
    let request = || async move {
        let _ = timeout(TIMEOUT, link.connected()).await;
        let response = timeout(TIMEOUT, link.entries(after.map(|id| id.index), true)).await?;
        response.map_err(io::Error::other)
    };
    // The connection can have ended while the operator confirmed the recovery.
    let batch = match request().await {
        Ok(batch) => batch,
        Err(_) => request().await?,
    };
    let entries = batch.entries.into_iter().map(new_entry).collect();
    Ok((batch.prev_log_id.as_ref().map(entry_id), entries))
}
