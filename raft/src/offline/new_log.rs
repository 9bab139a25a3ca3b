//! Offline creation of a log from the caller's payloads, for an import or a salvage.
//!
//! The log starts a new generation, as a recovered log does, so empty nodes resync from it and
//! cannot elect each other. Until [`NewLog::finish`], the directory has the marker `unrecovered`
//! and no `node.id`. Neither a node nor a recovery accepts such a directory.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorumlog_runtime::env::{Env, Files};
use tokio::sync::oneshot;

use super::backup::is_vacant;
use super::contents;
use super::error::{OfflineError, at};
use super::log_options;
use super::recovery::{FOUNDER_TEXT, members_of};
use crate::group::RaftConfig;
use crate::log::format::codec::{FRAME_BYTES, Kind, encode_members};
use crate::log::format::generation::next_name;
use crate::log::format::names::{FOUNDER, LOCK, LOG, NODE_ID, UNRECOVERED};
use crate::log::format::{identity, resync_marker};
use crate::log::{FlushMode, Identity, Log, LogReader, NewEntry, Options, Vote};
use crate::types::{AppliedMark, Committed, EntryId, Level, Stamp, Terms};

const UNFINISHED_TEXT: &str = "This is an unfinished import or salvage. Repeat that command.\n";
/// The term of all payloads. The membership has term 0, as in a bootstrapped group.
const TERM: u64 = 1;
/// The most payload bytes that wait for the log writer.
const QUEUED_BYTES_MAX: usize = 24 << 20;

/// A log that is being written. It holds the lock of the data directory.
pub struct NewLog {
    log: Log,
    config: RaftConfig,
    env: Env,
    mark: AppliedMark,
    /// The length and the result of each append that may not be written yet, oldest first.
    queued: VecDeque<(usize, oneshot::Receiver<io::Result<()>>)>,
    queued_bytes: usize,
}

impl NewLog {
    /// Checks that `dir` is missing or empty, or holds an unfinished log. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns [`OfflineError::NotEmpty`] if the directory has any other content.
    pub fn check_vacant(files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
        let is_unfinished = || {
            let (marker, mut text) = (files.open(&dir.join(UNRECOVERED), false), BytesMut::new());
            let read = marker.and_then(|file| file.read_at(&mut text, UNFINISHED_TEXT.len(), 0));
            read.is_ok() && text == UNFINISHED_TEXT
        };
        if !files.exists(dir).map_err(at(dir))? || is_vacant(files, dir)? || is_unfinished() {
            return Ok(());
        }
        Err(OfflineError::NotEmpty(dir.into()))
    }

    /// Starts a log whose voters are the peers of `config`. An unfinished log in the data directory
    /// is deleted. The log takes over the id of the log that it `replaces`, so that the nodes of
    /// that log stop when they meet the new generation. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the directory is in use or not [vacant](NewLog::check_vacant), or on an I/O error.
    pub async fn create(
        mut config: RaftConfig,
        replaces: Option<Stamp>,
        env: &Env,
    ) -> Result<NewLog, OfflineError> {
        let (files, dir) = (&*env.files, &config.dir.clone());
        let lock = contents::lock(files, dir)?;
        NewLog::check_vacant(files, dir)?;
        clear(files, dir, &[LOCK, LOG, UNRECOVERED, "lost+found"]).map_err(at(dir))?;
        if contents::has(files, dir, LOG)? {
            clear(files, &dir.join(LOG), &["lost+found"]).map_err(at(dir))?;
        }
        resync_marker::write(files, &dir.join(UNRECOVERED), UNFINISHED_TEXT)?;
        config.group = next_name(&config.group, env.clock.wall_ms());
        let options = Options {
            flush: FlushMode::Async {
                interval: Duration::from_secs(1),
            },
            ..log_options(&config, config.group.clone(), config.node)
        };
        // The log takes the lock itself. The marker keeps a node from starting in between.
        drop(lock);
        let log = Log::open(options, env)?;
        let mark = begin(&log, &config, files).await.map_err(at(dir))?;
        let mut new = NewLog {
            log,
            config,
            env: env.clone(),
            mark,
            queued: VecDeque::new(),
            queued_bytes: 0,
        };
        if replaces.is_some() {
            new.mark.terms.record(TERM, 1, replaces);
            new.append_kind(Kind::Blank, Stamp::encode(replaces))
                .await?;
        }
        Ok(new)
    }

    /// Returns a handle that reads the entries appended so far.
    pub fn reader(&self) -> LogReader {
        self.log.reader()
    }

    /// Appends an entry, and returns it as a state machine must receive it. Waits while the log
    /// writer is behind.
    ///
    /// # Errors
    ///
    /// Fails if this entry or an earlier entry cannot be written.
    pub async fn append(&mut self, payload: Bytes) -> Result<Committed, OfflineError> {
        self.append_kind(Kind::Normal, payload).await
    }

