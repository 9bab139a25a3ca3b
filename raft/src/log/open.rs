//! Opening a data directory: takes the lock, checks the identity, and runs log recovery.
//!
//! The checks that can reject a directory run before any live entry is modified.
//!
//! `node.id` also records the format level. That level rises before the directory receives data of
//! the level, and never falls. An older program therefore rejects the directory without a change.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quorumlog_runtime::env::{DirLock, Env, Files, WriterMode};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;

use super::Log;
use super::error::OpenError;
use super::format::codec::group_tag;
use super::format::header::HEADER_BYTES;
use super::format::identity::{self, Identity};
use super::format::names::{FOUNDER, LOCK, LOG, NODE_ID, PURGED, RESYNC_MARKER, VOTE};
use super::format::purged::{Purged, PurgedFile};
use super::format::vote::{Vote, VoteFile};
use super::format::{resync_marker, segment};
use super::options::{MAX_SEGMENT, Options};
use super::recovery::segments::{Segments, drop_purged, find};
use super::repair::{gaps, replacement};
use super::shared::Shared;
use super::shared::cache::Cache;
use super::shared::open_files::OpenFiles;
use super::shared::queue::Queue;
use super::shared::state::State;
use super::writer::{Start, Writer, run};
use crate::types::Level;

/// The bytes that a start leaves free even without a reserve. A purge writes the snapshot and the
/// watermark before it frees anything. A larger snapshot uses [`Log::release_preallocation`].
const PURGE_BYTES: u64 = 1 << 20;

impl Log {
    /// Opens or initializes the data directory, recovers the log and starts the writer.
    ///
    /// Blocks on disk I/O. In `WriterMode::Task` it must be called within a runtime.
    pub fn open(mut options: Options, env: &Env) -> Result<Log, OpenError> {
        options.segment_bytes = options.segment_bytes.clamp(1, MAX_SEGMENT);
        let files = env.files.as_ref();
        let log_dir = options.dir.join(LOG);
        let io = |source| OpenError::io(&log_dir, source);
        identity::check_readable(files, &options.dir, options.level_max)?;
        files.create_dir_all(&log_dir).map_err(io)?;
        let lock = take_lock(files, &options.dir)?;
        sync_names(files, &options.dir, &log_dir)?;
        let stored = identity::read(files, &options.dir.join(NODE_ID))?;
        let level = stored.map_or(Level::FIRST, |stored| stored.level);
        // The previous owner of the lock may have raised the level since the first check.
        OpenError::check_level(&options.dir, level, options.level_max)?;
        let (state, start) = recover(files, env.writer, &options, lock)?;
        let needs_resync = resync_marker::exists(files, &options.dir.join(RESYNC_MARKER))?;
        let is_founder = resync_marker::exists(files, &options.dir.join(FOUNDER))?;
        // Only a writer thread preallocates.
        let is_sparse = env.writer == WriterMode::Thread && !has_room_for_segment(files, &options);
        if is_sparse
            && let Some((active, ..)) = &start.active
            && purge_needs_active_segment(files, &options)
        {
            segment::make_sparse(files, active, start.end).map_err(io)?;
        }
        let shared = Arc::new(Shared {
            has_sparse_segments: is_sparse.into(),
            identity: Mutex::new(owner(&options, level)),
            identity_file: Mutex::new(()),
            is_founder: AtomicBool::new(is_founder),
            options,
            log_dir: log_dir.clone(),
            group: state.group,
            files: env.files.clone(),
            writer: env.writer,
            state: Mutex::new(state),
            queue: Queue::default(),
            snapshots: Default::default(),
            needs_resync: AtomicBool::new(needs_resync),
            next_segment_missing: AtomicBool::new(false),
            damaged_segments: Default::default(),
            deletions: Arc::default(),
            freed: Arc::default(),
            timeline: Default::default(),
            fatal: watch::Sender::default(),
        });
        let writer = Writer::new(shared.clone(), start).map_err(io)?;
        run::start(&shared, writer, env.clock.clone()).map_err(io)?;
        Ok(Log::of(shared))
    }

    /// Returns whether [`Log::open`] has removed invalid data after the last entry.
    pub(crate) fn has_truncated_tail(&self) -> bool {
        self.shared.state.lock().has_truncated_tail
    }

    /// Returns the highest format level that this node reads.
    pub fn level_max(&self) -> Level {
        self.shared.options.level_max
    }

    /// Returns the format level that `node.id` records.
    pub fn level_required(&self) -> Level {
        self.shared.identity.lock().level
    }

    /// Fails, and reports a fatal error, if this node cannot read `level`.
    pub fn check_level(&self, level: Level) -> io::Result<()> {
        let checked = OpenError::check_level(&self.shared.options.dir, level, self.level_max());
        checked.map_err(|error| {
            self.shared.fatal.send_replace(Some(error.to_string()));
            io::Error::other(error)
        })
    }

