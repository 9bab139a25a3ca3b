//! Checkpoint files: the state at the end of a segment, in `<dir>/checkpoint/<end position>.ckpt`.
//!
//! Every sealed segment has a checkpoint. A restart therefore replays only the active segment, a
//! lost index is rebuilt from one segment, and the log can be purged up to any segment boundary. A
//! checkpoint does not contain the positions of messages.
//!
//! The file omits the deduplication keys, which are in [key files](super::dedup_keys). A
//! [`Checkpoint`] in memory is complete, so that it can become the log's snapshot.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeBounds};
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes};
use quorumlog_raft::{AppliedMark, Checkpoint, Level, Position};
use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::Files;
use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

use super::dedup_keys;
use super::files::{Fields, keep_only, read_file};
use super::sections::{self, Sections, damaged};
use crate::error::Unsupported;
use crate::format::command::TopicConfig;
use crate::state::dedup::{EncodedSlot, Window, WindowBounds, position_of};
use crate::state::offset_groups::OffsetGroups;
use crate::state::queue::Queue;
use crate::state::{State, Topic};

pub(crate) const SUFFIX: &str = ".ckpt";
const MAGIC: [u8; 8] = *b"QLSTATE\n";
const UNRELEASED_MAGIC: [u8; 8] = *b"QLCHECK\n";

#[derive(Serialize, Deserialize)]
struct TopicRow<'a> {
    config: Cow<'a, TopicConfig>,
    incarnation: u64,
    queues: Cow<'a, BTreeMap<i32, Queue>>,
}

pub(crate) fn path(dir: &Path, end: Position) -> PathBuf {
    dir.join(format!("{end:020}{SUFFIX}"))
}

/// Removes the checkpoints and key files at positions outside `kept`, and unfinished files.
pub(crate) fn retain(
    files: &dyn Files,
    dir: &Path,
    kept: impl RangeBounds<Position> + Clone,
) -> io::Result<()> {
    keep_only(files, dir, SUFFIX, kept.clone())?;
    keep_only(files, dir, dedup_keys::SUFFIX, kept)
}

fn put_tables(bytes: &mut Vec<u8>, state: &State) {
    let sorted = state.topics.sorted();
    let topics = sorted.iter().map(|topic| TopicRow {
        config: Cow::Borrowed(&topic.config),
        incarnation: topic.incarnation,
        queues: Cow::Borrowed(&topic.queues),
    });
    sections::put(bytes, sections::TOPICS, &topics.collect::<Vec<_>>());
    sections::put_metadata(bytes, &state.metadata, state.level);
    if state.level >= Level::SECOND {
        let queues = sorted.iter().flat_map(|topic| topic.queues.values());
        let totals: Vec<_> = queues.map(|queue| &queue.bytes).collect();
        sections::put(bytes, sections::QUEUE_BYTES, &totals);
    }
}

/// Returns the CRC32C of the metadata and the queues. It omits the large deduplication window, in
/// which a difference matters only once it changes a queue.
pub(crate) fn digest(state: &State) -> u32 {
    let mut bytes = Vec::new();
    put_tables(&mut bytes, state);
    crc32c(&bytes)
}

/// Encodes the checkpoint file of `state`, at the format level of that state.
pub(crate) fn encode(state: &State) -> Bytes {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u16_le(state.level.0);
    let bounds = if sabotage::on(Sabotage::WindowNotKept) {
        // Fault injection: loses the deduplication window, so a retry after a restart is stored
        // twice.
        WindowBounds::default()
    } else {
        state.window.bounds()
    };
    sections::put(&mut bytes, sections::MARK, &state.mark);
    sections::put(&mut bytes, sections::WINDOW, &bounds);
    put_tables(&mut bytes, state);
    bytes.put_u16_le(sections::END);
    bytes.put_u32_le(crc32c(&bytes));
    bytes.into()
}

/// Adds the window's keys to a valid checkpoint file.
pub(crate) fn with_keys(file: &[u8], slots: &[EncodedSlot]) -> Bytes {
    let mut bytes = [&file[..file.len() - size_of::<u32>()], slots.as_flattened()].concat();
    bytes.put_u32_le(crc32c(&bytes));
    bytes.into()
}