    /// Sets the format level of the next membership. [`NewLog::begin_segment`] must follow.
    pub fn set_level(&mut self, level: Level) {
        self.mark.members.set_level(level);
    }

    /// Starts a segment by repeating the membership. Returns the entry without its payload.
    ///
    /// # Errors
    ///
    /// See [`NewLog::append`].
    pub async fn begin_segment(&mut self) -> Result<Committed, OfflineError> {
        let index = self.mark.id.index + 1;
        self.mark.members_id = Some(EntryId { term: TERM, index });
        let members = encode_members(&self.mark.members);
        let mut entry = self.append_kind(Kind::Membership, members).await?;
        entry.payload.clear();
        Ok(entry)
    }

    async fn append_kind(&mut self, kind: Kind, payload: Bytes) -> Result<Committed, OfflineError> {
        let failed = at(&self.config.dir);
        while self.queued_bytes > QUEUED_BYTES_MAX
            && let Some((bytes, written)) = self.queued.pop_front()
        {
            self.queued_bytes -= bytes;
            let written = written.await.map_err(io::Error::other);
            written.flatten().map_err(&failed)?;
        }
        let (position, index) = (self.mark.end, self.mark.id.index + 1);
        let id = EntryId { term: TERM, index };
        let entry = NewEntry {
            kind,
            id,
            payload: payload.clone().into(),
        };
        let (sender, written) = oneshot::channel();
        // Without a receiver, the barrier or the close reports a failure of the log.
        let done = Box::new(move |result| drop(sender.send(result)));
        self.log.append(vec![entry], done).map_err(&failed)?;
        self.queued.push_back((payload.len(), written));
        self.queued_bytes += payload.len();
        (self.mark.id, self.mark.end) = (id, self.log.end_position());
        self.mark.terms.record(TERM, index, None);
        Ok(Committed {
            id,
            segment: self.log.segment_of(position).unwrap_or_default(),
            payload_position: position + FRAME_BYTES as u64,
            payload,
            mark: self.mark.clone(),
        })
    }

    /// Waits until all entries are in the segment files.
    ///
    /// # Errors
    ///
    /// Fails if an entry cannot be written.
    pub async fn flush(&self) -> Result<(), OfflineError> {
        self.log.barrier().await.map_err(at(&self.config.dir))
    }

    /// Makes the log durable, and then lets a node start with it. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. No node can then start with the directory.
    pub async fn finish(self) -> Result<(), OfflineError> {
        let (files, dir) = (&*self.env.files, &self.config.dir);
        self.log.set_committed(Some(self.mark.id));
        self.log.mark_resynced().await.map_err(at(dir))?;
        self.log.close().await.map_err(at(dir))?;
        let _lock = contents::lock(files, dir)?;
        if self.config.peers.len() > 1 {
            resync_marker::write(files, &dir.join(FOUNDER), FOUNDER_TEXT)?;
        }
        let identity = Identity {
            group: self.config.group.clone(),
            node: self.config.node,
            level: self.mark.level(),
            is_witness: false,
        };
        identity::write(files, &dir.join(NODE_ID), &identity)?;
        resync_marker::remove(files, &dir.join(UNRECOVERED)).map_err(at(dir))
    }
}

/// Saves the vote, removes the identity that opening the log has created, and appends the
/// membership.
async fn begin(log: &Log, config: &RaftConfig, files: &dyn Files) -> io::Result<AppliedMark> {
    let vote = Vote {
        term: TERM,
        voted_for: config.node,
        committed: false,
    };
    log.save_vote(vote).await?;
    resync_marker::remove(files, &config.dir.join(NODE_ID))?;
    let (id, members) = (EntryId::default(), members_of(config));
    let entry = NewEntry {
        kind: Kind::Membership,
        id,
        payload: encode_members(&members).into(),
    };
    log.append(vec![entry], Box::new(|_| {}))?;
    let mut terms = Terms::default();
    terms.record(id.term, id.index, None);
    Ok(AppliedMark {
        terms,
        id,
        end: log.end_position(),
        members_id: Some(id),
        members,
    })
}

/// Removes the files in `dir` and in its subdirectories, except the names in `kept`. The identity
/// is removed first, so that a crash cannot leave it beside a part of its log.
fn clear(files: &dyn Files, dir: &Path, kept: &[&str]) -> io::Result<()> {
    let mut names = files.list(dir)?;
    names.retain(|name| !kept.contains(&name.as_str()));
    names.sort_by_key(|name| name != NODE_ID);
    for path in names.iter().map(|name| dir.join(name)) {
        match files.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => clear(files, &path, &[])?,
            removed => removed?,
        }
        files.sync_dir(dir)?;
    }
    Ok(())
}
