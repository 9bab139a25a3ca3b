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
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes};
use quorumlog_raft::env::Files;
use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::{Checkpoint, Position};
use serde::{Deserialize, Serialize};

use super::dedup_keys;
use super::files::{Fields, keep_only, read_file};
use crate::store::format::codec;
use crate::store::format::command::TopicConfig;
use crate::store::state::dedup::{EncodedSlot, Window, WindowBounds, position_of};
use crate::store::state::queue::Queue;
use crate::store::state::{Metadata, State, Topic};

pub(crate) const SUFFIX: &str = ".ckpt";
const MAGIC: [u8; 8] = *b"QLCHECK\n";
/// Format version. A checkpoint cannot be rebuilt once the log before it is purged, so after a
/// release every new version must still read the previous one.
const VERSION: u32 = 33;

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

fn encode_tables(state: &State) -> Vec<u8> {
    let topics = state.topics.sorted().into_iter().map(|topic| TopicRow {
        config: Cow::Borrowed(&topic.config),
        incarnation: topic.incarnation,
        queues: Cow::Borrowed(&topic.queues),
    });
    codec::encode(&(&state.metadata, topics.collect::<Vec<_>>()))
}

/// Returns the CRC32C of the metadata and the queues. It omits the large deduplication window, in
/// which a difference matters only once it changes a queue.
pub(crate) fn digest(state: &State) -> u32 {
    crc32c::crc32c(&encode_tables(state))
}

/// Encodes the checkpoint file of `state`.
pub(crate) fn encode(state: &State) -> Bytes {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u32_le(VERSION);
    let bounds = if sabotage::on(Sabotage::WindowNotKept) {
        // Fault injection: loses the deduplication window, so a retry after a restart is stored
        // twice.
        WindowBounds::default()
    } else {
        state.window.bounds()
    };
    for part in [
        codec::encode(&state.mark),
        encode_tables(state),
        codec::encode(&bounds),
    ] {
        bytes.put_u64_le(part.len() as u64);
        bytes.put_slice(&part);
    }
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes.into()
}

/// Adds the window's keys to a valid checkpoint file.
pub(crate) fn with_keys(file: &[u8], slots: &[EncodedSlot]) -> Bytes {
    let mut bytes = [&file[..file.len() - size_of::<u32>()], slots.as_flattened()].concat();
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes.into()
}

fn damaged(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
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
    let [_, _, bounds, _] = split(&file.bytes)?;
    let bounds: WindowBounds = codec::decode(bounds).map_err(damaged)?;
    if bounds.keys == 0 {
        return Ok(file);
    }
    let mut slots = dedup_keys::read(files, dir, bounds.oldest, end)?;
    let missing = bounds.oldest..slots.first().map_or(end, position_of);
    if !missing.is_empty()
        && let Some(snapshot) = snapshot()?
    {
        let [.., purged] = split(&snapshot.bytes)?;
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
    let [mark, ..] = split(&bytes)?;
    let mark: Option<_> = codec::decode(mark).map_err(damaged)?;
    let found = mark.map(|mark| Checkpoint { mark, bytes });
    found
        .filter(|found| found.mark.end == end)
        .ok_or_else(|| damaged("the checkpoint belongs to another log position"))
}

/// Decodes the state in a checkpoint. The list of sealed segments is left empty.
pub(crate) fn decode(checkpoint: Checkpoint) -> io::Result<State> {
    let [_, body, bounds, slots] = split(&checkpoint.bytes)?;
    let (metadata, rows): (Metadata, Vec<TopicRow<'_>>) = codec::decode(body).map_err(damaged)?;
    let mut state = State {
        metadata,
        window: Window::restore(codec::decode(bounds).map_err(damaged)?, slots.as_chunks().0)
            .ok_or_else(|| damaged("the deduplication window is truncated"))?,
        segment: checkpoint.mark.end,
        mark: Some(checkpoint.mark),
        ..State::default()
    };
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

/// Verifies a checkpoint file, and splits it into the apply progress (last entry and membership),
/// the metadata, and the bounds and the keys of the deduplication window.
fn split(bytes: &[u8]) -> io::Result<[&[u8]; 4]> {
    let mut fields = match bytes.split_last_chunk() {
        Some((checked, crc)) if crc32c::crc32c(checked) == u32::from_le_bytes(*crc) => {
            Fields(checked)
        }
        _ => return Err(damaged("checksum mismatch")),
    };
    if (fields.array(), fields.u32()) != (Some(MAGIC), Some(VERSION)) {
        return Err(damaged("the checkpoint has an unsupported format version"));
    }
    let mut part = || {
        let length = fields.u64().and_then(|length| usize::try_from(length).ok());
        length
            .and_then(|length| fields.take(length))
            .ok_or_else(|| damaged("the data is truncated"))
    };
    Ok([part()?, part()?, part()?, fields.0])
}