/// Reads and verifies the checkpoint at position `end`, with its keys. The keys of purged segments
/// come from the log's `snapshot`.
pub(crate) fn read(
    files: &dyn Files,
    dir: &Path,
    end: Position,
    snapshot: impl FnOnce() -> io::Result<Option<Checkpoint>>,
) -> io::Result<Checkpoint> {
    let file = verify(read_file(files, &path(dir, end))?.freeze(), end)?;
    let bounds: WindowBounds = split(&file.bytes)?.take(sections::WINDOW)?;
    if bounds.keys == 0 {
        return Ok(file);
    }
    let mut slots = dedup_keys::read(files, dir, bounds.oldest, end)?;
    let missing = bounds.oldest..slots.first().map_or(end, position_of);
    if !missing.is_empty()
        && let Some(snapshot) = snapshot()?
    {
        let purged = split(&snapshot.bytes)?.keys;
        let purged = purged.as_chunks().0.iter().copied();
        slots.splice(
            ..0,
            purged.filter(|slot| missing.contains(&position_of(slot))),
        );
    }
    if slots.len() != bounds.keys {
        return Err(damaged(
            "a file of deduplication keys is missing or damaged",
        ));
    }
    let bytes = with_keys(&file.bytes, &slots);
    Ok(Checkpoint { bytes, ..file })
}

/// Verifies that `bytes` are the checkpoint at position `end`.
pub(crate) fn verify(bytes: Bytes, end: Position) -> io::Result<Checkpoint> {
    let mark: Option<_> = split(&bytes)?.take(sections::MARK)?;
    let found = mark.map(|mark| Checkpoint { mark, bytes });
    found
        .filter(|found| found.mark.end == end)
        .ok_or_else(|| damaged("the checkpoint belongs to another log position"))
}

/// Decodes the state in a checkpoint. The list of sealed segments is left empty.
pub(crate) fn decode(checkpoint: Checkpoint) -> io::Result<State> {
    let mut parts = split(&checkpoint.bytes)?;
    parts.take::<Option<AppliedMark>>(sections::MARK)?;
    let bounds: WindowBounds = parts.take(sections::WINDOW)?;
    let mut rows: Vec<TopicRow<'_>> = parts.take(sections::TOPICS)?;
    let totals: Vec<Range<u64>> = parts.take_since(sections::QUEUE_BYTES, Level::SECOND)?;
    let queues = rows
        .iter_mut()
        .flat_map(|row| row.queues.to_mut().values_mut());
    for (queue, bytes) in queues.zip(totals) {
        queue.bytes = bytes;
    }
    let mut state = State {
        metadata: sections::take_metadata(&mut parts)?,
        level: parts.level,
        window: Window::restore(bounds, parts.keys.as_chunks().0)
            .ok_or_else(|| damaged("the deduplication window is truncated"))?,
        segment: checkpoint.mark.end,
        mark: Some(checkpoint.mark),
        ..State::default()
    };
    parts.finish()?;
    state.offset_groups = OffsetGroups::of(&state.metadata.offsets);
    for row in rows {
        let mut topic = Topic::new(row.config.into_owned(), row.incarnation);
        // Fault injection: loses the queue ends, so offsets are reused.
        if !sabotage::on(Sabotage::EndsNotRestored) {
            topic.queues = row.queues.into_owned();
        }
        state.topics.insert(topic);
    }
    Ok(state)
}

/// Fails with [`Unsupported::Level`] if a checkpoint's level is above `max`.
pub(super) fn check_level(level: Level, max: Level) -> io::Result<()> {
    match level <= max {
        true => Ok(()),
        false => Err(io::Error::other(Unsupported::Level(level, max))),
    }
}

/// Verifies a checkpoint file, and splits it into its sections.
fn split(bytes: &[u8]) -> io::Result<Sections<'_>> {
    let mut fields = match bytes.split_last_chunk() {
        Some((checked, crc)) if crc32c(checked) == u32::from_le_bytes(*crc) => Fields(checked),
        _ => return Err(damaged("checksum mismatch")),
    };
    let level = match (fields.array::<8>(), fields.array::<2>()) {
        (Some(MAGIC), Some(level)) => Level(u16::from_le_bytes(level)),
        (Some(UNRELEASED_MAGIC), _) => return Err(io::Error::other(Unsupported::Unreleased)),
        _ => return Err(damaged("the file is not a checkpoint")),
    };
    check_level(level, Level::KNOWN)?;
    Sections::split(fields, level).ok_or_else(|| damaged("a section is truncated or repeated"))
}
