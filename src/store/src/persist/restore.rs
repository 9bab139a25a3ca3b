//! Restores the state from the newest usable checkpoint. No index is read, so the startup time does
//! not depend on the length of the log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorumlog_raft::Position;
use quorumlog_runtime::env::Files;

use super::checkpoint;
use super::files::keep_only;
use super::log_bytes::LogBytes;
use crate::error::Unsupported;
use crate::index::index_file;
use crate::index::sealed::Sealed;
use crate::state::State;

/// Removes stale files and returns the state from which replay continues. `dir` is the checkpoint
/// directory.
pub(crate) fn restore(files: &dyn Files, log: &dyn LogBytes, dir: &Path) -> io::Result<State> {
    files.create_dir_all(dir)?;
    let (first, segments) = (log.first_position(), log.segments());
    let active = segments.last().map_or(first, |segment| segment.0);
    // Later files belong to a truncated part of the log, whose positions will be reused.
    // A checkpoint proves that the entry after it is committed, so it must not outlive that entry.
    let last_used = segments.iter().rfind(|(first, end)| first < end);
    let last_used = last_used.map_or(first, |segment| segment.0);
    checkpoint::retain(files, dir, first + 1..=last_used)?;
    keep_only(files, &log.dir(), index_file::SUFFIX, first..active)?;
    let mut state = newest_state(files, log, dir, active)?;
    checkpoint::check_level(state.level, log.level_max())?;
    let kept = state.metadata.trimmed + 1..=state.applied_end();
    let sealed = segments
        .into_iter()
        .filter(|(first, end)| first < end && kept.contains(end));
    state.sealed = Arc::new(
        sealed
            .map(|(first, end)| Arc::new(Sealed::new(first, end, None)))
            .collect(),
    );
    Ok(state)
}

/// Returns the state in the newest usable checkpoint at or before `end`. Falls back to the log's
/// snapshot, or to the empty state if the log was never purged.
pub(crate) fn newest_state(
    files: &dyn Files,
    log: &dyn LogBytes,
    dir: &Path,
    end: Position,
) -> io::Result<State> {
    let boundaries = log.segments().into_iter().map(|segment| segment.0).skip(1);
    for at in boundaries.rev().filter(|at| *at <= end) {
        match checkpoint::read(files, dir, at, || log.snapshot()).and_then(checkpoint::decode) {
            Ok(state) => return Ok(state),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) if Unsupported::of(&error).is_some() => return Err(error),
            Err(error) => {
                tracing::warn!("skipping the unusable checkpoint at position {at}: {error}")
            }
        }
    }
    match log.snapshot()? {
        Some(snapshot) => checkpoint::decode(snapshot),
        None if log.first_position() == 0 => Ok(State::default()),
        None => Err(io::Error::other(
            "the start of the log has been purged, and its snapshot is missing",
        )),
    }
}