    /// Durably records that the directory may contain data of `level`. Fails like
    /// [`Log::check_level`], or on an I/O error.
    pub async fn require_level(&self, level: Level) -> io::Result<()> {
        self.check_level(level)?;
        if level <= self.level_required() {
            return Ok(());
        }
        self.change_identity(move |own| own.level = own.level.max(level))
            .await
    }

    /// Durably changes `node.id`.
    pub(super) async fn change_identity(
        &self,
        change: impl FnOnce(&mut Identity) + Send + 'static,
    ) -> io::Result<()> {
        let shared = self.shared.clone();
        self.blocking(move || {
            let _writing = shared.identity_file.lock();
            let mut own = shared.identity.lock().clone();
            change(&mut own);
            let path = shared.options.dir.join(NODE_ID);
            identity::write(&*shared.files, &path, &own).map_err(io::Error::other)?;
            *shared.identity.lock() = own;
            Ok(())
        })
        .await
    }
}

/// Returns whether the next segment can be preallocated above the reserve.
fn has_room_for_segment(files: &dyn Files, options: &Options) -> bool {
    let dir = options.dir.join(LOG);
    let prepared = files.open_read_only(&dir.join(segment::PREPARED));
    // The length of a sparse file overstates its space, so the file is freed first.
    if prepared.is_ok() {
        let file = files.open(&dir.join(segment::PREPARED), true);
        // The preallocation repeats this step, and reports its error.
        let _ = file.and_then(|file| file.set_len(0));
    }
    let free = files.free_bytes(&dir).unwrap_or(u64::MAX);
    free.saturating_sub(options.reserve.max(PURGE_BYTES)) >= HEADER_BYTES + options.segment_bytes
}

/// Returns whether only the unused part of the active segment can provide the space for a purge.
fn purge_needs_active_segment(files: &dyn Files, options: &Options) -> bool {
    let free = files.free_bytes(&options.dir.join(LOG));
    // A larger reserve may forbid the deletion, and another program could then take the space.
    options.reserve < PURGE_BYTES && free.is_ok_and(|free| free < PURGE_BYTES)
}

/// Recovers the files of a locked directory, and returns the states of the log and of its writer.
fn recover(
    files: &dyn Files,
    mode: WriterMode,
    options: &Options,
    lock: Box<dyn DirLock>,
) -> Result<(State, Start), OpenError> {
    let log_dir = options.dir.join(LOG);
    let (mut vote_file, vote) = claim(files, options)?;
    let purged_path = options.dir.join(PURGED);
    let group = group_tag(&options.group);
    let io = |source| OpenError::io(&log_dir, source);
    let vote_io = |source| OpenError::io(&options.dir.join(VOTE), source);
    replacement::discard(files, &log_dir).map_err(io)?;
    let (mut purged_file, purged, found) = loop {
        let (purged_file, purged) = PurgedFile::open(files, &purged_path)?;
        match find(files, mode, &log_dir, group, (purged, vote_file.newest())) {
            Err(_) if gaps::skip_if_covered(files, &options.dir, group).map_err(io)? => {}
            found => break (purged_file, purged, found?),
        }
    };
    vote_file.renew().map_err(vote_io)?;
    purged_file
        .renew(purged)
        .map_err(|source| OpenError::io(&purged_path, source))?;
    let segments = drop_purged(files, &log_dir, found, purged, &mut vote_file)?;
    // Record a segment that was created just before a crash.
    if let Some(last) = segments.all.last() {
        vote_file
            .save_newest(Some(last.header.first))
            .map_err(vote_io)?;
    }
    let state = initial_state(options, &log_dir, group, &segments, purged, vote);
    let start = Start {
        vote: vote_file,
        purged: purged_file,
        active: segments
            .all
            .last()
            .map(|last| (last.clone(), segments.mark.0, segments.mark.1)),
        last: state.last,
        end: state.end,
        lock,
    };
    Ok((state, start))
}

/// Fsyncs the directories. The previous process may have crashed between a rename and the directory
/// fsync, and no acknowledgement may depend on a directory entry that a power loss can undo.
fn sync_names(files: &dyn Files, dir: &Path, log_dir: &Path) -> Result<(), OpenError> {
    for dir in [Some(log_dir), Some(dir), dir.parent()]
        .into_iter()
        .flatten()
    {
        let io = |source| OpenError::io(dir, source);
        if !dir.as_os_str().is_empty() {
            files.sync_dir(dir).map_err(io)?;
        }
    }
    Ok(())
}

fn take_lock(files: &dyn Files, dir: &Path) -> Result<Box<dyn DirLock>, OpenError> {
    let path = if sabotage::on(Sabotage::LockNotTaken) {
        // Fault injection: every process locks a different file.
        dir.join(format!("{LOCK}.{}", std::process::id()))
    } else {
        dir.join(LOCK)
    };
    files.lock(&path).map_err(|source| {
        if source.kind() == io::ErrorKind::WouldBlock {
            OpenError::Locked {
                path: dir.to_path_buf(),
            }
        } else {
            OpenError::io(&path, source)
        }
    })
}

/// Returns whether nothing in the data directory `dir` depends on a node id: the directory has no
/// identity, or it has no log and has never voted.
pub fn is_blank(files: &dyn Files, dir: &Path) -> bool {
    let has_no_log = || segment::list(files, &dir.join(LOG)).is_ok_and(|all| all.is_empty());
    matches!(files.exists(&dir.join(NODE_ID)), Ok(false))
        || (has_no_log() && matches!(VoteFile::open(files, &dir.join(VOTE)), Ok((_, None))))
}

/// Removes the identity of the data directory `dir` if it [`is_blank`], so that it can be opened
/// under another node id.
///
/// # Errors
///
/// Fails if another process has the directory open, or if the file cannot be removed.
pub fn forget_identity(files: &dyn Files, dir: &Path) -> Result<(), OpenError> {
    let path = dir.join(NODE_ID);
    let io = |source| OpenError::io(&path, source);
    if !files.exists(&path).map_err(io)? {
        return Ok(());
    }
    let _lock = take_lock(files, dir)?;
    if is_blank(files, dir) {
        files.remove(&path).map_err(io)?;
    }
    Ok(())
}

/// Checks that the directory belongs to this node, or initializes it if it has no log and no vote.
fn claim(files: &dyn Files, options: &Options) -> Result<(VoteFile, Option<Vote>), OpenError> {
    let path = options.dir.join(NODE_ID);
    let vote_path = options.dir.join(VOTE);
    let stored = identity::read(files, &path)?;
    let level = stored.as_ref().map_or(Level::FIRST, |stored| stored.level);
    let own = owner(options, level);
    let foreign = |found: String| OpenError::Foreign {
        path: options.dir.clone(),
        found,
        expected: own.to_string(),
    };
    match stored {
        // A node must never use the vote and the log of another node.
        Some(found) if found == own || sabotage::on(Sabotage::ForeignDirectory) => {
            return VoteFile::open(files, &vote_path);
        }
        Some(found) if found.group == own.group && found.node == own.node => {
            return Err(OpenError::Role {
                path: options.dir.clone(),
                is_witness: found.is_witness,
            });
        }
        Some(found) => return Err(foreign(found.to_string())),
        None => {}
    }
    // No identity file: this is a first start, possibly interrupted earlier, or the file was lost.
    let log_dir = options.dir.join(LOG);
    let all = segment::list(files, &log_dir).map_err(|source| OpenError::io(&log_dir, source))?;
    if !all.is_empty() || matches!(VoteFile::open(files, &vote_path), Ok((_, Some(_)))) {
        return Err(OpenError::IdentityLost(path));
    }
    resync_marker::create(files, &options.dir.join(RESYNC_MARKER))?;
    let file = VoteFile::create(files, &vote_path)?;
    files
        .sync_dir(&options.dir)
        .map_err(|source| OpenError::io(&options.dir, source))?;
    identity::write(files, &path, &own)?;
    Ok((file, None))
}

fn initial_state(
    options: &Options,
    log_dir: &Path,
    group: u32,
    segments: &Segments,
    purged: Option<Purged>,
    vote: Option<Vote>,
) -> State {
    let active = segments.active.clone();
    let purged_id = purged.map(|purged| purged.id);
    let last = match (&active, segments.all.last()) {
        (Some(table), Some(segment)) => table.last().or(segment.header.prev),
        _ => purged_id,
    };
    let end = active
        .as_ref()
        .map_or(purged.map_or(0, |purged| purged.end), |table| table.end);
    let committed = segments.mark.1.committed.filter(|_| active.is_some());
    State {
        dir: log_dir.to_path_buf(),
        group,
        segment_bytes: options.segment_bytes,
        trim_position: options.trim_position,
        cache_bytes: options.cache_bytes as u64,
        segments: segments.all.clone(),
        active,
        cache: Cache::default(),
        end,
        last,
        purged,
        written: end,
        durable: last,
        durable_end: end,
        vote,
        committed,
        generation: 0,
        failed: None,
        tables: VecDeque::new(),
        open_files: OpenFiles::default(),
        has_truncated_tail: segments.has_truncated_tail,
    }
}

/// Returns the identity that the directory must have.
fn owner(options: &Options, level: Level) -> Identity {
    Identity {
        group: options.group.clone(),
        node: options.node,
        is_witness: options.is_witness,
        level,
    }
}
